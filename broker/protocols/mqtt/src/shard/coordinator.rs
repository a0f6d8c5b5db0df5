//! A loaded shard: locks its state, and writes the rows that each change produces.

use super::deps::Deps;
use super::segment_store::SegmentStore;
use super::statistics::Traffic;
use crate::log::{Batch, Log, LogError};
use crate::names::has_wildcard;
use crate::reason::Reason;
use crate::state::{Fetched, ShardState, Wanted};
use futures::FutureExt as _;
use futures::future::{BoxFuture, try_join_all};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::state_table::Shard;
use geminga_broker_gateway::table::ShardId;
use geminga_broker_rules::TopicError;
use geminga_common::clock::Mono;
use geminga_common::names::NamespaceName;
use parking_lot::Mutex;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// The rows of one change. They are written even if this is dropped.
pub(crate) struct Write(Option<BoxFuture<'static, Result<(), TopicError>>>);

impl Write {
    /// Waits until the rows are durable. Without rows, it does not wait for earlier changes.
    pub(crate) async fn durable(self) -> Result<(), Reason> {
        match self.0 {
            Some(write) => Ok(write.await?),
            None => Ok(()),
        }
    }
}

#[derive(Default)]
pub(super) struct TailStatus {
    /// The number of [`TailGuard`]s.
    pub(super) guards: usize,
    /// The log that the shard holds and matches.
    pub(super) log_id: Option<u64>,
}

/// Keeps the shard reading the log while a subscription is being added.
pub(crate) struct TailGuard<'a>(&'a watch::Sender<TailStatus>);

impl Drop for TailGuard<'_> {
    fn drop(&mut self) {
        self.0.send_if_modified(|status| {
            status.guards -= 1;
            false
        });
    }
}

/// Counts the accesses to a shard's state, so that its timers can stop while there are none.
#[derive(Default)]
pub(super) struct Uses {
    count: AtomicU64,
    has_waiters: AtomicBool,
    risen: Notify,
    /// The count up to which checkpoints and holds are durable.
    pub(super) checkpointed: AtomicU64,
    /// The count at the last call of [`Self::quiet_for`], and when it was first seen.
    observed: Mutex<Option<(u64, Mono)>>,
}

impl Uses {
    fn add(&self) {
        self.count.fetch_add(1, SeqCst);
        if self.has_waiters.load(SeqCst) {
            self.has_waiters.store(false, SeqCst);
            self.risen.notify_waiters();
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(SeqCst)
    }

    /// For how long the calls of this have seen the same count.
    pub(super) fn quiet_for(&self, now: Mono) -> Duration {
        let count = self.count();
        let mut observed = self.observed.lock();
        observed.take_if(|it| it.0 != count);
        now.saturating_sub(observed.get_or_insert((count, now)).1)
    }

    /// Waits until the count exceeds `seen`, or for `limit`.
    pub(super) async fn wait(&self, seen: u64, limit: Duration) {
        let risen = self.risen.notified();
        self.has_waiters.store(true, SeqCst);
        if self.count() == seen {
            _ = tokio::time::timeout(limit, risen).await;
        }
    }
}

pub(crate) struct Coordinator {
    pub(crate) deps: Arc<Deps>,
    pub(crate) shard: Arc<Shard>,
    /// Cancelled when this broker has lost the shard.
    pub(crate) ended: CancellationToken,
    state: Mutex<ShardState>,
    pub(super) segments: SegmentStore,
    pub(super) uses: Uses,
    pub(crate) traffic: Traffic,
    pub(super) tail: watch::Sender<TailStatus>,
    pub(super) will_due: Notify,
    pub(super) will_finished: Notify,
}

impl Coordinator {
    pub(super) fn new(deps: Arc<Deps>, shard: Arc<Shard>, state: ShardState) -> Self {
        Self {
            segments: SegmentStore::new(deps.core.clone(), shard.id().clone()),
            deps,
            shard,
            ended: CancellationToken::new(),
            state: Mutex::new(state),
            uses: Uses::default(),
            traffic: Traffic::default(),
            tail: watch::Sender::default(),
            will_due: Notify::new(),
            will_finished: Notify::new(),
        }
    }

    pub(crate) fn namespace(&self) -> &NamespaceName {
        &self.shard.id().namespace
    }

