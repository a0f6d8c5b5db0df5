//! Chooses the messages that compaction keeps, in bounded memory. No I/O.
//!
//! Messages are identified by their topic-wide index, and keys by a 128-bit hash with a random seed. One pass
//! over the entries finds the latest message of each key in a range of hashes. The range is halved whenever it
//! has too many keys, and further passes cover the rest.

use crate::format::EntryInfo;
use geminga_broker_dispatch::ChunkRef;
use roaring::RoaringTreemap;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::{Range, RangeInclusive};

/// The most unfinished chunked messages that are tracked. The chunks of further ones are simply kept.
const UNFINISHED_MAX: usize = 100_000;
/// Marks the index of a tombstone that need not be kept.
const DELETED: u64 = 1 << 63;

type KeyHash = (u64, u64);

/// The latest message of each key.
pub struct Selection {
    seeds: [RandomState; 2],
    /// The most keys, and earlier chunks of their messages, that one pass holds.
    capacity: usize,
    /// The hashes that the current pass covers.
    range: RangeInclusive<u64>,
    /// The index of each key's latest message.
    latest: HashMap<KeyHash, u64>,
    /// The earlier chunks of those latest messages that are chunked.
    earlier_chunks: HashMap<KeyHash, Vec<u64>>,
    /// The chunks so far of messages whose last chunk has not been seen, by uuid hash and publish time.
    unfinished: HashMap<(u64, u64), Vec<u64>>,
    /// The current pass has seen an entry whose keys are unknown.
    has_opaque: bool,
    kept: RoaringTreemap,
}

impl Selection {
    /// An empty selection with room for `capacity` keys.
    pub fn new(capacity: usize) -> Self {
        Self {
            seeds: [RandomState::new(), RandomState::new()],
            capacity,
            range: 0..=u64::MAX,
            latest: HashMap::new(),
            earlier_chunks: HashMap::new(),
            unfinished: HashMap::new(),
            has_opaque: false,
            kept: RoaringTreemap::new(),
        }
    }

    /// Keeps an entry that cannot be unpacked. It may hold a value of any key, so later tombstones stay too.
    pub fn add_opaque(&mut self, indexes: Range<u64>) {
        self.has_opaque = true;
        self.kept.insert_range(indexes);
    }

    /// Adds the next message that has a key. `entry` describes the entry that holds it.
    pub fn add(&mut self, index: u64, key: impl AsRef<[u8]>, is_tombstone: bool, entry: &EntryInfo) {
        let key = key.as_ref();
        let mut earlier = Vec::new();
        if let Some(ChunkRef { uuid_hash, chunk_id, total }) = entry.chunk {
            let message = (uuid_hash, entry.publish_ms);
            if chunk_id < total - 1 {
                return self.add_unfinished(message, index);
            }
            earlier = self.unfinished.remove(&message).unwrap_or_default();
        }
        let high = self.seeds[0].hash_one(key);
        if !self.range.contains(&high) {
            return;
        }
        let hash = (high, self.seeds[1].hash_one(key));
        self.latest.insert(hash, if is_tombstone && !self.has_opaque { index | DELETED } else { index });
        if !earlier.is_empty() {
            self.earlier_chunks.insert(hash, earlier);
        } else if !self.earlier_chunks.is_empty() {
            self.earlier_chunks.remove(&hash);
        }
        // An element of `earlier_chunks` takes about four times the memory of a key.
        if self.latest.len() + 4 * self.earlier_chunks.len() > self.capacity {
            self.halve_range();
        }
    }

    fn add_unfinished(&mut self, message: (u64, u64), index: u64) {
        if self.unfinished.len() < UNFINISHED_MAX || self.unfinished.contains_key(&message) {
            self.unfinished.entry(message).or_default().push(index);
        } else {
            self.kept.insert(index);
        }
    }

    fn halve_range(&mut self) {
        let start = *self.range.start();
        let end = self.range.start().midpoint(*self.range.end());
        self.range = start..=end;
        // Removing keys in place would leave markers that make the table grow.
        let remaining: Vec<_> = self.latest.drain().filter(|((high, _), _)| *high <= end).collect();
        self.latest.extend(remaining);
        self.earlier_chunks.retain(|(high, _), _| *high <= end);
    }

    /// Ends a pass. Returns whether another pass over the same entries is needed.
    pub fn end_pass(&mut self) -> bool {
        self.kept.extend(self.latest.drain().map(|(_, index)| index).filter(|index| index & DELETED == 0));
        self.kept.extend(self.earlier_chunks.drain().flat_map(|(_, indexes)| indexes));
        // The last chunk of such a message may lie beyond the horizon.
        self.kept.extend(self.unfinished.drain().flat_map(|(_, indexes)| indexes));
        self.has_opaque = false;
        let Some(start) = self.range.end().checked_add(1) else { return false };
        self.range = start..=start.saturating_add(self.range.end() - self.range.start());
        true
    }

    /// The indexes of the messages to keep, after the last pass.
    pub fn into_kept(self) -> RoaringTreemap {
        self.kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn several_small_passes_keep_the_latest_value_of_each_key() {
        let mut rng = Rng::seeded(1);
        let messages: Vec<_> = (0..3000).map(|_| (rng.below(1000).to_string(), rng.below(5) == 0)).collect();
        let latest: HashMap<_, _> =
            messages.iter().zip(0..).map(|((key, deletes), index)| (key, (index, deletes))).collect();
        let expected: RoaringTreemap =
            latest.values().filter(|(_, deletes)| !**deletes).map(|(index, _)| *index).collect();
        let mut selection = Selection::new(100);
        let mut passes = 0;
        loop {
            for ((key, is_tombstone), index) in messages.iter().zip(0..) {
                selection.add(index, key, *is_tombstone, &EntryInfo::default());
                assert!(selection.latest.len() <= 100);
            }
            passes += 1;
            if !selection.end_pass() {
                break;
            }
        }
        assert!(passes >= 10, "{passes}");
        assert_eq!(selection.into_kept(), expected);
    }

    #[test]
    fn chunks_stay_together_and_tombstones_stay_after_an_opaque_entry() {
        let chunk = |uuid_hash, chunk_id| EntryInfo {
            chunk: Some(ChunkRef { uuid_hash, chunk_id, total: 2 }),
            ..EntryInfo::default()
        };
        let mut selection = Selection::new(100);
        for (index, entry) in (0..).zip([chunk(1, 0), chunk(2, 0), chunk(1, 1), chunk(2, 1), chunk(3, 0)]) {
            selection.add(index, "large", false, &entry);
        }
        selection.add(5, "a", true, &EntryInfo::default());
        selection.add_opaque(6..8);
        selection.add(8, "b", true, &EntryInfo::default());
        assert!(!selection.end_pass());
        assert_eq!(selection.into_kept().iter().collect::<Vec<_>>(), [1, 3, 4, 6, 7, 8]);
    }
}
