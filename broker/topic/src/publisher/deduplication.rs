//! Keeps a topic's [`Sequences`] durable: snapshots in the cursor log, and recovery from the latest snapshot
//! and the entries after it. Those entries are not trimmed.

use super::Publisher;
use super::producers::Producers;
use super::sequences::{Progress, Sent, Sequences};
use crate::context::TopicContext;
use crate::scan::LogScan;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::OptionFuture;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_rules::injected_bugs::InjectedBug;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{AttachmentKey, CursorLog, WriteError};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use geminga_common::museum::active;
use std::collections::HashSet;
use std::sync::Arc;
use tokio_util::sync::DropGuard;

/// A snapshot is written after this many entries or bytes, which bounds the reading at the next load.
const SNAPSHOT_AFTER: (u64, u64) = (50_000, 32 << 20);
/// The time before a failed recovery or snapshot is repeated, in milliseconds.
const RETRY_MS: u64 = 1000;

#[derive(PartialEq, Eq)]
enum Phase {
    /// The entries after the snapshot are not applied yet.
    Recovering,
    /// The snapshot is corrupt or rolled back, so all entries that the topic still has are applied instead.
    Replacing,
    /// No snapshot is durable yet, so a crash would lose the state.
    Starting,
    Ready,
}

impl Phase {
    fn is_reading(&self) -> bool {
        matches!(self, Self::Recovering | Self::Replacing)
    }
}

/// Whether a snapshot covers entries that a metadata rollback has erased. Their producers must be able to send them again.
fn is_rolled_back(topic: &TopicState, snapshot: Position) -> bool {
    let end = topic.log.last_confirmed().map(|last| Position::new(last.ledger, last.entry.next()));
    Some(snapshot.ledger) <= topic.context.rollback_boundary && Some(snapshot) > end
}

/// The deduplication state of a topic that has it turned on.
pub(super) struct Deduplication {
    pub(super) sequences: Sequences,
    phase: Phase,
    /// The position of the latest snapshot, durable or not.
    position: Position,
    /// The entries and bytes that were stored since the latest snapshot.
    unsaved: (u64, u64),
    /// The time of the latest snapshot, in milliseconds since 1970.
    saved_ms: u64,
    retry_ms: u64,
    /// The recovery or the write that is in progress.
    work: Option<DropGuard>,
    /// New producers, which wait for [`Phase::Ready`].
    waiting: Vec<Reply<()>>,
}

impl Deduplication {
    /// Continues from a stored snapshot, or starts without any known producer.
    pub(super) fn new(topic: &mut TopicState, snapshot: Option<&Bytes>) -> Box<Self> {
        let intact = snapshot.and_then(|bytes| Sequences::decode(bytes));
        let (phase, (sequences, position)) = match intact.filter(|(_, at)| !is_rolled_back(topic, *at)) {
            Some(decoded) => (Phase::Recovering, decoded),
            None if snapshot.is_some() => {
                (Phase::Replacing, (Sequences::default(), topic.log.first_position()))
            }
            None => (Phase::Starting, (Sequences::default(), topic.log.end())),
        };
        topic.deduplication_hold = Some(position);
        let saved_ms = topic.wall_ms();
        let waiting = Vec::new();
        Box::new(Self {
            sequences,
            phase,
            position,
            unsaved: (0, 0),
            saved_ms,
            retry_ms: 0,
            work: None,
            waiting,
        })
    }