    /// Changes the state. The rows are queued under the lock, so they are stored in the order of the changes.
    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut ShardState) -> T) -> (T, Write) {
        self.apply(true, change)
    }

    /// Like [`Self::write`], for timers and stats. It counts as a use only if it changes a row.
    pub(super) fn maintain<T>(&self, change: impl FnOnce(&mut ShardState) -> T) -> (T, Write) {
        self.apply(false, change)
    }

    fn apply<T>(&self, is_use: bool, change: impl FnOnce(&mut ShardState) -> T) -> (T, Write) {
        let mut state = self.state.lock();
        let result = change(&mut state);
        if !state.wills.due.is_empty() {
            self.will_due.notify_one();
        }
        let shard_of = |filter: String| ShardId::of(self.namespace(), Table::MqttSessions, &filter);
        self.deps.logs.shards_to_wake().extend(state.sessions.left_groups.drain(..).map(shard_of));
        let changes = std::mem::take(&mut state.changes.0);
        if is_use || !changes.is_empty() {
            self.uses.add();
        }
        (result, Write((!changes.is_empty()).then(|| self.shard.write(changes).boxed())))
    }

    /// Reads or changes the state without waiting for storage.
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut ShardState) -> T) -> T {
        self.write(change).0
    }

    /// Like [`Self::with`], for a change that uses indexes of a log. Fails if that log has been replaced.
    pub(super) fn with_log<T>(
        &self,
        log: &Log,
        change: impl FnOnce(&mut ShardState) -> T,
    ) -> Result<T, LogError> {
        self.with(|state| (state.log_id() == log.id()).then(|| change(state))).ok_or(LogError::Deleted)
    }

    /// Like [`Log::fetch`], for queued messages, which may be parked or moved.
    pub(crate) async fn read(&self, log: &Log, partition: u32, indexes: &[u64]) -> Result<Batch, LogError> {
        let is_parked =
            || self.with(|state| indexes.first().is_some_and(|at| *at < state.parked.boundary(partition)));
        if !is_parked() {
            let batch = log.fetch(partition, indexes).await?;
            // The messages can have left the log during the read.
            if !is_parked() {
                return Ok(batch);
            }
        }
        let floor = log.floor(partition).await?;
        self.with_log(log, |state| state.parked.apply_floor(partition, floor, &mut state.changes))?;
        let mut batch = Box::pin(self.read_below_boundary(log, partition, indexes)).await?;
        batch.messages.retain(|stored| stored.message.time_ms >= floor.time_ms);
        Ok(batch)
    }

    async fn read_below_boundary(
        &self,
        log: &Log,
        partition: u32,
        indexes: &[u64],
    ) -> Result<Batch, LogError> {
        let first = (partition, indexes.first().copied().unwrap_or(0));
        loop {
            let found = self.with_log(log, |state| match state.parked.segments.at(first) {
                Some(segment) if Some(&segment.first) <= indexes.last() => {
                    ControlFlow::Continue(segment.clone())
                }
                _ => ControlFlow::Break(state.parked.read(partition, indexes)),
            });
            let segment = match found? {
                ControlFlow::Continue(segment) => segment,
                ControlFlow::Break(batch) => return Ok(batch),
            };
            if let Some(moved) = self.segments.read(&segment).await? {
                return self
                    .with_log(log, |state| state.parked.read_with(partition, indexes, segment.last, &moved));
            }
            // A compaction may have replaced it. If not, an administrator has dropped it.
            self.with_log(log, |state| {
                if state.parked.segments.at(first) == Some(&segment) {
                    self.deps.warn(
                        self.namespace(),
                        &"messages of offline sessions were deleted from their topic",
                    );
                    state.parked.segments.remove((partition, segment.last), &mut state.changes);
                }
            })?;
        }
    }

    /// Runs the reads of a backlog.
    pub(crate) async fn fetch(&self, log: &Log, wanted: Vec<Wanted>) -> Result<Vec<Fetched>, LogError> {
        let read =
            |read: Wanted| async move { self.read(log, read.0, &read.1).await.map(|batch| (read, batch)) };
        try_join_all(wanted.into_iter().map(read)).await
    }

    /// Changes the state, and waits until the change is durable.
    pub(crate) async fn commit<T>(&self, change: impl FnOnce(&mut ShardState) -> T) -> Result<T, Reason> {
        let (result, write) = self.write(change);
        write.durable().await.map(|()| result)
    }

    /// Waits until all changes so far are durable.
    pub(super) async fn sync(&self) -> Result<(), Reason> {
        Ok(self.shard.write(Vec::new()).await?)
    }

    /// Has the members of the shard's shared subscriptions checked soon.
    pub(super) fn check_groups(&self) {
        if !self.maintain(|state| state.groups.is_empty()).0 {
            self.deps.unchecked.extend([self.shard.id().clone()]);
        }
    }

    /// Ends the state of earlier logs. The log must have been opened just now.
    pub(crate) fn adopt(&self, log: &Log) {
        self.with(|state| state.adopt(log.id(), self.deps.now_ms()));
    }

    /// Waits until the shard holds and matches this log.
    pub(crate) async fn follow(&self, log: &Log) -> Result<TailGuard<'_>, Reason> {
        self.tail.send_if_modified(|status| {
            status.guards += 1;
            status.guards == 1
        });
        let guard = TailGuard(&self.tail);
        let log_id = self
            .tail
            .subscribe()
            .wait_for(|status| status.log_id.is_some())
            .await
            .ok()
            .and_then(|status| status.log_id);
        Reason::Unavailable.unless(log_id == Some(log.id())).map(|()| guard)
    }

    /// Waits until the wills of a client's earlier connections are in the log, so that they cannot overwrite the
    /// retained messages of its new connection.
    pub(crate) async fn wills_published(&self, client_id: &str) {
        loop {
            let finished = self.will_finished.notified();
            if !self.with(|state| state.wills.is_publishing(client_id)) {
                return;
            }
            finished.await;
        }
    }
}

/// Where new subscriptions start.
pub(crate) struct Starts {
    /// The end of each partition that one of their filters can match.
    pub(crate) ends: Vec<Option<u64>>,
    /// That of the routing.
    pub(crate) generation: u32,
}

pub(crate) async fn starts(log: &Log, filters: &[&str]) -> Result<Starts, LogError> {
    let routing = &*log.routing().await?;
    let ends = (0..log.partitions()).map(|partition| async move {
        // Under an earlier routing, a name may have been on any partition.
        let may_match = |filter: &&str| {
            routing.generation > 0 || has_wildcard(filter) || routing.partition_of(filter) == partition
        };
        if filters.iter().any(may_match) { log.end(partition).await.map(Some) } else { Ok(None) }
    });
    Ok(Starts { ends: try_join_all(ends).await?, generation: routing.generation })
}
