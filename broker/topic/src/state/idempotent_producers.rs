//! The last batches of each idempotent producer, which tell a new batch from a repeated one. No I/O.

use crate::batch_types::{BatchRefusal, ProducerProgress};
use geminga_broker_rules::format::BatchSequence;
use std::collections::HashMap;

/// Clients have at most this many batches in flight per partition.
const BATCHES_MAX: usize = 5;
/// The most producers in a snapshot, so that it fits into one attachment.
const PRODUCERS_MAX: usize = 4000;
/// A producer is forgotten when it has stored nothing for this long.
const EXPIRY_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Batch {
    #[prost(uint32, tag = "1")]
    sequence: u32,
    #[prost(uint32, tag = "2")]
    messages: u32,
    #[prost(uint64, tag = "3")]
    index: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Producer {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint32, tag = "2")]
    epoch: u32,
    #[prost(uint64, tag = "3")]
    used_ms: u64,
    /// Oldest first.
    #[prost(message, repeated, tag = "4")]
    batches: Vec<Batch>,
}

impl Producer {
    fn next_sequence(&self) -> u32 {
        self.batches.last().map_or(0, |last| last.sequence.wrapping_add(last.messages) & i32::MAX as u32)
    }

    fn push(&mut self, sequence: BatchSequence, messages: u32, index: u64) {
        if self.epoch != u32::from(sequence.epoch) {
            self.batches.clear();
        }
        self.id = sequence.producer;
        self.epoch = sequence.epoch.into();
        if self.batches.len() >= BATCHES_MAX {
            self.batches.remove(0);
        }
        self.batches.push(Batch { sequence: sequence.first, messages, index });
    }
}

#[derive(Default)]
pub(crate) struct Producers {
    /// The state after all durable batches.
    stored: HashMap<u64, Producer>,
    /// The state after the pending batches too. It overrides `stored`.
    accepted: HashMap<u64, Producer>,
    /// Until a producer is forgotten, [`Self::check`] expects sequence number 0 from an unknown one.
    pub(crate) has_forgotten: bool,
}

impl Producers {
    pub(crate) fn restore(stored: Vec<Producer>, has_forgotten: bool) -> Self {
        Self {
            stored: stored.into_iter().map(|it| (it.id, it)).collect(),
            accepted: HashMap::new(),
            has_forgotten,
        }
    }

    pub(crate) fn knows(&self, producer: u64) -> bool {
        self.accepted.contains_key(&producer) || self.stored.contains_key(&producer)
    }

    /// Returns the index of the original if the batch is a duplicate, and `None` if it is to be stored.
    pub(crate) fn check(&self, batch: BatchSequence, messages: u32) -> Result<Option<u64>, BatchRefusal> {
        let expected = match self.accepted.get(&batch.producer).or_else(|| self.stored.get(&batch.producer)) {
            None if self.has_forgotten => batch.first,
            Some(known) if known.epoch > u32::from(batch.epoch) => return Err(BatchRefusal::StaleEpoch),
            Some(known) if known.epoch == u32::from(batch.epoch) => {
                match known.batches.iter().find(|it| (it.sequence, it.messages) == (batch.first, messages)) {
                    Some(original) => return Ok(Some(original.index)),
                    None => known.next_sequence(),
                }
            }
            _ => 0,
        };
        if batch.first == expected { Ok(None) } else { Err(BatchRefusal::OutOfOrder(expected)) }
    }

    /// Records a batch that is going to be appended.
    pub(crate) fn accept(&mut self, batch: BatchSequence, messages: u32, index: u64) {
        let stored = || self.stored.get(&batch.producer).cloned().unwrap_or_default();
        self.accepted.entry(batch.producer).or_insert_with(stored).push(batch, messages, index);
    }

    /// Records a durable batch.
    pub(crate) fn store(&mut self, batch: BatchSequence, messages: u32, index: u64, now_ms: u64) {
        let producer = self.stored.entry(batch.producer).or_default();
        producer.push(batch, messages, index);
        producer.used_ms = now_ms;
    }

    /// Forgets all batches that are not durable.
    pub(crate) fn roll_back(&mut self) {
        self.accepted.clear();
    }

    /// Forgets the producers that have expired or exceed the limit, and returns the durable state of the others.
    pub(crate) fn snapshot(&mut self, now_ms: u64) -> Vec<Producer> {
        self.accepted.retain(|id, it| self.stored.get(id).is_none_or(|stored| stored.batches != it.batches));
        let mut all: Vec<_> = self.stored.values().cloned().collect();
        all.sort_unstable_by_key(|it| (std::cmp::Reverse(it.used_ms), it.id));
        let kept = all.partition_point(|it| now_ms.saturating_sub(it.used_ms) < EXPIRY_MS).min(PRODUCERS_MAX);
        for producer in all.drain(kept..) {
            self.stored.remove(&producer.id);
            self.has_forgotten = true;
        }
        all
    }

    pub(crate) fn describe(&self) -> impl Iterator<Item = ProducerProgress> {
        self.stored.values().map(|it| ProducerProgress {
            next: BatchSequence { producer: it.id, epoch: it.epoch as u16, first: it.next_sequence() },
            used_ms: it.used_ms,
            transaction_from: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch_types::BatchRefusal::{OutOfOrder, StaleEpoch};
    use prost::Message as _;

    fn batch(epoch: u16, first: u32) -> BatchSequence {
        BatchSequence { producer: 7, epoch, first }
    }

    #[test]
    fn a_batch_must_follow_or_repeat_the_last_five() {
        let mut producers = Producers::default();
        assert_eq!(producers.check(batch(1, 2), 2), Err(OutOfOrder(0)));
        (0..6).for_each(|n| producers.store(batch(1, 2 * n), 2, 100 + u64::from(n), 0));
        assert_eq!(producers.check(batch(1, 2), 2), Ok(Some(101)));
        assert_eq!(producers.check(batch(1, 0), 2), Err(OutOfOrder(12)));
        assert_eq!(producers.check(batch(0, 12), 2), Err(StaleEpoch));
        assert_eq!(producers.check(batch(2, 12), 2), Err(OutOfOrder(0)));
        producers.accept(batch(1, 12), 2, 200);
        producers.snapshot(0);
        assert_eq!(producers.check(batch(1, 12), 2), Ok(Some(200)));
        producers.roll_back();
        assert_eq!(producers.check(batch(1, 12), 2), Ok(None));
        producers.store(batch(1, i32::MAX as u32), 2, 300, 0);
        assert_eq!(producers.check(batch(1, 1), 1), Ok(None));
    }

    #[test]
    fn a_snapshot_fits_an_attachment_and_forgotten_producers_may_continue() {
        let mut producers = Producers::default();
        for n in 0..25_000 {
            let batch = BatchSequence { producer: u64::MAX - n / 5, epoch: u16::MAX, first: u32::MAX };
            producers.store(batch, u32::MAX, u64::MAX, 1 << 50);
        }
        let bytes: usize = producers.snapshot(0).iter().map(|it| it.encoded_len() + 3).sum();
        assert!(bytes < geminga_broker_storage::cursor::record::ATTACHMENT_MAX - 100, "{bytes}");
        assert_eq!(producers.snapshot((1 << 50) + EXPIRY_MS), []);
        assert_eq!(producers.check(batch(0, 99), 1), Ok(None));
    }
}