    /// Whether new producers may be added.
    pub(super) fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }

    pub(super) fn when_ready(&mut self, reply: Reply<()>) {
        self.waiting.push(reply);
    }

    /// Lets the producers that wait try again, or fails them.
    pub(super) fn release_producers(&mut self, result: &Result<(), TopicError>) {
        self.waiting.drain(..).for_each(|reply| reply.send(result.clone()));
    }

    pub(super) fn count_bytes(&mut self, bytes: u64) {
        self.unsaved.1 += bytes;
    }

    /// Records that entries have become durable, with their producer's name and progress after them.
    pub(super) fn stored(&mut self, progress: Option<(&Arc<str>, Progress)>, entries: u64, now_ms: u64) {
        self.unsaved.0 += entries;
        if let Some((name, progress)) = progress {
            let producer = self.sequences.producer(name);
            producer.stored = progress;
            producer.used_ms = now_ms;
        }
    }

    /// When [`Self::maintain`] has work to do, in milliseconds since 1970.
    pub(super) fn wake_ms(&self, topic: &TopicState) -> Option<u64> {
        let is_urgent = self.unsaved.0 >= SNAPSHOT_AFTER.0
            || self.unsaved.1 >= SNAPSHOT_AFTER.1
            // The snapshot may keep a closed ledger from being trimmed.
            || topic.log.end().ledger != self.position.ledger
            || !topic.log.has_open_ledger();
        let due_ms = match self.phase {
            _ if self.work.is_some() => return None,
            Phase::Ready if self.unsaved.0 == 0 => return None,
            Phase::Ready if !is_urgent => self.saved_ms + topic.policies.deduplication?.snapshot_interval_ms,
            _ => 0,
        };
        Some(due_ms.max(self.retry_ms))
    }

    /// Starts the recovery or a snapshot if it is due.
    pub(super) fn maintain(&mut self, topic: &mut TopicState, store: &SnapshotStore, producers: &Producers) {
        if self.wake_ms(topic).is_none_or(|at_ms| at_ms > topic.wall_ms()) {
            return;
        }
        if self.phase.is_reading() {
            return self.recover(topic, &store.resume);
        }
        let position = topic.log.end();
        let resume = store.resume.clone();
        let write = self.save(topic, store, producers);
        self.work = Some(topic.spawn_guarded(format!("deduplication of {}", topic.name), async move {
            let result = write.await;
            resume.try_run(move |publisher, topic| match &mut publisher.deduplication {
                Some(this) => this.saved(topic, position, result),
                None => Ok(()),
            });
        }));
    }

    /// Queues a last snapshot, so that the next load has little to read.
    pub(super) fn unload(&mut self, topic: &TopicState, store: &SnapshotStore, producers: &Producers) {
        if self.is_ready() && self.unsaved.0 > 0 {
            drop(self.save(topic, store, producers));
        }
    }

    fn save(
        &mut self,
        topic: &TopicState,
        store: &SnapshotStore,
        producers: &Producers,
    ) -> impl Future<Output = Result<(), WriteError>> + use<> {
        let connected: HashSet<&str> = producers.iter().map(|producer| &*producer.name).collect();
        self.position = topic.log.end();
        self.unsaved = (0, 0);
        self.saved_ms = topic.wall_ms();
        store.write(
            topic,
            self.sequences.snapshot(self.position, self.saved_ms, |name| connected.contains(name)),
        )
    }

    fn saved(
        &mut self,
        topic: &mut TopicState,
        position: Position,
        result: Result<(), WriteError>,
    ) -> Result<(), TopicError> {
        self.work = None;
        match result {
            Ok(()) => {
                topic.deduplication_hold = Some(position);
                topic.trim_due = true;
                self.phase = Phase::Ready;
                self.release_producers(&Ok(()));
            }
            Err(WriteError::Busy) => {
                (self.unsaved, self.retry_ms) = (SNAPSHOT_AFTER, topic.wall_ms() + RETRY_MS)
            }
            Err(error) => return Err(TopicError::storage(&error)),
        }
        Ok(())
    }

    fn recover(&mut self, topic: &TopicState, resume: &Resume<Publisher>) {
        let scan = LogScan::new(topic.resume.clone(), self.position, topic.log.end());
        let replay = replay(self.sequences.clone(), scan, topic.context.clone());
        let resume = resume.clone();
        self.work = Some(topic.spawn_guarded(format!("deduplication of {}", topic.name), async move {
            let result = replay.await;
            resume.run(|publisher, topic| {
                if let Some(this) = publisher.deduplication.as_mut().filter(|it| it.phase.is_reading()) {
                    this.recovered(topic, result);
                }
            });
        }));
    }

    fn recovered(&mut self, topic: &TopicState, result: Result<(Sequences, u64), TopicError>) {
        self.work = None;
        let result = result.map(|(sequences, entries)| {
            self.sequences = sequences;
            self.phase = if self.phase == Phase::Replacing { Phase::Starting } else { Phase::Ready };
            self.unsaved = if entries > 0 { SNAPSHOT_AFTER } else { (0, 0) };
        });
        if let Err(error) = &result {
            tracing::warn!(topic = %topic.name, %error, "cannot recover the deduplication state; producers are refused until it is read");
            self.retry_ms = topic.wall_ms() + RETRY_MS;
        }
        self.release_producers(&result);
    }
}

