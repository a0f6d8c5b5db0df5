//! Runs the groups of one shard: it applies events, writes their changes, and releases answers when those are durable.
//!
//! Memory is ahead of storage while a write is in flight. An answer therefore waits for its group's last write,
//! even if the request changed nothing.

use super::feed::{Feed, FeedBatch};
use super::state::group::{self, Group};
use super::state::rows::{self, FeedRow, Key, NamedPartition, OffsetRow};
use super::state::step::{GroupResult, Reply, Step, Ticket};
use crate::catalog::Catalog;
use crate::share;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_api::groups::GroupStatus;
use geminga_broker_gateway::groups::Deletion;
use geminga_broker_gateway::state_table::{Idle, Shard};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::Outcome;
use geminga_broker_topic::table::Rows;
use geminga_common::clock::Clock;
use geminga_common::error::Code;
use geminga_common::tasks::{OnFailure, TaskGroup};
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;

const TICK: Duration = Duration::from_millis(200);
const TRANSACTION_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// The added time between checks of a shard that nobody writes. The sum is Kafka's check interval.
const QUIET_EXPIRY_PAUSE: Duration = Duration::from_secs(540);
/// A void offset is deleted only at this age, because the catalog may not have seen a new topic yet.
const VOID_OFFSET_AGE_MS: u64 = 10 * 60 * 1000;
/// The most member ids in a shard that were given out and have not joined.
const RESERVED_IDS_MAX: usize = 10_000;

/// A queued write, which completes with whether it is durable. `None` if there is nothing to wait for.
type Write = Option<Shared<BoxFuture<'static, bool>>>;

struct Entry {
    group: Group,
    last_write: Write,
}

#[derive(Default)]
struct State {
    groups: BTreeMap<String, Entry>,
    /// The groups that have members or reserved ids, and therefore timeouts.
    active: BTreeSet<String>,
    waiting: HashMap<Ticket, oneshot::Sender<(GroupResult<Reply>, Write)>>,
    last_ticket: u64,
    /// The last write of any group.
    last_write: Write,
    reserved_ids: usize,
    has_ended: bool,
    /// The number of writes since the load.
    version: u64,
    /// The groups as last measured for metrics, unless they have changed since.
    measured: Option<Vec<GroupStatus>>,
    /// It exists from its first reader on.
    feed: Option<Feed>,
    feed_row: FeedRow,
}

pub(crate) struct GroupCoordinator {
    pub(crate) shard: Arc<Shard>,
    pub(crate) catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// Notified when a group becomes active.
    activated: Notify,
    /// Notified when a group has offsets in a transaction.
    has_pending: Notify,
}

impl GroupCoordinator {
    pub(crate) fn start(
        shard: Arc<Shard>,
        rows: &Rows,
        catalog: Arc<Catalog>,
        clock: Arc<dyn Clock>,
        tasks: &TaskGroup,
    ) -> Result<Arc<Self>, TopicError> {
        let corrupt = || {
            TopicError::Persistence(Code::RECORD_UNREADABLE, format!("{:?} has a corrupt group", shard.id()))
        };
        let groups = group::load(rows, clock.mono()).ok_or_else(corrupt)?;
        let feed_row =
            rows.get(&Key::Feed.encode("")).map_or(Some(FeedRow::default()), |it| rows::decode(it));
        let state = State {
            feed_row: feed_row.ok_or_else(corrupt)?,
            active: groups.iter().filter(|it| it.1.has_members()).map(|it| it.0.clone()).collect(),
            groups: groups
                .into_iter()
                .map(|(name, group)| (name, Entry { group, last_write: None }))
                .collect(),
            ..State::default()
        };
        let this = Arc::new(Self {
            shard,
            catalog,
            clock,
            state: Mutex::new(state),
            activated: Notify::new(),
            has_pending: Notify::new(),
        });
        tasks.spawn("kafka group coordinator", OnFailure::Log, this.clone().maintain());
        Ok(this)
    }

