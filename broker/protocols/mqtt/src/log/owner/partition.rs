//! A loaded partition. Its state is saved in checkpoints, and recovered from the latest one and the log after it.

use super::reads::{Reads, query};
use super::state::State;
use crate::format::Summary;
use crate::log::layout::{Layout, TOPIC};
use crate::log::wire::{Request, Response};
use geminga_bookie_client::entry::Kind;
use geminga_broker_catalog::Changes;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::idle::Users;
use geminga_broker_gateway::session::SharedLog;
use geminga_broker_gateway::table::ShardId;
use geminga_broker_gateway::{Core, DerivedState, LogQuery, LogReader, Session};
use geminga_broker_rules::{Client, TopicError};
use geminga_common::clock::{Clock, Mono};
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);
/// How long messages stay for readers without a hold.
const GRACE: Duration = Duration::from_secs(30);
/// The time between the checkpoints of an unused partition, which only free expired state.
const QUIET_INTERVAL: Duration = Duration::from_secs(600);
const REPLAY_BYTES: usize = 4 << 20;

pub(super) struct Partition {
    pub(super) log: Arc<SharedLog>,
    pub(super) state: Mutex<State>,
    /// Notified when an append has succeeded or failed.
    pub(super) settled: Notify,
    hold_changed: Notify,
    rows: DerivedState,
    reads: Reads,
    clock: Arc<dyn Clock>,
    /// The target of a copy rule has no retained messages, and no hold that would outlast the rule.
    is_copy: bool,
    index: u32,
    /// The number of partitions in the log.
    partitions: u32,
}

impl Partition {
    pub(super) async fn load(
        core: &Arc<Core>,
        topic: &TopicName,
        client: Arc<dyn Client>,
    ) -> Result<(Arc<Self>, LogReader), TopicError> {
        let log = Arc::new(Session::internal(core, topic.namespace()).open_indexed_log(topic, client).await?);
        let (rows, stored) = log.state().await?;
        let mut reader = log.reader().await?;
        let end = reader.bounds().await?.end;
        let is_copy = topic.base_local() != TOPIC;
        let clock = core.clock().clone();
        let mut state = State::restore(stored, end, !is_copy).ok_or_else(|| {
            tracing::error!(code = %Code::RECORD_UNREADABLE, %topic, "cannot decode the MQTT state");
            TopicError::NotReady
        })?;
        replay(&mut state, &mut reader, end).await?;
        let base = topic.base();
        if !is_copy {
            let reconciled = state.generation.reconcile(core.catalog(), &base).await;
            state.shares = reconciled.map_err(|error| TopicError::namespace(topic, error))?;
        }
        // The first checkpoint and the holds must be durable before the first append.
        rows.write(state.checkpoint(end, clock.wall_ms())).await?;
        if !is_copy {
            rows.replay_from(end).await?;
            rows.hold_from(0).await?;
        }
        let reads = Reads::new(log.clone(), clock.clone());
        let state = Mutex::new(state);
        Ok((
            Arc::new(Self {
                log,
                state,
                settled: Notify::new(),
                hold_changed: Notify::new(),
                rows,
                reads,
                clock,
                is_copy,
                index: topic.partition_index().unwrap_or(0),
                partitions: Layout::find(core.catalog(), &base).map_or(1, |layout| layout.partitions),
            }),
            reader,
        ))
    }

    pub(super) async fn answer(&self, request: &Request) -> Result<Response, TopicError> {
        match request {
            Request::End => self.reads.end().await.map(Response::at),
            Request::Read { from } => self.reads.read(*from).await,
            Request::Fetch { indexes } => self.reads.fetch(indexes).await,
            Request::Hold { shard, stamp, hold } => {
                let end = self.reads.end().await?;
                // The lock keeps the writes in the order of the changes.
                let written = self.rows.write(vec![self.state.lock().hold(*shard, *stamp, *hold, end)]);
                self.hold_changed.notify_one();
                written.await.map(|()| Response::at(end))
            }
            Request::Retained { filter, after } => {
                self.read_state(|state| {
                    state.retained.page(Some(filter), after.as_deref(), self.clock.wall_ms())
                })
                .await
            }
            Request::ExportRetained { after } => {
                self.read_state(|state| state.retained.page(None, after.as_deref(), self.clock.wall_ms()))
                    .await
            }
            Request::ExportProducers { after } => {
                self.read_state(|state| Response {
                    producers: state.producers.export(*after),
                    ..Response::default()
                })
                .await
            }
            Request::Seal { generation, active } => {
                self.state.lock().seal(*generation, *active, self.partitions);
                self.appends_settled().await;
                self.store_generation().await
            }
            Request::Import { generation, part } => {
                let part = Response::decode(part.clone()).ok();
                let imported = part.and_then(|part| self.state.lock().import(*generation, &part));
                imported.ok_or(TopicError::NotReady)?;
                self.store_generation().await
            }
            Request::Open { generation } => {
                self.state.lock().open(*generation, self.index);
                self.store_generation().await
            }
        }
    }

