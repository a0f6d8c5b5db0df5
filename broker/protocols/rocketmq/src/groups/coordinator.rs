//! Serves the streams of group members on the owner of their shard.

use super::link::{Answer, Description, Event, Join, Notice, Request};
use super::locks::{Claim, Locks};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::state_table::{Coordinator, Idle, Shard, StateTable};
use geminga_broker_rpc::{Sender, Stream};
use geminga_common::clock::Clock;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// After a move, the members have this long to return. A partial list would make some take the queues of the others.
const RETURN_TIME: Duration = Duration::from_millis(1500);

struct Member {
    id: String,
    description: Description,
    notices: Sender<Notice>,
}

struct Group {
    /// By stream.
    members: BTreeMap<u64, Member>,
    complete_at: Instant,
}

impl Group {
    fn announce(&self) {
        self.members.values().for_each(|member| member.notices.send(Notice::MembersChanged));
    }
}

struct GroupShard {
    shard: Arc<Shard>,
    clock: Arc<dyn Clock>,
    groups: Mutex<HashMap<String, Group>>,
    locks: Mutex<Locks>,
}

impl Coordinator for GroupShard {
    type Summary = ();
    type Request = ();

    fn idle(&self) -> Option<Idle<()>> {
        let mut locks = self.locks.lock();
        drop(self.shard.write(locks.expire(self.clock.mono())));
        locks.is_empty().then_some(Idle { due_ms: None, summary: () })
    }
}

impl GroupShard {
    /// Returns when to notify the member that the member list has changed.
    fn join(&self, join: &Join, stream: u64, member: Member) -> Instant {
        let mut groups = self.groups.lock();
        let now = Instant::now();
        let complete_at = if join.is_return { now + RETURN_TIME } else { now };
        let group =
            groups.entry(join.group.clone()).or_insert(Group { members: BTreeMap::new(), complete_at });
        if now >= group.complete_at {
            group.announce();
        }
        group.members.insert(stream, member);
        group.complete_at
    }

    fn leave(&self, name: &str, stream: u64) {
        let mut groups = self.groups.lock();
        let Some(group) = groups.get_mut(name) else { return };
        if group.members.remove(&stream).is_some() && self.shard.is_live() {
            group.announce();
        }
        if group.members.is_empty() {
            groups.remove(name);
        }
    }

    fn members(&self, name: &str) -> Answer {
        let groups = self.groups.lock();
        let members = groups
            .get(name)
            .filter(|it| it.complete_at <= Instant::now())
            .into_iter()
            .flat_map(|it| it.members.values());
        // A client that has reconnected can have two streams.
        let by_id = BTreeMap::from_iter(members.map(|it| (it.id.clone(), it.description.clone())));
        let (members, descriptions) = by_id.into_iter().unzip();
        Answer { members, descriptions, ..Answer::default() }
    }

    fn tell(&self, name: &str, event: &Event) -> Answer {
        let groups = self.groups.lock();
        let members = groups.get(name).into_iter().flat_map(|it| it.members.values());
        let mut answer = Answer::default();
        for member in members.filter(|it| it.notices.has_credit()) {
            member.notices.send(Notice::Told(event.clone()));
            answer.members.push(member.id.clone());
        }
        answer
    }

    async fn answer(&self, group: &str, request: Request) -> Option<Answer> {
        let mut answer = Answer::default();
        let mut changes = Vec::new();
        let now = self.clock.mono();
        let written = {
            let mut locks = self.locks.lock();
            match request {
                Request::Members => return Some(self.members(group)),
                Request::Tell(event) => return Some(self.tell(group, &event)),
                Request::Lock(client, mut queues) => {
                    if self.shard.is_full() {
                        changes = locks.expire(now);
                    }
                    queues.retain(|it| {
                        locks.lock(
                            Claim { group, queue: it, client: &client },
                            !self.shard.is_full(),
                            now,
                            &mut changes,
                        )
                    });
                    answer.locked = queues;
                }
                Request::Unlock(client, queues) => queues
                    .iter()
                    .for_each(|it| locks.unlock(Claim { group, queue: it, client: &client }, &mut changes)),
            }
            self.shard.write(changes)
        };
        (written.await.is_ok() && self.shard.is_live()).then_some(answer)
    }
}

/// The coordinators of this broker.
pub(crate) struct Groups {
    core: Arc<Core>,
    table: Arc<StateTable<GroupShard>>,
}

impl Groups {
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let clock = core.clock().clone();
        let table = StateTable::register(core, Table::RocketMqGroups, move |shard, rows| {
            let locks = Locks::load(rows, clock.mono()).into();
            Ok(Arc::new(GroupShard { shard, clock: clock.clone(), groups: Mutex::default(), locks }))
        });
        let this = Arc::new(Self { core: core.clone(), table });
        core.rpc().serve_in_tasks(&this, |this, _, join: Join, stream| this.serve(join, stream));
        this
    }

    async fn serve(self: Arc<Self>, join: Join, mut stream: Stream<Notice, (u64, Request)>) -> Option<()> {
        let coordinator = self.table.local(&join.shard()).await.ok()?;
        let id = self.core.next_id();
        let member =
            |id| Member { id, description: join.description.clone(), notices: stream.sender.clone() };
        let mut announce_at = join.member.clone().map(|it| coordinator.join(&join, id, member(it)));
        loop {
            let command = tokio::select! {
                biased;
                () = coordinator.shard.ended() => None,
                () = sleep_until(announce_at.unwrap_or_else(Instant::now)), if announce_at.is_some() => {
                    announce_at = None;
                    stream.sender.send(Notice::MembersChanged);
                    continue;
                }
                command = stream.receive() => command,
            };
            let Some((call, request)) = command else { break };
            let Some(answer) = coordinator.answer(&join.group, request).await else { break };
            stream.sender.send(Notice::Answer(call, answer));
        }
        coordinator.leave(&join.group, id);
        Some(())
    }
}
