//! The sequence ids that each producer has used, from which duplicates are recognised. No I/O.
//!
//! A snapshot is a protobuf message:
//!
//! | Field | Type | Meaning |
//! |---|---|---|
//! | 1, 2 | uint64 | the ledger and entry id of the first entry that the snapshot does not include |
//! | 3 | repeated message | producers: 1 name, 2 last use (ms since 1970), 3 highest sequence id (optional), 4 unfinished chunked message (optional), 5 highest id found inside a batch (optional), 7 hash of that batch's key (optional), 8 last encrypted batch (optional), 9 publish time of the entry that declared field 3 (only if field 5 is higher), 10 the stored ids above field 3, each as its distance from the one before |
//!
//! An unfinished chunked message has 1 its sequence id, 2 its publish time and 3 the id of its last stored chunk.
//! An encrypted batch has 1 the hash of its encrypted key and 2 its publish time.
//! Under the name `pulsar.repl.<cluster>`, fields 3 and 5 are the ledger and entry id that the last copy has in
//! that cluster, the optional field 6 is the incarnation of the topic there, and field 9 is the latest publish time of a copy.

use super::early_ids::EarlyIds;
use bytes::Bytes;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_rules::format::UndeclaredIds;
use geminga_broker_rules::replication::SourcePosition;
use geminga_broker_storage::cursor::record::ATTACHMENT_MAX;
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message;
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

/// The most disconnected producers that are remembered, as in Pulsar.
const PRODUCERS_MAX: usize = 10_000;
/// How long a disconnected producer is remembered, as in Pulsar.
const FORGET_AFTER_MS: u64 = 6 * 3600 * 1000;
/// The most early ids of all producers in a snapshot. Disconnected producers lose those that do not fit.
const EARLY_IDS_MAX: usize = 32 << 10;

/// How far a producer has come. Sequence ids are signed, as in Pulsar's clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    /// The highest sequence id that a complete message or a batch has declared.
    highest: Option<i64>,
    /// The publish time of the last entry that declared a new id.
    highest_ms: u64,
    /// The highest id inside the batches that declared only their first one. It does not replace `highest`,
    /// because key-based batches of such a client interleave: ids 1 and 4 can precede ids 2 and 3.
    in_batch: Option<i64>,
    /// The hash of the key of the batch that has `in_batch`.
    in_batch_key: Option<u32>,
    encrypted: Option<Encrypted>,
    chunks: Option<Chunks>,
    /// For another cluster, the incarnation of its topic.
    incarnation: Option<NonZeroU64>,
    /// The number of entries since the state was loaded.
    entries: u64,
}

/// A chunked message of which the chunks up to `last` were sent.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Chunks {
    #[prost(int64, tag = "1")]
    sequence: i64,
    #[prost(uint64, tag = "2")]
    publish_ms: u64,
    #[prost(uint32, tag = "3")]
    last: u32,
}

/// The latest encrypted batch that has declared only its first id.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Encrypted {
    #[prost(fixed32, tag = "1")]
    instance: u32,
    #[prost(uint64, tag = "2")]
    publish_ms: u64,
}

/// What decides whether an entry is new.
#[derive(Clone, Copy, Default)]
pub(super) struct Sent<'a> {
    /// The highest id that it declares.
    pub(super) sequence: i64,
    pub(super) messages: u32,
    pub(super) ids: Option<&'a UndeclaredIds>,
    pub(super) publish_ms: u64,
    pub(super) chunk: Option<ChunkRef>,
}

impl Progress {
    /// The highest sequence id of a complete message.
    pub(super) fn last(&self) -> Option<i64> {
        self.highest.max(self.in_batch)
    }

    /// Records a copy of another cluster's entry at `source`. Returns `false` if it is a duplicate.
    ///
    /// Apache Pulsar sends no incarnation. But a repeated copy was not published after all that have been accepted, so a
    /// later one at an earlier position comes from a new topic.
    pub(super) fn accept_copy(&mut self, source: SourcePosition, publish_ms: u64) -> bool {
        let position = (Some(source.position.ledger.0 as i64), Some(source.position.entry.0 as i64));
        let incarnation = source.incarnation.and_then(NonZeroU64::new).or(self.incarnation);
        let is_recreated = match self.incarnation {
            Some(_) if source.incarnation.is_some() => incarnation != self.incarnation,
            _ => source.incarnation.is_none() && (1..publish_ms).contains(&self.highest_ms),
        };
        let is_new = is_recreated || position > (self.highest, self.in_batch);
        if is_new {
            (self.highest, self.in_batch) = position;
            self.incarnation = incarnation;
            self.highest_ms = self.highest_ms.max(publish_ms);
        }
        is_new
    }

    pub(super) fn ends_in(&self, ids: Range<i64>) -> bool {
        self.last().is_some_and(|last| ids.contains(&last))
    }

    /// Whether an id is above the declared ones, and not above those inside a batch. Its message's key then decides.
    pub(super) fn is_undecided(&self, id: i64) -> bool {
        self.highest < Some(id) && Some(id) <= self.in_batch
    }

