//! Serves the streams of group members on the owner of their shard.

use super::link::{Join, Notice};
use super::members::{LOADED, Members, Name};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::state_table::{Coordinator, Idle, Shard, StateTable};
use geminga_broker_rpc::{Sender, Stream};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a disconnected member keeps its share, as in Pulsar.
const RETURN_TIME: Duration = Duration::from_secs(60);

struct GroupShard {
    shard: Arc<Shard>,
    members: Mutex<Members>,
}

impl Coordinator for GroupShard {
    type Summary = ();
    type Request = ();

    fn idle(&self) -> Option<Idle<()>> {
        self.members.lock().is_empty().then_some(Idle { due_ms: None, summary: () })
    }
}

/// Shares are announced after the change is durable. `None` means that the stream must end.
impl GroupShard {
    async fn join(&self, name: &Name, stream: u64, notices: &Sender<Notice>) -> Option<()> {
        let written = {
            let mut members = self.members.lock();
            let changes = members.connect(name, stream, notices.clone(), !self.shard.is_full());
            self.shard.write(changes.map_err(|reason| notices.send(Notice::Refused(reason))).ok()?)
        };
        written.await.ok()?;
        self.members.lock().announce(&name.group);
        Some(())
    }

    async fn leave(&self, name: &Name, stream: u64) -> Option<()> {
        let (written, streams) = {
            let mut members = self.members.lock();
            if let Some(replaced) = members.remove_replaced(name, stream) {
                replaced.send(Notice::Left);
                return Some(());
            }
            let (change, streams) = members.remove(name);
            (self.shard.write(vec![change]), streams)
        };
        written.await.ok()?;
        self.members.lock().announce(&name.group);
        streams.iter().for_each(|stream| stream.send(Notice::Left));
        Some(())
    }

    /// Waits for these members to return, and removes those that have had no stream since `stream`.
    async fn expire(&self, mut names: Vec<Name>, stream: u64) -> Option<()> {
        tokio::time::timeout(RETURN_TIME, self.shard.ended()).await.err()?;
        let written = {
            let mut members = self.members.lock();
            names.retain(|name| members.is_absent_since(name, stream));
            self.shard.write(names.iter().map(|name| members.remove(name).0).collect())
        };
        written.await.ok()?;
        let groups = BTreeSet::from_iter(names.iter().map(|name| &name.group));
        groups.into_iter().for_each(|group| self.members.lock().announce(group));
        Some(())
    }
}

/// The coordinators of this broker.
pub(crate) struct Groups {
    core: Arc<Core>,
    table: Arc<StateTable<GroupShard>>,
}

impl Groups {
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let tasks = core.tasks().clone();
        let table = StateTable::register(core, Table::PulsarGroups, move |shard, rows| {
            let (members, names) = Members::load(&rows)?;
            let coordinator = Arc::new(GroupShard { shard, members: members.into() });
            let loaded = coordinator.clone();
            tasks.spawn("absent consumers", OnFailure::Log, async move {
                loaded.expire(names, LOADED).await;
            });
            Ok(coordinator)
        });
        let this = Arc::new(Self { core: core.clone(), table });
        core.rpc().serve_in_tasks(&this, |this, _, join: Join, stream| this.serve(join, stream));
        this
    }

    async fn serve(self: Arc<Self>, join: Join, mut stream: Stream<Notice, ()>) -> Option<()> {
        let coordinator = self.table.local(&join.shard()).await.ok()?;
        let name = Name { group: join.group, member: join.member };
        let id = self.core.next_id();
        coordinator.join(&name, id, &stream.sender).await?;
        let command = tokio::select! {
            biased;
            () = coordinator.shard.ended() => return None,
            command = stream.receive() => command,
        };
        if command.is_some() {
            return coordinator.leave(&name, id).await;
        }
        drop(stream);
        coordinator.members.lock().disconnect(&name, id);
        coordinator.expire(vec![name], id).await
    }
}
