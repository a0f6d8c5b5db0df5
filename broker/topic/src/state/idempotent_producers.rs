//! The last batches of each idempotent producer, which tell a new batch from a repeated one. No I/O.
//!
//! The snapshot of the batch index has the most recent producers. From cluster level 9 on, the others are stored in
//! pages, which are attachments of their own and are written only when they change. A page is the Protocol Buffers
//! message [`Page`].

use crate::batch_types::{BatchRefusal, PRODUCERS_MAX, ProducerProgress};
use bytes::Bytes;
use geminga_broker_rules::format::BatchSequence;
use geminga_broker_storage::cursor::AttachmentKey;
use geminga_broker_storage::cursor::record::ATTACHMENT_MAX;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Clients have at most this many batches in flight per partition.
const BATCHES_MAX: usize = 5;
/// The most producers in the snapshot, if there can be pages.
const UNPAGED_MAX: usize = 4000;
/// The most bytes of the producers in the snapshot, if there cannot.
const UNPAGED_BYTES_MAX: usize = ATTACHMENT_MAX - 1024;
const PAGE_PRODUCERS_MAX: usize = 256;
const PAGE_VERSION: u32 = 1;
/// A producer is forgotten when it has stored nothing for this long.
const EXPIRY_MS: u64 = 24 * 3600 * 1000;
/// The shortest time between two scans for expired producers.
const EXPIRY_PAUSE_MS: u64 = 1000;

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

#[derive(Clone, PartialEq, prost::Message)]
struct Page {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, repeated, tag = "2")]
    producers: Vec<Producer>,
}

/// What makes the producers durable.
pub(crate) struct Changes {
    /// These must be written before the snapshot. An empty value deletes a page.
    pub(crate) pages: Vec<(AttachmentKey, Bytes)>,
    pub(crate) unpaged: Vec<Producer>,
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
    /// The page of each stored producer that has one. It stays there until it expires.
    page_of: HashMap<u64, u64>,
    /// The producers of each page, including those that have expired since it was written.
    pages: BTreeMap<u64, Vec<u64>>,
    changed_pages: BTreeSet<u64>,
    /// No producer expires before this time.
    next_expiry_ms: u64,
    /// Until a producer is forgotten, [`Self::check`] expects sequence number 0 from an unknown one.
    pub(crate) has_forgotten: bool,
}

impl Producers {
    pub(crate) fn restore(stored: Vec<Producer>, has_forgotten: bool) -> Self {
        Self { stored: stored.into_iter().map(|it| (it.id, it)).collect(), has_forgotten, ..Self::default() }
    }

    /// Adds a stored page, which is at least as new as the snapshot. `None` if it cannot be decoded.
    pub(crate) fn restore_page(&mut self, number: u64, stored: &[u8]) -> Option<()> {
        let page = Page::decode(stored).ok().filter(|page| page.version == PAGE_VERSION)?;
        self.pages.insert(number, page.producers.iter().map(|it| it.id).collect());
        for producer in page.producers {
            self.changed_pages.extend(self.page_of.insert(producer.id, number));
            self.stored.insert(producer.id, producer);
        }
        Some(())
    }

    /// Whether a batch of this producer can be remembered.
    pub(crate) fn admits(&mut self, producer: u64, now_ms: u64) -> bool {
        if self.stored.len() < PRODUCERS_MAX || self.knows(producer) {
            return true;
        }
        self.expire(now_ms);
        self.stored.len() < PRODUCERS_MAX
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
        self.changed_pages.extend(self.page_of.get(&batch.producer));
    }

    /// Like [`Self::store`], for a recovery. After a crash, a page can already have batches that follow the snapshot.
    pub(crate) fn replay(&mut self, batch: BatchSequence, messages: u32, index: u64, time_ms: u64) {
        let paged = self.page_of.get(&batch.producer).and_then(|_| self.stored.get(&batch.producer));
        if paged.and_then(|it| it.batches.last()).is_none_or(|last| last.index < index) {
            self.store(batch, messages, index, time_ms);
        }
    }

    /// Forgets all batches that are not durable.
    pub(crate) fn roll_back(&mut self) {
        self.accepted.clear();
    }

    fn expire(&mut self, now_ms: u64) {
        if now_ms < self.next_expiry_ms {
            return;
        }
        for (id, _) in self.stored.extract_if(|_, it| now_ms.saturating_sub(it.used_ms) >= EXPIRY_MS) {
            self.changed_pages.extend(self.page_of.remove(&id));
            self.has_forgotten = true;
        }
        let oldest_ms = self.stored.values().map(|it| it.used_ms).min().unwrap_or(now_ms);
        self.next_expiry_ms = (oldest_ms + EXPIRY_MS).max(now_ms + EXPIRY_PAUSE_MS);
    }

