//! The sequence ids that each producer has used, from which duplicates are recognised. No I/O.
//!
//! A snapshot is a protobuf message:
//!
//! | Field | Type | Meaning |
//! |---|---|---|
//! | 1, 2 | uint64 | the ledger and entry id of the first entry that the snapshot does not include |
//! | 3 | repeated message | producers: 1 name, 2 last use (ms since 1970), 3 highest sequence id (optional), 4 unfinished chunked message (optional), 5 highest id found inside a batch (optional), 7 hash of that batch's key (optional), 8 last encrypted batch (optional), 9 publish time of the entry that declared field 3 (only if field 5 is higher) |
//!
//! An unfinished chunked message has 1 its sequence id, 2 its publish time and 3 the id of its last stored chunk.
//! An encrypted batch has 1 the hash of its encrypted key and 2 its publish time.
//! Under the name `pulsar.repl.<cluster>`, fields 3 and 5 are the ledger and entry id that the last copy has in
//! that cluster, and the optional field 6 is the incarnation of the topic there.

use crate::format::UndeclaredIds;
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
pub(super) struct Sent {
    /// The highest id that it declares.
    pub(super) sequence: i64,
    pub(super) messages: u32,
    pub(super) ids: Option<UndeclaredIds>,
    pub(super) publish_ms: u64,
    pub(super) chunk: Option<ChunkRef>,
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

    /// Whether a message is known to be stored. The earlier messages of a batch that has it are then stored too, even if the
    /// producer batches by key.
    pub(super) fn has_stored(&self, id: i64) -> bool {
        [self.highest, self.in_batch].contains(&Some(id))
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
            Some(UndeclaredIds::Encrypted(instance)) => {
                is_old
                    && self.encrypted.is_some_and(|it| it.instance == instance && publish_ms <= it.publish_ms)
            }
            Some(UndeclaredIds::Plain { last, key, .. }) => {
                let is_in_order = key.is_none() || key == self.in_batch_key;
                // A batch that was built later may start with stored messages and still have new ones.
                let is_resent = is_old && publish_ms <= self.highest_ms;
                let last = last.max(sequence);
                Some(last) <= self.highest
                    || (Some(last) <= self.in_batch && (is_resent || is_in_order || self.has_stored(last)))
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
            Some(UndeclaredIds::Encrypted(instance)) => {
                self.encrypted = Some(Encrypted { instance, publish_ms })
            }
            // No other batch can have a new id below the last one of this.
            Some(UndeclaredIds::Plain { first, last, key })
                if key.is_none()
                    || (Some(first.saturating_sub(1)) <= self.highest
                        && last.abs_diff(first) < messages.into()) =>
            {
                self.highest = self.highest.max(Some(last));
            }
            Some(UndeclaredIds::Plain { last, key, .. }) if Some(last) > self.in_batch => {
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
    pub(super) fn accept(&mut self, sent: Sent) -> bool {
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
    #[prost(fixed32, optional, tag = "7")]
    in_batch_key: Option<u32>,
    #[prost(message, optional, tag = "8")]
    encrypted: Option<Encrypted>,
    #[prost(uint64, tag = "9")]
    highest_ms: u64,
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
            let Producer {
                stored:
                    Progress { highest, highest_ms, in_batch, in_batch_key, encrypted, chunks, incarnation },
                used_ms,
                ..
            } = producer;
            disconnected += usize::from(!is_active);
            if !is_active
                && (disconnected > PRODUCERS_MAX || used_ms.saturating_add(FORGET_AFTER_MS) < now_ms)
            {
                break;
            }
            let incarnation = incarnation.map_or(0, NonZeroU64::get);
            let stored = StoredProducer {
                name: name.to_string(),
                used_ms,
                highest,
                highest_ms: if in_batch > highest { highest_ms } else { 0 },
                in_batch,
                in_batch_key,
                encrypted,
                chunks,
                incarnation,
            };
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
            |StoredProducer {
                 name,
                 used_ms,
                 highest,
                 highest_ms,
                 in_batch,
                 in_batch_key,
                 encrypted,
                 chunks,
                 incarnation,
             }| {
                let progress = Progress {
                    highest,
                    highest_ms,
                    in_batch,
                    in_batch_key,
                    encrypted,
                    chunks,
                    incarnation: NonZeroU64::new(incarnation),
                };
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
            let chunk = Some(ChunkRef { uuid_hash: 0, chunk_id, total: 3 });
            progress.accept(Sent { sequence: 7, publish_ms, chunk, ..Sent::default() })
        };
        let resent = [send(100, 0), send(100, 1), send(100, 0), send(100, 1)];
        assert_eq!(resent, [true, true, false, false]);
        let started_again = [send(200, 0), send(200, 1), send(200, 2), send(200, 2), send(300, 0)];
        assert_eq!(started_again, [true, true, true, false, false]);
    }

    #[test]
    fn batches_of_different_keys_may_interleave_and_those_of_one_key_may_not() {
        let mut progress = Progress::default();
        let mut send = |first, last, key| {
            let ids = Some(UndeclaredIds::Plain { first, last, key });
            progress.accept(Sent { sequence: first, messages: 2, ids, ..Sent::default() })
        };
        let are_new =
            [send(10, 40, Some(1)), send(20, 30, Some(1)), send(20, 30, None), send(15, 35, Some(2))];
        assert_eq!(are_new, [true, false, false, true]);
        assert_eq!([send(50, 70, None), send(55, 60, Some(2))], [true, false]);
    }

    #[test]
    fn a_batch_of_one_key_that_starts_with_a_stored_id_is_dropped_only_if_it_was_built_earlier() {
        let mut progress = Progress::default();
        let mut send = |first, last, key, publish_ms| {
            let ids = Some(UndeclaredIds::Plain { first, last, key: Some(key) });
            progress.accept(Sent { sequence: first, messages: 2, ids, publish_ms, chunk: None })
        };
        let are_new = [send(1, 6, 1, 100), send(2, 5, 2, 101), send(3, 4, 3, 102), send(2, 5, 2, 101)];
        assert_eq!(are_new, [true, true, true, false]);
        assert_eq!([send(1, 11, 1, 200), send(2, 9, 2, 200)], [true, true]);
    }

    #[test]
    fn an_encrypted_batch_is_dropped_only_if_its_producer_repeats_it() {
        let mut progress = Progress::default();
        let mut send = |sequence, instance, publish_ms| {
            let ids = Some(UndeclaredIds::Encrypted(instance));
            progress.accept(Sent { sequence, messages: 3, ids, publish_ms, chunk: None })
        };
        assert_eq!(
            [send(0, 1, 100), send(3, 1, 101), send(0, 1, 100), send(3, 1, 101)],
            [true, true, false, false]
        );
        assert_eq!([send(3, 1, 102), send(3, 2, 50)], [true, true]);
    }

    #[test]
    fn a_snapshot_has_a_stable_format_and_only_durable_progress() {
        let mut sequences = Sequences::default();
        let producer = sequences.producer(&"p".into());
        producer.stored.accept(Sent { sequence: 5, ..Sent::default() });
        producer.accepted.accept(Sent { sequence: 6, ..Sent::default() });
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
