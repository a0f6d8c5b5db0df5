//! The sequence ids that each producer has used, from which duplicates are recognised. No I/O.
//!
//! A snapshot is a protobuf message:
//!
//! | Field | Type | Meaning |
//! |---|---|---|
//! | 1, 2 | uint64 | the ledger and entry id of the first entry that the snapshot does not include |
//! | 3 | repeated message | producers: 1 name, 2 last use (ms since 1970), 3 highest sequence id (optional), 4 unfinished chunked message (optional), 5 highest id found inside a batch (optional) |
//!
//! An unfinished chunked message has 1 its sequence id, 2 its publish time and 3 the id of its last stored chunk.
//! Under the name `pulsar.repl.<cluster>`, fields 3 and 5 are the ledger and entry id that the last copy has in
//! that cluster, and the optional field 6 is the incarnation of the topic there.

use crate::replication::SourcePosition;
use bytes::Bytes;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_storage::cursor::record::ATTACHMENT_MAX;
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message;
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The most disconnected producers that are remembered, as in Pulsar.
const PRODUCERS_MAX: usize = 10_000;
/// How long a disconnected producer is remembered, as in Pulsar.
const FORGET_AFTER_MS: u64 = 6 * 3600 * 1000;

/// How far a producer has come. Sequence ids are signed, as in Pulsar's clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    /// The highest sequence id that a complete message or a batch has declared.
    highest: Option<i64>,
    /// The highest id inside the batches that declared only their first one. It does not replace `highest`,
    /// because key-based batches of such a client interleave: ids 1 and 4 can precede ids 2 and 3.
    in_batch: Option<i64>,
    chunks: Option<Chunks>,
    /// For another cluster, the incarnation of its topic.
    incarnation: Option<NonZeroU64>,
}

/// A chunked message of which the chunks up to `last` were sent.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Chunks {
    #[prost(int64, tag = "1")]
    sequence: i64,
    #[prost(uint64, tag = "2")]
    publish_ms: u64,
    #[prost(uint32, tag = "3")]
    last: u32,
}

impl Progress {
    /// The highest sequence id of a complete message.
    pub(super) fn last(&self) -> Option<i64> {
        self.highest.max(self.in_batch)
    }

    /// Records a copy of another cluster's entry at `source`. Returns `false` if it is a duplicate.
    pub(super) fn accept_copy(&mut self, source: SourcePosition) -> bool {
        let position = (Some(source.position.ledger.0 as i64), Some(source.position.entry.0 as i64));
        let incarnation = source.incarnation.and_then(NonZeroU64::new).or(self.incarnation);
        let is_recreated = self.incarnation.is_some() && incarnation != self.incarnation;
        let is_new = is_recreated || position > (self.highest, self.in_batch);
        if is_new {
            (self.highest, self.in_batch) = position;
            self.incarnation = incarnation;
        }
        is_new
    }

    /// Records an entry that declares the id `sequence`, and whose last message has the id `in_batch` if that
    /// had to be looked up. Returns `false` if it is a duplicate.
    ///
    /// All chunks of a message have one sequence id. A repeated chunk also has the same publish time. A
    /// different time means that the application has started over, possibly with another message.
    pub(super) fn accept(
        &mut self,
        sequence: i64,
        in_batch: Option<i64>,
        publish_ms: u64,
        chunk: Option<ChunkRef>,
    ) -> bool {
        if Some(sequence) <= self.highest && in_batch <= self.last() {
            return false;
        }
        match chunk.filter(|chunk| chunk.chunk_id < chunk.total - 1) {
            None => {
                *self = Self {
                    highest: self.highest.max(Some(sequence)),
                    in_batch: self.in_batch.max(in_batch),
                    ..Self::default()
                }
            }
            Some(chunk) => {
                let is_same = |sent: &Chunks| (sent.sequence, sent.publish_ms) == (sequence, publish_ms);
                if self.chunks.filter(is_same).is_some_and(|sent| chunk.chunk_id <= sent.last) {
                    return false;
                }
                self.chunks = Some(Chunks { sequence, publish_ms, last: chunk.chunk_id });
            }
        }
        true
    }
}

/// The progress of one producer name.
#[derive(Clone, Copy, Default)]
pub(super) struct Producer {
    /// Includes the sends that are not durable yet.
    pub(super) accepted: Progress,
    /// Includes only durable entries.
    pub(super) stored: Progress,
    /// When the producer last sent something, in milliseconds since 1970.
    pub(super) used_ms: u64,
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