    /// Forgets the producers that have expired, and returns the durable state of the others. Without pages, it also
    /// forgets the oldest ones that the snapshot cannot hold.
    pub(crate) fn snapshot(&mut self, now_ms: u64, has_pages: bool) -> Changes {
        self.accepted.retain(|id, it| self.stored.get(id).is_none_or(|stored| stored.batches != it.batches));
        self.expire(now_ms);
        let is_unpaged = |it: &&Producer| !self.page_of.contains_key(&it.id);
        let mut unpaged: Vec<_> = self.stored.values().filter(is_unpaged).cloned().collect();
        unpaged.sort_unstable_by_key(|it| (std::cmp::Reverse(it.used_ms), it.id));
        if has_pages {
            unpaged.drain(UNPAGED_MAX.min(unpaged.len())..).rev().for_each(|it| self.add_to_page(it.id));
        } else {
            let mut bytes = 0;
            let fitting = unpaged.iter().take_while(|it| {
                bytes += prost::encoding::message::encoded_len(4, *it);
                bytes <= UNPAGED_BYTES_MAX
            });
            let count = fitting.count();
            for producer in unpaged.drain(count..) {
                self.stored.remove(&producer.id);
                self.has_forgotten = true;
            }
        }
        let changed = std::mem::take(&mut self.changed_pages).into_iter();
        let pages = changed.map(|page| (AttachmentKey::Producers(page), self.encode_page(page))).collect();
        Changes { pages, unpaged }
    }

    fn add_to_page(&mut self, producer: u64) {
        let last = self.pages.last_key_value();
        let page = last.map_or(0, |(page, ids)| page + u64::from(ids.len() >= PAGE_PRODUCERS_MAX));
        let ids = self.pages.entry(page).or_default();
        // It may have expired and returned since the page was written.
        if !ids.contains(&producer) {
            ids.push(producer);
        }
        self.page_of.insert(producer, page);
        self.changed_pages.insert(page);
    }

    fn encode_page(&mut self, page: u64) -> Bytes {
        let ids = self.pages.entry(page).or_default();
        ids.retain(|id| self.page_of.get(id) == Some(&page));
        let producers: Vec<_> = ids.iter().filter_map(|id| self.stored.get(id)).cloned().collect();
        if producers.is_empty() {
            self.pages.remove(&page);
            return Bytes::new();
        }
        Page { version: PAGE_VERSION, producers }.encode_to_vec().into()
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
        producers.snapshot(0, true);
        assert_eq!(producers.check(batch(1, 12), 2), Ok(Some(200)));
        producers.roll_back();
        assert_eq!(producers.check(batch(1, 12), 2), Ok(None));
        producers.store(batch(1, i32::MAX as u32), 2, 300, 0);
        assert_eq!(producers.check(batch(1, 1), 1), Ok(None));
    }

    fn first_of(producer: u64) -> BatchSequence {
        BatchSequence { producer, epoch: 0, first: 0 }
    }

    /// Producer `n` has stored one batch, at index and time `n`.
    fn with_producers(count: usize) -> Producers {
        let mut producers = Producers::default();
        (0..count as u64).for_each(|n| producers.store(first_of(n), 1, n, n));
        producers
    }

    #[test]
    fn without_pages_a_snapshot_fits_an_attachment_and_forgotten_producers_may_continue() {
        let mut producers = Producers::default();
        for n in 0..50_000 {
            let batch = BatchSequence { producer: u64::MAX - n / 5, epoch: u16::MAX, first: u32::MAX };
            producers.store(batch, u32::MAX, u64::MAX, 1 << 50);
        }
        let Changes { pages, unpaged } = producers.snapshot(0, false);
        let bytes: usize = unpaged.iter().map(|it| it.encoded_len() + 3).sum();
        assert!(pages.is_empty() && bytes < ATTACHMENT_MAX - 100, "{bytes}");
        assert_eq!(producers.snapshot((1 << 50) + EXPIRY_MS, false).unpaged, []);
        assert_eq!(producers.check(batch(0, 99), 1), Ok(None));
    }

    #[test]
    fn a_page_matches_its_golden_bytes_and_is_written_only_when_it_changes() {
        let mut producers = with_producers(UNPAGED_MAX + 1);
        let key = AttachmentKey::Producers(0);
        let golden = Bytes::from_static(&[8, 1, 18, 4, 34, 2, 16, 1]);
        assert_eq!(producers.snapshot(0, true).pages, [(key, golden)]);
        assert_eq!(producers.snapshot(0, true).pages, []);
        assert_eq!(producers.snapshot(EXPIRY_MS, true).pages, [(key, Bytes::new())]);
    }

    #[test]
    fn a_page_that_is_newer_than_the_snapshot_keeps_the_last_five_batches() {
        let mut producers = with_producers(UNPAGED_MAX + 1);
        let unpaged = producers.snapshot(0, true).unpaged;
        let later = (1..5).map(|first| (BatchSequence { first, ..first_of(0) }, 10_000 + u64::from(first)));
        later.clone().for_each(|(batch, index)| producers.store(batch, 1, index, index));
        let mut restored = Producers::restore(unpaged, false);
        restored.restore_page(0, &producers.snapshot(0, true).pages[0].1).unwrap();
        later.for_each(|(batch, index)| restored.replay(batch, 1, index, index));
        assert_eq!(restored.check(first_of(0), 1), Ok(Some(0)));
    }

    #[test]
    fn new_producers_are_refused_at_the_limit_until_one_expires() {
        let mut producers = with_producers(PRODUCERS_MAX);
        assert!(producers.admits(0, 0) && !producers.admits(u64::MAX, EXPIRY_MS - 1));
        assert!(producers.admits(u64::MAX, EXPIRY_MS + EXPIRY_PAUSE_MS));
    }
}