    fn apply<T>(
        &self,
        name: &str,
        event: impl FnOnce(&mut Group, &mut Step<'_>) -> T,
    ) -> GroupResult<(T, Write)> {
        let mut event = Some(event);
        let mut result = None;
        let write =
            self.apply_dyn(name, &mut |group, step| result = event.take().map(|it| it(group, step)))?;
        Ok((result.expect("the event has run"), write))
    }

    /// Calls `event` once, unless it fails. Not generic, so that it is compiled once for all events.
    fn apply_dyn(&self, name: &str, event: &mut dyn FnMut(&mut Group, &mut Step<'_>)) -> GroupResult<Write> {
        let state = &mut *self.state.lock();
        if state.has_ended || !self.shard.is_live() {
            return Err(ResponseError::NotCoordinator);
        }
        let is_full = self.shard.is_full() || state.reserved_ids >= RESERVED_IDS_MAX;
        let now = self.clock.mono();
        let wall_ms = self.clock.wall_ms();
        let mut step = Step { group: name, now, wall_ms, is_full, ..Step::default() };
        // The deletion of a missing group may still be in flight.
        let missing = || Entry { group: Group::default(), last_write: state.last_write.clone() };
        let Entry { group, last_write } = state.groups.entry(name.to_owned()).or_insert_with(missing);
        let reserved_before = group.reserved_ids();
        let epoch_before = group.row().epoch;
        event(group, &mut step);
        state.reserved_ids = state.reserved_ids + group.reserved_ids() - reserved_before;
        if group.row().epoch > epoch_before {
            let namespace = &self.shard.id().namespace;
            tracing::debug!(%namespace, group = ?name, generation = group.row().epoch, "consumer group rebalanced");
        }
        if !step.changes.is_empty() {
            state.feed.iter_mut().for_each(|feed| feed.record(group, &step.changes, wall_ms));
            *last_write = Some(self.shard.write(step.changes).map(|it| it.is_ok()).boxed().shared());
            state.last_write.clone_from(last_write);
            state.version += 1;
            state.measured = None;
        }
        if !group.offsets.pending.is_empty() {
            self.has_pending.notify_one();
        }
        let write = last_write.clone();
        for (ticket, reply) in step.replies {
            if let Some(request) = state.waiting.remove(&ticket) {
                let _client_may_have_left = request.send((reply, write.clone()));
            }
        }
        if !group.has_members() && group.reserved_ids() == 0 {
            state.active.remove(name);
            if !group.exists() && group.configs.is_empty() {
                state.groups.remove(name);
            }
        } else if !state.active.contains(name) {
            state.active.insert(name.to_owned());
            self.activated.notify_one();
        }
        state.feed.iter_mut().for_each(|feed| feed.prune(|name| Some(&state.groups.get(name)?.group)));
        Ok(write)
    }

    async fn durable(&self, write: Write) -> GroupResult {
        let Some(write) = write else { return Ok(()) };
        tokio::select! {
            biased;
            is_durable = write => if is_durable { Ok(()) } else { Err(ResponseError::NotCoordinator) },
            () = self.shard.ended() => Err(ResponseError::NotCoordinator),
        }
    }

    /// Applies an event, and returns its result when the group's state is durable. Safe to cancel.
    pub(crate) async fn run<T>(
        &self,
        name: &str,
        event: impl FnOnce(&mut Group, &mut Step<'_>) -> GroupResult<T>,
    ) -> GroupResult<T> {
        let (result, write) = self.apply(name, event)?;
        self.durable(write).await?;
        result
    }

    /// Applies an event and does not wait. Its result must not grant anything that a crash could take back.
    pub(crate) fn run_now<T>(
        &self,
        name: &str,
        event: impl FnOnce(&mut Group, &mut Step<'_>) -> GroupResult<T>,
    ) -> GroupResult<T> {
        self.apply(name, event)?.0
    }

    /// Applies an event that is answered through a ticket, and waits for that reply. Safe to cancel.
    pub(crate) async fn wait(
        &self,
        name: &str,
        event: impl FnOnce(&mut Group, Ticket, &mut Step<'_>) -> GroupResult,
    ) -> GroupResult<Reply> {
        let (sender, receiver) = oneshot::channel();
        let ticket = {
            let mut state = self.state.lock();
            state.last_ticket += 1;
            let ticket = Ticket(state.last_ticket);
            state.waiting.insert(ticket, sender);
            ticket
        };
        self.apply(name, |group, step| {
            if let Err(error) = event(group, ticket, step) {
                step.fail(Some(ticket), error);
            }
        })?;
        let (reply, write) = receiver.await.map_err(|_| ResponseError::NotCoordinator)?;
        self.durable(write).await?;
        reply
    }

    /// Deletes a group without members, if `check` agrees. A share group's subscriptions go first.
    pub(crate) async fn delete(
        &self,
        name: &str,
        check: impl Fn(&Group) -> GroupResult,
    ) -> GroupResult<Deletion> {
        loop {
            let next = self.run(name, |group, step| {
                check(group)?;
                let topic = group.shared_topics.first().filter(|_| !group.has_members());
                Ok(topic.cloned().ok_or_else(|| group.delete(step)))
            });
            match next.await? {
                Ok(topic) => self.delete_shared_topic(name, &topic).await?,
                Err(deletion) => return Ok(deletion),
            }
        }
    }

    /// Deletes a share group's subscriptions on a topic. Fails if the group has members by then.
    pub(crate) async fn delete_shared_topic(&self, name: &str, topic: &str) -> GroupResult {
        match self.catalog.get(&self.shard.id().namespace, topic).await {
            Ok(info) => share::offsets::delete(&self.catalog.core, &info, name).await?,
            Err(ResponseError::UnknownTopicOrPartition) => {}
            Err(_) => return Err(ResponseError::CoordinatorLoadInProgress),
        }
        let removed = self.run(name, |group, step| {
            (!group.has_members())
                .then(|| group.remove_shared_topic(topic, step))
                .ok_or(ResponseError::NonEmptyGroup)
        });
        removed.await
    }

    /// The groups that have configs.
    pub(super) fn configured(&self) -> Vec<String> {
        self.state
            .lock()
            .groups
            .iter()
            .filter(|it| !it.1.group.configs.is_empty())
            .map(|it| it.0.clone())
            .collect()
    }

    /// Follows the end of the shard's partition of `__consumer_offsets`.
    pub(crate) async fn follow_feed(&self) -> GroupResult<watch::Receiver<u64>> {
        let (end, write) = {
            let State { feed, feed_row, groups, last_write, .. } = &mut *self.state.lock();
            let feed = feed.get_or_insert_with(|| {
                feed_row.generation += 1;
                let write = self.shard.write(vec![(Key::Feed.encode(""), Some(rows::encode(&*feed_row)))]);
                *last_write = Some(write.map(|it| it.is_ok()).boxed().shared());
                Feed::new(feed_row.generation, groups.iter().map(|(name, it)| (name, &it.group)))
            });
            (feed.end.subscribe(), last_write.clone())
        };
        self.durable(write).await.map(|()| end)
    }

    /// See [`Feed::offset_at`].
    pub(crate) fn feed_offset_at(&self, time_ms: Option<u64>) -> Option<(u64, u64)> {
        self.state.lock().feed.as_ref()?.offset_at(time_ms)
    }

    /// Reads from an offset, up to about a size. Returns when all that was read is durable.
    pub(crate) async fn read_feed(
        &self,
        query: (u64, usize),
        is_visible: &(dyn Fn(&str) -> bool + Sync),
    ) -> GroupResult<FeedBatch> {
        let (batch, write) = {
            let state = self.state.lock();
            let feed = state.feed.as_ref().ok_or(ResponseError::NotCoordinator)?;
            (
                feed.read(query, |name| Some(&state.groups.get(name)?.group), is_visible),
                state.last_write.clone(),
            )
        };
        self.durable(write).await.map(|()| batch)
    }

    pub(crate) fn has_groups(&self) -> bool {
        !self.state.lock().groups.is_empty()
    }

    pub(super) fn version(&self) -> u64 {
        self.state.lock().version
    }

    /// Keeps a measurement that began at `version` for the time after the shard's release.
    pub(super) fn remember(&self, version: u64, groups: &[GroupStatus]) {
        let mut state = self.state.lock();
        state.measured = (state.version == version && state.active.is_empty()).then(|| groups.to_vec());
    }

    /// `None` while a group has members, or offsets in a transaction.
    pub(super) fn idle_state(&self) -> Option<Idle<Option<Vec<GroupStatus>>>> {
        let state = self.state.lock();
        let groups = || state.groups.values().map(|it| &it.group);
        (state.active.is_empty() && groups().all(|it| it.offsets.pending.is_empty())).then(|| Idle {
            due_ms: groups().filter_map(Group::expiry_ms).min(),
            summary: if state.groups.is_empty() { Some(Vec::new()) } else { state.measured.clone() },
        })
    }

    fn collect<T>(&self, read: impl Fn(&str, &Group) -> Option<T>) -> Vec<T> {
        let state = self.state.lock();
        state
            .groups
            .iter()
            .filter(|it| it.1.group.exists())
            .filter_map(|(name, it)| read(name, &it.group))
            .collect()
    }

    /// Reads every group, and returns when all that was read is durable.
    pub(crate) async fn read_all<T>(&self, read: impl Fn(&str, &Group) -> Option<T>) -> GroupResult<Vec<T>> {
        let result = self.collect(read);
        let write = self.state.lock().last_write.clone();
        self.durable(write).await?;
        Ok(result)
    }

    async fn maintain(self: Arc<Self>) {
        tokio::select! {
            () = self.shard.ended() => {}
            _ = self.apply_timeouts() => {}
            _ = self.discard_late_offsets() => {}
            _ = self.expire_offsets() => {}
        }
        let mut state = self.state.lock();
        state.has_ended = true;
        state.waiting.clear();
    }

    async fn apply_timeouts(&self) -> GroupResult {
        loop {
            let active = self.state.lock().active.clone();
            if active.is_empty() {
                self.activated.notified().await;
            }
            for name in active {
                self.apply(&name, Group::tick)?;
            }
            sleep(TICK).await;
        }
    }

    /// Discards offsets that arrived after their transaction had ended. They would stay unstable forever.
    async fn discard_late_offsets(&self) -> GroupResult {
        loop {
            sleep(TRANSACTION_CHECK_INTERVAL).await;
            let pending = self.collect(|name, group| {
                let ids: Vec<_> = group.offsets.pending.keys().copied().collect();
                (!ids.is_empty()).then(|| (name.to_owned(), ids))
            });
            if pending.is_empty() {
                self.has_pending.notified().await;
            }
            for (name, ids) in pending {
                for id in self.shard.finished_transactions(ids).await {
                    self.apply(&name, |group, step| group.offsets.end_transaction(id, Outcome::Abort, step))?;
                }
            }
        }
    }

    async fn expire_offsets(&self) -> GroupResult {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let old_ms = self.clock.wall_ms().saturating_sub(VOID_OFFSET_AGE_MS);
            let groups = self.collect(|name, group| {
                let old = group.offsets.committed.iter().filter(|(_, row)| row.commit_ms < old_ms);
                let shared = group.shared_topics.iter().filter(|_| !group.has_members());
                Some((
                    name.to_owned(),
                    old.map(|((topic, _), _)| topic).chain(shared).cloned().collect::<HashSet<_>>(),
                ))
            });
            for (name, topics) in groups {
                let mut ids = HashMap::new();
                for topic in topics {
                    let id = self.catalog.get(&self.shard.id().namespace, &topic).await.map(|it| it.id);
                    ids.insert(topic, id);
                }
                let is_void = |(topic, _): &NamedPartition, row: &OffsetRow| match ids.get(topic) {
                    Some(Ok(id)) => row.commit_ms < old_ms && !row.is_for(*id),
                    Some(Err(ResponseError::UnknownTopicOrPartition)) => row.commit_ms < old_ms,
                    _ => false,
                };
                self.apply(&name, |group, step| {
                    group.offsets.delete_where(is_void, step);
                    for (topic, id) in &ids {
                        if *id == Err(ResponseError::UnknownTopicOrPartition) && !group.has_members() {
                            group.remove_shared_topic(topic, step);
                        }
                    }
                    group.expire(step);
                })?;
            }
            if self.has_groups() {
                _ = tokio::time::timeout(QUIET_EXPIRY_PAUSE, self.shard.written()).await;
            } else {
                self.shard.written().await;
            }
        }
    }
}