    /// Forgets the sends that are not durable.
    pub(super) fn roll_back(&mut self) {
        self.0.values_mut().for_each(|producer| producer.accepted = producer.stored);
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
        let (mut bytes, mut disconnected) = (32, 0);
        for (is_active, name, producer) in all {
            let Producer { stored: Progress { highest, in_batch, chunks, incarnation }, used_ms, .. } =
                producer;
            disconnected += usize::from(!is_active);
            if !is_active
                && (disconnected > PRODUCERS_MAX || used_ms.saturating_add(FORGET_AFTER_MS) < now_ms)
            {
                break;
            }
            let incarnation = incarnation.map_or(0, NonZeroU64::get);
            let stored =
                StoredProducer { name: name.to_string(), used_ms, highest, in_batch, chunks, incarnation };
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
        let producers = stored.producers.into_iter().map(
            |StoredProducer { name, used_ms, highest, in_batch, chunks, incarnation }| {
                let progress =
                    Progress { highest, in_batch, chunks, incarnation: NonZeroU64::new(incarnation) };
                (name.into(), Producer { accepted: progress, stored: progress, used_ms })
            },
        );
        Some((Self(producers.collect()), Position::new(LedgerId(stored.ledger), EntryId(stored.entry))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Position = Position { ledger: LedgerId(3), entry: EntryId(4) };

    #[test]
    fn repeated_chunks_are_duplicates_unless_the_message_was_started_again() {
        let mut progress = Progress::default();
        let mut send = |publish_ms, chunk_id| {
            progress.accept(7, None, publish_ms, Some(ChunkRef { uuid_hash: 0, chunk_id, total: 3 }))
        };
        let resent = [send(100, 0), send(100, 1), send(100, 0), send(100, 1)];
        assert_eq!(resent, [true, true, false, false]);
        let started_again = [send(200, 0), send(200, 1), send(200, 2), send(200, 2), send(300, 0)];
        assert_eq!(started_again, [true, true, true, false, false]);
    }

    #[test]
    fn a_snapshot_has_a_stable_format_and_only_durable_progress() {
        let mut sequences = Sequences::default();
        let producer = sequences.producer(&"p".into());
        producer.stored.accept(5, None, 0, None);
        producer.accepted.accept(6, None, 0, None);
        producer.used_ms = 9;
        let snapshot = sequences.snapshot(AT, 10, |_| false);
        assert_eq!(snapshot, [1, 8, 3, 16, 4, 26, 7, 10, 1, b'p', 16, 9, 24, 5][..]);
        let (decoded, position) = Sequences::decode(&snapshot).unwrap();
        assert_eq!((decoded.get("p").unwrap().accepted.highest, position), (Some(5), AT));
    }

    #[test]
    fn a_cluster_is_remembered_until_its_topic_is_created_again() {
        let (mut sequences, name) = (Sequences::default(), "pulsar.repl.west".into());
        let copy = |incarnation| SourcePosition { incarnation, position: AT };
        sequences.producer(&name).stored.accept_copy(copy(Some(7)));
        sequences.roll_back();
        let snapshot = sequences.snapshot(AT, 2 * FORGET_AFTER_MS, |_| false);
        assert!(snapshot.ends_with(&[24, 3, 40, 4, 48, 7]));
        let mut progress = Sequences::decode(&snapshot).unwrap().0.producer(&name).stored;
        let are_new = [Some(7), None, Some(8), Some(8)].map(|it| progress.accept_copy(copy(it)));
        assert_eq!(are_new, [false, false, true, false]);
    }

    #[test]
    fn only_disconnected_producers_are_forgotten() {
        let (mut sequences, now_ms) = (Sequences::default(), 2 * FORGET_AFTER_MS);
        for age_ms in 0..=PRODUCERS_MAX as u64 {
            sequences.producer(&age_ms.to_string().into()).used_ms = now_ms - age_ms;
        }
        sequences.producer(&"connected".into());
        let is_connected = |name: &str| name == "connected";
        let (kept, _) = Sequences::decode(&sequences.snapshot(AT, now_ms, is_connected)).unwrap();
        assert_eq!(["connected", "9999", "10000"].map(|name| kept.get(name).is_some()), [true, true, false]);
        sequences.snapshot(AT, 4 * FORGET_AFTER_MS, is_connected);
        assert_eq!(sequences.0.len(), 1);
    }
}
