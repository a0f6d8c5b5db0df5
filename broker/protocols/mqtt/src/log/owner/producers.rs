//! The sequences of each producer that a partition has stored. They are an exact set and not a high-water mark,
//! because a client may repeat its messages in any order, and a refused message leaves a gap.
//!
//! Beyond its limits the table forgets sequences. That can duplicate a message, but never drops one.

use crate::format::Once;
use crate::log::wire::{IndexedEntry, RESPONSE_BYTES};
use bytes::Bytes;
use geminga_broker_gateway::table::RowChange;
use prost::Message as _;
use std::collections::{HashMap, HashSet, VecDeque};

pub(super) const KEY: u8 = b'p';
/// The most unsettled sequences of one producer.
pub(in crate::log) const SEQUENCES_MAX: usize = 4096;
/// This and the next limit are for each partition of the topic.
const PRODUCERS_MAX: usize = 50_000;
/// The most unsettled sequences of all producers.
const TOTAL_MAX: usize = 1 << 20;
const EXPIRY_MS: u64 = 30 * 24 * 3600 * 1000;

#[derive(prost::Message)]
struct Row {
    #[prost(uint64, tag = "1")]
    used_ms: u64,
    #[prost(uint64, tag = "2")]
    settled: u64,
    /// The stored sequences, less `settled`.
    #[prost(uint64, repeated, tag = "3")]
    offsets: Vec<u64>,
}

#[derive(Default)]
struct Producer {
    used_ms: u64,
    settled: u64,
    /// Ascending, and none below `settled`.
    stored: VecDeque<u64>,
}

impl Producer {
    fn decode(row: &[u8]) -> Option<Self> {
        let Row { used_ms, settled, offsets } = Row::decode(row).ok()?;
        let stored = offsets.iter().map(|offset| settled.checked_add(*offset)).collect::<Option<_>>()?;
        Some(Self { used_ms, settled, stored })
    }

    fn encode(&self) -> Bytes {
        let offsets = self.stored.iter().map(|sequence| sequence - self.settled).collect();
        Row { used_ms: self.used_ms, settled: self.settled, offsets }.encode_to_vec().into()
    }
}

#[derive(Default)]
pub(super) struct Producers {
    by_id: HashMap<u64, Producer>,
    changed: HashSet<u64>,
}

impl Producers {
    pub(super) fn restore(&mut self, id: &[u8], row: &[u8]) -> Option<()> {
        self.by_id.insert(u64::from_be_bytes(id.try_into().ok()?), Producer::decode(row)?);
        Some(())
    }

    /// The rows of the producers with the next higher ids.
    pub(super) fn export(&self, after: Option<u64>) -> Vec<IndexedEntry> {
        let mut ids: Vec<_> = self.by_id.keys().copied().filter(|id| Some(*id) > after).collect();
        ids.sort_unstable();
        let mut bytes = 0;
        let rows = ids.into_iter().map(|id| IndexedEntry { index: id, entry: self.by_id[&id].encode() });
        rows.take_while(|row| {
            let has_room = bytes < RESPONSE_BYTES;
            bytes += row.entry.len();
            has_room
        })
        .collect()
    }

    /// Adds the sequences that another partition has stored.
    pub(super) fn import(&mut self, row: &IndexedEntry) -> Option<()> {
        let Producer { used_ms, settled, stored } = Producer::decode(&row.entry)?;
        for sequence in stored {
            self.insert(Once { producer: row.index, sequence, settled }, used_ms);
        }
        Some(())
    }

    pub(super) fn contains(&self, once: Once) -> bool {
        let has =
            |it: &Producer| once.sequence < it.settled || it.stored.binary_search(&once.sequence).is_ok();
        self.by_id.get(&once.producer).is_some_and(has)
    }

    pub(super) fn insert(&mut self, once: Once, time_ms: u64) {
        let Producer { used_ms, settled, stored } = self.by_id.entry(once.producer).or_default();
        *used_ms = time_ms.max(*used_ms);
        *settled = once.settled.max(*settled);
        if let Err(at) = stored.binary_search(&once.sequence) {
            stored.insert(at, once.sequence);
        }
        while stored.front().is_some_and(|first| *first < *settled) || stored.len() > SEQUENCES_MAX {
            stored.pop_front();
        }
        self.changed.insert(once.producer);
    }

    /// Whether [`Self::expire`] must run before its time.
    pub(super) fn is_full(&self, shares: usize) -> bool {
        self.by_id.len() > (PRODUCERS_MAX + PRODUCERS_MAX / 4) * shares
    }

    /// Forgets the producers that have expired, and the least recently used ones beyond the limits.
    pub(super) fn expire(&mut self, now_ms: u64, shares: usize) {
        self.by_id.values_mut().for_each(|producer| producer.stored.shrink_to(4));
        let mut all: Vec<_> = self.by_id.iter().map(|(id, it)| (it.used_ms, *id, it.stored.len())).collect();
        all.sort_unstable();
        let mut total = 0;
        for (rank, (used_ms, id, sequences)) in all.into_iter().rev().enumerate() {
            total += sequences;
            let is_surplus = rank >= PRODUCERS_MAX * shares || total > TOTAL_MAX * shares;
            if is_surplus || now_ms.saturating_sub(used_ms) >= EXPIRY_MS {
                self.by_id.remove(&id);
                self.changed.insert(id);
            }
        }
    }

    pub(super) fn take_changes(&mut self) -> impl Iterator<Item = RowChange> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(move |id| {
            ([&[KEY][..], &id.to_be_bytes()].concat().into(), self.by_id.get(&id).map(Producer::encode))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn once(sequence: u64, settled: u64) -> Once {
        Once { producer: 7, sequence, settled }
    }

    #[test]
    fn a_gap_is_no_duplicate_until_it_is_settled() {
        let mut producers = Producers::default();
        let known =
            |producers: &Producers| (0..7).filter(|n| producers.contains(once(*n, 0))).collect::<Vec<_>>();
        producers.insert(once(4, 0), 0);
        producers.insert(once(1, 0), 0);
        assert_eq!(known(&producers), [1, 4]);
        producers.insert(once(6, 3), 0);
        assert_eq!(known(&producers), [0, 1, 2, 4, 6]);
    }

    #[test]
    fn the_least_recently_used_producers_are_forgotten() {
        let mut producers = Producers::default();
        (0..PRODUCERS_MAX as u64 + 7)
            .for_each(|producer| producers.insert(Once { producer, ..once(0, 0) }, producer));
        producers.expire(0, 1);
        assert_eq!(producers.take_changes().filter(|(_, row)| row.is_none()).count(), 7);
        assert!(producers.contains(once(0, 0)));
        producers.expire(7 + EXPIRY_MS, 1);
        assert!(!producers.contains(once(0, 0)));
    }
}