    async fn read_state(&self, read: impl FnOnce(&State) -> Response) -> Result<Response, TopicError> {
        // Fails if the topic has moved, and the state may therefore be outdated.
        self.reads.end().await?;
        let state = self.state.lock();
        Ok(Response { generation: state.generation.number, ..read(&state) })
    }

    async fn appends_settled(&self) {
        loop {
            let settled = self.settled.notified();
            if !self.state.lock().has_appends() {
                return;
            }
            settled.await;
        }
    }

    /// Answers with the end once the state is durable.
    async fn store_generation(&self) -> Result<Response, TopicError> {
        let (written, generation) = {
            let mut state = self.state.lock();
            (self.rows.write(state.checkpoint_generation(self.clock.wall_ms())), state.generation.number)
        };
        written.await?;
        Ok(Response { generation, ..Response::at(self.reads.end().await?) })
    }

    /// Writes checkpoints and advances the hold. Returns the end of the log when the partition is idle, or `None` when
    /// the topic is unloaded.
    pub(super) async fn maintain(
        &self,
        reader: &mut LogReader,
        users: &Users,
        shards_to_wake: &Changes<ShardId>,
    ) -> Option<u64> {
        let mut trim = Trim::default();
        let mut used_at = self.clock.mono();
        let mut announced = 0;
        loop {
            let unloaded = async {
                while reader.recent_bounds().is_some() {
                    reader.changed().await;
                    used_at = self.clock.mono();
                }
            };
            if tokio::time::timeout(CHECKPOINT_INTERVAL, unloaded).await.is_ok() {
                return None;
            }
            let end = reader.peek_bounds().stable;
            if std::mem::replace(&mut announced, end) != end {
                users.touch();
                // A released shard must match the new messages, or its hold would keep all of them.
                let id = |index| ShardId {
                    namespace: reader.topic().namespace().clone(),
                    table: Table::MqttSessions,
                    index,
                };
                shards_to_wake.extend(self.state.lock().shards_behind(end).map(id));
            }
            let is_idle = users.is_idle() && !self.state.lock().has_appends();
            if let Err(error) = self.checkpoint(reader, &mut trim, is_idle.then_some(end)).await {
                tracing::debug!(topic = %reader.topic(), %error, "cannot write the MQTT checkpoint");
            } else if is_idle {
                return Some(end);
            } else if self.clock.mono() > used_at + 2 * GRACE {
                tokio::select! {
                    () = reader.changed() => used_at = self.clock.mono(),
                    () = self.hold_changed.notified() => used_at = self.clock.mono(),
                    () = users.idle() => {}
                    () = tokio::time::sleep(QUIET_INTERVAL) => {}
                }
            }
        }
    }

    /// An idle partition has no readers, so the messages below `idle_end` need no grace period.
    async fn checkpoint(
        &self,
        reader: &LogReader,
        trim: &mut Trim,
        idle_end: Option<u64>,
    ) -> Result<(), TopicError> {
        let bounds = reader.peek_bounds();
        let (written, saved) = {
            // The lock keeps the writes in the order of the changes.
            let mut state = self.state.lock();
            let changes = state.checkpoint(bounds.end, self.clock.wall_ms());
            // An empty write waits for the checkpoint of a change of the routing.
            let must_write = !changes.is_empty() || (!self.is_copy && state.saved() > trim.pinned);
            (must_write.then(|| self.rows.write(changes)), state.saved())
        };
        if let Some(written) = written {
            written.await?;
        }
        if self.is_copy {
            return Ok(());
        }
        if saved > trim.pinned {
            self.rows.replay_from(saved).await?;
            trim.pinned = saved;
        }
        let aged = idle_end.unwrap_or_else(|| trim.aged(self.clock.mono(), bounds.stable));
        let floor = aged.min(saved).min(self.state.lock().floor());
        if floor > trim.held {
            self.rows.hold_from(floor).await?;
            trim.held = floor;
        }
        Ok(())
    }
}

#[derive(Default)]
struct Trim {
    /// The readable end of the log at recent times, oldest first.
    ends: VecDeque<(Mono, u64)>,
    held: u64,
    pinned: u64,
}

impl Trim {
    /// Records the end, and returns the index below which the grace period is over.
    fn aged(&mut self, now: Mono, end: u64) -> u64 {
        self.ends.push_back((now, end));
        let old = self.ends.partition_point(|(at, _)| *at + GRACE <= now);
        self.ends.drain(..old).next_back().map_or(0, |(_, end)| end)
    }
}

async fn replay(state: &mut State, reader: &mut LogReader, end: u64) -> Result<(), TopicError> {
    let mut from = state.applied();
    while from < end {
        from = from.max(reader.bounds().await?.first);
        let read =
            reader.read_stored(LogQuery { committed_only: false, ..query(from, REPLAY_BYTES) }).await?;
        for read in read.entries.iter().filter(|read| read.entry.header.kind == Kind::Mqtt) {
            if let Some(summary) = Summary::of(&read.entry.payload) {
                state.settle(&summary, &read.entry.payload, Some(read.indexes().start));
            }
        }
        from = read.next;
    }
    Ok(())
}