    fn is_repeated(&self, Sent { sequence, ids, publish_ms, .. }: Sent) -> bool {
        let is_old = Some(sequence) <= self.highest;
        match ids {
            None => is_old,
            // Its last id is unknown, so only a batch that the same instance has built earlier is sure to be stored.
            Some(&UndeclaredIds::Encrypted(instance)) => {
                is_old
                    && self.encrypted.is_some_and(|it| it.instance == instance && publish_ms <= it.publish_ms)
            }
            Some(&UndeclaredIds::Plain { last, key, .. }) => {
                let is_in_order = key.is_none() || key == self.in_batch_key;
                // A batch that was built later may start with stored messages and still have new ones.
                let is_resent = is_old && publish_ms <= self.highest_ms;
                let last = last.max(sequence);
                Some(last) <= self.highest
                    || (Some(last) <= self.in_batch
                        && (is_resent || is_in_order || Some(last) == self.in_batch))
            }
        }
    }

    fn complete(&mut self, Sent { sequence, messages, ids, publish_ms, .. }: Sent) {
        if Some(sequence) > self.highest {
            self.highest = Some(sequence);
            self.highest_ms = publish_ms;
        }
        self.chunks = None;
        match ids {
            None => {}
            Some(&UndeclaredIds::Encrypted(instance)) => {
                self.encrypted = Some(Encrypted { instance, publish_ms })
            }
            // No other batch can have a new id below the last one of this.
            Some(&UndeclaredIds::Plain { first, last, key, .. })
                if key.is_none()
                    || (Some(first.saturating_sub(1)) <= self.highest
                        && last.abs_diff(first) < messages.into()) =>
            {
                self.highest = self.highest.max(Some(last));
            }
            Some(&UndeclaredIds::Plain { last, key, .. }) if Some(last) > self.in_batch => {
                self.in_batch = Some(last);
                self.in_batch_key = key;
            }
            Some(UndeclaredIds::Plain { .. }) => {}
        }
    }

    /// Records an entry. Returns `false` if it is a duplicate.
    ///
    /// All chunks of a message have one sequence id. A repeated chunk also has the same publish time. A
    /// different time means that the application has started over, possibly with another message.
    fn accept(&mut self, sent: Sent) -> bool {
        if self.is_repeated(sent) {
            return false;
        }
        let Sent { sequence, publish_ms, chunk, .. } = sent;
        match chunk.filter(|chunk| chunk.chunk_id < chunk.total - 1) {
            None => self.complete(sent),
            Some(chunk) => {
                let is_same = |sent: &Chunks| (sent.sequence, sent.publish_ms) == (sequence, publish_ms);
                if self.chunks.filter(is_same).is_some_and(|sent| chunk.chunk_id <= sent.last) {
                    return false;
                }
                self.chunks = Some(Chunks { sequence, publish_ms, last: chunk.chunk_id });
            }
        }
        self.entries += 1;
        true
    }
}

/// The progress of one producer name.
#[derive(Clone, Default)]
pub(super) struct Producer {
    /// Includes the sends that are not durable yet.
    pub(super) accepted: Progress,
    /// Includes only durable entries.
    pub(super) stored: Progress,
    /// When the producer last sent something, in milliseconds since 1970.
    pub(super) used_ms: u64,
    /// The accepted ids above the declared ones.
    early: EarlyIds,
}

impl Producer {
    /// Whether a message of a batch is known to be stored. The batch's earlier messages are then stored too.
    ///
    /// A client orders its batches by the id that they declare. If that is their first one, no lower id is still to come.
    pub(super) fn has_stored(&self, id: i64, declares_first: bool) -> bool {
        let Progress { highest, in_batch, .. } = self.accepted;
        [highest, in_batch].contains(&Some(id))
            || (declares_first && Some(id) < highest)
            || self.early.contains(id)
    }

    /// Records an entry that is not durable yet. Returns `false` if it is a duplicate.
    pub(super) fn accept(&mut self, sent: Sent) -> bool {
        self.early.forget_up_to(self.stored.highest);
        let Some(UndeclaredIds::Plain { first, last, sparse, .. }) = sent.ids else {
            return self.accepted.accept(sent);
        };
        if self.early.contains(*last) || !self.accepted.accept(sent) {
            return false;
        }
        let Progress { highest, entries, .. } = self.accepted;
        if Some(*last) > highest && sent.chunk.is_none() {
            if sparse.is_empty() {
                self.early.add(entries, *first..=*last);
            } else {
                self.early.add(entries, sparse.iter().copied());
            }
        }
        true
    }
}

#[derive(Message)]
struct StoredSnapshot {
    #[prost(uint64, tag = "1")]
    ledger: u64,
    #[prost(uint64, tag = "2")]
    entry: u64,
    #[prost(message, repeated, tag = "3")]
    producers: Vec<StoredProducer>,
}