/// Applies the entries of `scan`, and returns their number.
async fn replay(
    mut sequences: Sequences,
    mut scan: LogScan,
    context: Arc<TopicContext>,
) -> Result<(Sequences, u64), TopicError> {
    let mut count = 0;
    loop {
        let entries = scan.next().await?;
        if entries.is_empty() || active(InjectedBug::SequencesNotReplayed) {
            sequences.roll_back([]);
            return Ok((sequences, count));
        }
        count += entries.len() as u64;
        let bytes = context.formats.unpacked_bytes(&entries);
        let formats = context.formats.clone();
        let applied =
            context.background.blocking_if_large(bytes, move || apply(sequences, &entries, &formats));
        sequences = applied.await.map_err(|_| TopicError::NotReady)?;
    }
}

fn apply(mut sequences: Sequences, entries: &[ReadEntry], formats: &EntryFormats) -> Sequences {
    for entry in entries {
        if let Some((key, position)) = formats.source(entry.entry.header.kind, &entry.entry.payload) {
            let cluster = sequences.producer(&key.into());
            cluster.stored.accept_copy(position, formats.inspect(entry, false).map_or(0, |it| it.publish_ms));
            cluster.used_ms = entry.entry.header.timestamp_ms;
            continue;
        }
        // Any producer can write a replicator's name into its metadata.
        let origin = formats.origin(entry).filter(|(name, _)| !is_replicator(name));
        let Some(((name, sequence), info)) = origin.zip(formats.inspect(entry, false)) else {
            continue;
        };
        let producer = sequences.producer(&name.into());
        let header = &entry.entry.header;
        let payload = &entry.entry.payload;
        let messages = header.messages;
        // The remainder of a batch may be one message, and declares an earlier id.
        let hides_ids = messages > 1 || Some(sequence) <= producer.stored.last();
        let ids = hides_ids.then(|| formats.undeclared_ids(header.kind, payload, messages)).flatten();
        producer.accept(Sent {
            sequence,
            messages,
            ids: ids.as_ref(),
            publish_ms: info.publish_ms,
            chunk: info.chunk,
        });
        producer.stored = producer.accepted;
        producer.used_ms = entry.entry.header.timestamp_ms;
    }
    sequences
}

/// Where a topic's snapshots go.
pub(crate) struct SnapshotStore {
    pub(crate) cursors: CursorLog,
    pub(crate) resume: Resume<Publisher>,
}

impl SnapshotStore {
    /// Replaces the stored snapshot, or deletes it if `snapshot` is empty.
    pub(super) fn write(
        &self,
        topic: &TopicState,
        snapshot: Bytes,
    ) -> impl Future<Output = Result<(), WriteError>> + use<> {
        let id = topic.log.topic_id();
        // Below the cluster level, which the admin API checks, the state is only in memory.
        let write =
            topic.stores_state().then(|| self.cursors.attach(id, AttachmentKey::Deduplication, snapshot));
        OptionFuture::from(write).map(|written| written.unwrap_or(Ok(())))
    }
}