#[derive(Message)]
struct StoredProducer {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    used_ms: u64,
    #[prost(int64, optional, tag = "3")]
    highest: Option<i64>,
    #[prost(message, optional, tag = "4")]
    chunks: Option<Chunks>,
    #[prost(int64, optional, tag = "5")]
    in_batch: Option<i64>,
    #[prost(uint64, tag = "6")]
    incarnation: u64,
    #[prost(fixed32, optional, tag = "7")]
    in_batch_key: Option<u32>,
    #[prost(message, optional, tag = "8")]
    encrypted: Option<Encrypted>,
    #[prost(uint64, tag = "9")]
    highest_ms: u64,
    #[prost(int64, repeated, tag = "10")]
    early: Vec<i64>,
}

impl StoredProducer {
    /// It has no early ids yet.
    fn new(name: &str, producer: &Producer) -> Self {
        let progress = producer.stored;
        Self {
            name: name.to_owned(),
            used_ms: producer.used_ms,
            highest: progress.highest,
            highest_ms: if progress.in_batch > progress.highest || is_replicator(name) {
                progress.highest_ms
            } else {
                0
            },
            in_batch: progress.in_batch,
            in_batch_key: progress.in_batch_key,
            encrypted: progress.encrypted,
            chunks: progress.chunks,
            incarnation: progress.incarnation.map_or(0, NonZeroU64::get),
            early: Vec::new(),
        }
    }

    fn load(self) -> (Arc<str>, Producer) {
        let progress = Progress {
            highest: self.highest,
            highest_ms: self.highest_ms,
            in_batch: self.in_batch,
            in_batch_key: self.in_batch_key,
            encrypted: self.encrypted,
            chunks: self.chunks,
            incarnation: NonZeroU64::new(self.incarnation),
            entries: 0,
        };
        let early = EarlyIds::decode(&self.early);
        (self.name.into(), Producer { accepted: progress, stored: progress, used_ms: self.used_ms, early })
    }
}

#[derive(Clone, Default)]
pub(super) struct Sequences(HashMap<Arc<str>, Producer>);

impl Sequences {
    pub(super) fn get(&self, name: &str) -> Option<&Producer> {
        self.0.get(name)
    }

    pub(super) fn producer(&mut self, name: &Arc<str>) -> &mut Producer {
        self.0.entry(name.clone()).or_default()
    }

    /// Forgets the sends that are neither durable nor `pending`.
    pub(super) fn roll_back<'a>(&mut self, pending: impl IntoIterator<Item = (&'a Arc<str>, Progress)>) {
        self.0.values_mut().for_each(|producer| producer.accepted = producer.stored);
        for (name, progress) in pending {
            self.producer(name).accepted = progress;
        }
        self.0.values_mut().for_each(|producer| producer.early.roll_back_to(producer.accepted.entries));
    }

    /// Encodes the durable state as of `position`, and forgets the disconnected producers that are too old or
    /// too many. Other clusters are never forgotten.
    pub(super) fn snapshot(
        &mut self,
        position: Position,
        now_ms: u64,
        is_connected: impl Fn(&str) -> bool,
    ) -> Bytes {
        let is_active = |name: &str, producer: &Producer| {
            producer.accepted != producer.stored || is_connected(name) || is_replicator(name)
        };
        let mut all: Vec<_> = self.0.drain().map(|(name, it)| (is_active(&name, &it), name, it)).collect();
        all.sort_unstable_by_key(|(is_active, _, producer)| {
            std::cmp::Reverse((*is_active, producer.used_ms))
        });
        let mut snapshot =
            StoredSnapshot { ledger: position.ledger.0, entry: position.entry.0, producers: Vec::new() };
        let mut bytes = 32;
        let mut disconnected = 0;
        let mut early_ids = 0;
        for (is_active, name, mut producer) in all {
            disconnected += usize::from(!is_active);
            let is_old = producer.used_ms.saturating_add(FORGET_AFTER_MS) < now_ms;
            if !is_active && (disconnected > PRODUCERS_MAX || is_old) {
                break;
            }
            let mut stored = StoredProducer::new(&name, &producer);
            producer.early.forget_up_to(producer.stored.highest);
            let early = producer.early.encode(producer.stored.entries);
            if early_ids + early.len() <= EARLY_IDS_MAX {
                early_ids += early.len();
                stored.early = early;
            } else if !is_active {
                producer.early = EarlyIds::default();
            }
            bytes += stored.encoded_len() + 4;
            snapshot.producers.extend((bytes <= ATTACHMENT_MAX).then_some(stored));
            self.0.insert(name, producer);
        }
        // The leading version byte also keeps the snapshot of an empty topic from being empty.
        [&[1][..], &snapshot.encode_to_vec()].concat().into()
    }

    /// Decodes a snapshot and its position; `None` if it is corrupt.
    pub(super) fn decode(snapshot: &[u8]) -> Option<(Self, Position)> {
        let stored = StoredSnapshot::decode(snapshot.strip_prefix(&[1])?).ok()?;
        let producers = stored.producers.into_iter().map(StoredProducer::load);
        Some((Self(producers.collect()), Position::new(LedgerId(stored.ledger), EntryId(stored.entry))))
    }
}

#[cfg(test)]
mod tests;
