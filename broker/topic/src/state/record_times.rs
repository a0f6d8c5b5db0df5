//! The range of record times in each block of a topic. Producers choose these times, so they may be in any order. No I/O.
//!
//! Old blocks are merged, so that the index does not grow with the topic. Each block knows how far its times are
//! out of order, which lets a search bisect it. Blocks stay apart if a search would then still read too much.
//!
//! A ledger's attachment is a version byte and the blocks that start in the ledger, as words of 8 bytes, big endian:
//!
//! | Version | Words of a block |
//! |---|---|
//! | 1 | first entry id, highest time in milliseconds |
//! | 2, from cluster level 7 | the same, lowest time, disorder, twice the weight plus 1 if it is merged |

use bytes::Bytes;
use geminga_broker_storage::cursor::AttachmentKey;
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

/// A block has at least this size, and at least a sixteenth of the size of its ledger so far.
const BLOCK_BYTES_MIN: u64 = 1 << 20;
/// Starting to read a block takes about as long as reading this many bytes.
const START_WEIGHT: u64 = 2 << 20;
/// The most that a search should have to read of a merged block.
const SCAN_WEIGHT_MAX: u64 = 128 << 20;
/// This many of the newest blocks are never merged. A merge leaves up to twice as many older ones.
const BLOCKS: usize = 64;

/// Consecutive entries. The time of an entry is that of its latest record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block {
    pub(crate) highest: u64,
    lowest: u64,
    /// No entry's time exceeds that of a later entry by more than this.
    pub(crate) disorder: u64,
    /// The cost of reading all entries, in bytes.
    weight: u64,
    /// It may span several ledgers.
    pub(crate) is_merged: bool,
}

impl Block {
    fn ordered(times: RangeInclusive<u64>, bytes: u64) -> Self {
        let (lowest, highest) = times.into_inner();
        Self { highest, lowest, disorder: 0, weight: START_WEIGHT.saturating_add(bytes), is_merged: false }
    }

    fn unordered(highest: u64, bytes: u64) -> Self {
        Self { disorder: highest, ..Self::ordered(0..=highest, bytes) }
    }

    fn followed_by(self, next: Self) -> Self {
        Self {
            highest: self.highest.max(next.highest),
            lowest: self.lowest.min(next.lowest),
            disorder: self.disorder.max(next.disorder).max(self.highest.saturating_sub(next.lowest)),
            weight: self.weight.saturating_add(next.weight),
            is_merged: self.is_merged,
        }
    }

    /// Whether a search reads little after bisecting, assuming that times are spread evenly.
    fn is_searchable(self) -> bool {
        let span = u128::from(self.highest.saturating_sub(self.lowest));
        u128::from(self.weight) * u128::from(self.disorder) <= u128::from(SCAN_WEIGHT_MAX) * span
    }
}

#[derive(Default)]
pub(crate) struct RecordTimes {
    /// By first position. A block ends where the next one starts, and the last one with its ledger.
    blocks: BTreeMap<Position, Block>,
    changed: BTreeSet<LedgerId>,
    /// The number of blocks after the latest merge.
    merged_to: usize,
}

fn start_of(ledger: LedgerId) -> Position {
    Position::new(ledger, EntryId(0))
}

fn decode(stored: &[u8]) -> Option<Vec<(EntryId, Block)>> {
    let (version, rest) = stored.split_first()?;
    let (words, []) = rest.as_chunks() else { return None };
    let words: Vec<_> = words.iter().copied().map(u64::from_be_bytes).collect();
    // Version 1 has no sizes, but only a small ledger has a single block.
    let bytes = if words.len() == 2 { 0 } else { SCAN_WEIGHT_MAX };
    let block = |words: &[u64]| match (version, words) {
        (1, &[entry, highest]) => Some((EntryId(entry), Block::unordered(highest, bytes))),
        (2, &[entry, highest, lowest, disorder, last]) => Some((
            EntryId(entry),
            Block { highest, lowest, disorder, weight: last >> 1, is_merged: last & 1 == 1 },
        )),
        _ => None,
    };
    words.chunks(if *version == 1 { 2 } else { 5 }).map(block).collect()
}

impl RecordTimes {
    /// Adds a stored ledger. If it is corrupt, every search reads its blocks.
    pub(crate) fn restore(&mut self, ledger: LedgerId, stored: &[u8]) {
        let unknown = Block { is_merged: true, ..Block::unordered(u64::MAX, SCAN_WEIGHT_MAX) };
        let blocks = decode(stored).unwrap_or_else(|| vec![(EntryId(0), unknown)]);
        self.blocks.extend(blocks.into_iter().map(|(entry, block)| (Position::new(ledger, entry), block)));
    }

    /// Adds a ledger of a rebuilt topic. If nothing is stored, its times are its entries' timestamps.
    pub(crate) fn import(
        &mut self,
        ledger: LedgerId,
        stored: &[u8],
        stamps: RangeInclusive<u64>,
        bytes: u64,
    ) {
        self.changed.insert(ledger);
        if stored.is_empty() {
            self.blocks.insert(start_of(ledger), Block { is_merged: true, ..Block::ordered(stamps, bytes) });
        } else {
            self.restore(ledger, stored);
        }
    }

    /// Records the bounds of the ascending times of the entries from `at` up to the next call. It may be repeated.
    /// `bytes_since` returns the size of the entries between a position and `at`.
    pub(crate) fn add(
        &mut self,
        at: Position,
        times: RangeInclusive<u64>,
        bytes_since: impl Fn(Position) -> u64,
    ) {
        self.changed.insert(at.ledger);
        let new = Block::ordered(times, 0);
        if let Some((start, block)) = self.blocks.range_mut(start_of(at.ledger)..=at).next_back() {
            let bytes = bytes_since(*start);
            block.weight = block.weight.max(START_WEIGHT + bytes);
            if bytes < BLOCK_BYTES_MIN || bytes < bytes_since(start_of(at.ledger)) / 16 {
                *block = block.followed_by(Block { weight: 0, ..new });
                return;
            }
        }
        self.blocks.insert(at, new);
    }

    /// The start of the block that holds a position, or else the position.
    fn block_start(&self, at: Position) -> Position {
        let before = self.blocks.range(..=at).next_back();
        before
            .filter(|(start, block)| block.is_merged || start.ledger == at.ledger)
            .map_or(at, |(start, _)| *start)
    }

    /// The first block that may have a time of at least `time_ms` at or after `from`, and its positions from there.
    pub(crate) fn find(&self, from: Position, time_ms: u64) -> Option<(Range<Position>, Block)> {
        let mut blocks =
            self.blocks.range(self.block_start(from)..).skip_while(|(_, it)| it.highest < time_ms);
        let (start, block) = blocks.next()?;
        Some((from.max(*start)..blocks.next().map_or(start_of(start.ledger.next()), |(end, _)| *end), *block))
    }

    pub(crate) fn highest(&self, from: Position) -> Option<u64> {
        self.blocks.range(from..).map(|(_, block)| block.highest).max()
    }

    /// Merges old blocks into ones of about equal weight.
    fn merge(&mut self) {
        let old: Vec<_> = self.blocks.iter().rev().skip(BLOCKS).map(|(at, block)| (*at, *block)).collect();
        let limit = old.iter().map(|(_, block)| block.weight / BLOCKS as u64).fold(0, u64::saturating_add);
        let mut old = old.into_iter().rev();
        let Some((mut start, mut block)) = old.next() else { return };
        for (at, next) in old {
            let merged = Block { is_merged: true, ..block.followed_by(next) };
            if merged.weight <= limit && merged.is_searchable() {
                block = merged;
                self.blocks.remove(&at);
                self.blocks.insert(start, block);
                self.changed.extend([start.ledger, at.ledger]);
            } else {
                start = at;
                block = next;
            }
        }
    }

    /// The attachment of a ledger.
    pub(crate) fn encode(&self, ledger: LedgerId) -> Bytes {
        let mut stored = vec![2];
        for (at, it) in self.blocks.range(start_of(ledger)..start_of(ledger.next())) {
            let words =
                [at.entry.0, it.highest, it.lowest, it.disorder, it.weight << 1 | u64::from(it.is_merged)];
            stored.extend(words.iter().flat_map(|word| word.to_be_bytes()));
        }
        if stored.len() > 1 { stored.into() } else { Bytes::new() }
    }

    /// Forgets the ledgers before `first`, and returns the attachments that have changed. A crash may keep any
    /// prefix of them: a merged block comes before the removal of its parts.
    pub(crate) fn take_changes(&mut self, first: LedgerId) -> Vec<(AttachmentKey, Bytes)> {
        let kept = self.blocks.split_off(&self.block_start(start_of(first)));
        self.changed.extend(std::mem::replace(&mut self.blocks, kept).into_keys().map(|at| at.ledger));
        if self.blocks.len() > self.merged_to.max(3 * BLOCKS) + BLOCKS {
            self.merge();
            self.merged_to = self.blocks.len();
        }
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|ledger| (AttachmentKey::RecordTimes(ledger), self.encode(ledger))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    type Stored = BTreeMap<LedgerId, Bytes>;

    fn apply(stored: &mut Stored, (key, value): (AttachmentKey, Bytes)) {
        let AttachmentKey::RecordTimes(ledger) = key else { unreachable!() };
        drop(if value.is_empty() { stored.remove(&ledger) } else { stored.insert(ledger, value) });
    }

    /// Asserts that the index leads to the first match, and that no probe of a bisection could skip it.
    fn assert_finds(stored: &Stored, entries: &[(Position, u64)], wanted: u64) {
        let mut times = RecordTimes::default();
        let mut from = entries[0].0;
        stored.iter().for_each(|(ledger, value)| times.restore(*ledger, value));
        let Some(first) = entries.iter().position(|it| it.1 >= wanted) else { return };
        loop {
            let (range, block) = times.find(from, wanted).unwrap();
            if range.contains(&entries[first].0) {
                let mut later = entries[first..].iter().take_while(|it| it.0 < range.end);
                return assert!(later.all(|it| it.1 + block.disorder >= wanted));
            }
            assert!(range.end <= entries[first].0);
            from = range.end;
        }
    }

    #[test]
    fn the_first_match_is_found_after_merges_trims_and_a_crash_at_any_write() {
        for (seed, per_ledger, jitter) in [(1, 3, 5), (2, 20, 50), (3, 2, 9000), (4, 1000, 500)] {
            let mut rng = Rng::seeded(seed);
            let mut times = RecordTimes::default();
            let mut stored = Stored::new();
            let at = |n: u64| Position::new(LedgerId(n / per_ledger * 3), EntryId(n % per_ledger));
            let entries: Vec<_> = (0..3000).map(|n| (at(n), n + rng.below(jitter))).collect();
            for end in (100..=3000).step_by(100) {
                for (at, ms) in &entries[end - 100..end] {
                    times.add(*at, *ms..=*ms, |from| (at.entry.0 - from.entry.0) << 18);
                }
                let first = end / 8;
                for change in times.take_changes(entries[first].0.ledger) {
                    apply(&mut stored, change);
                    if end > 100 {
                        assert_finds(&stored, &entries[first..end - 100], rng.below(end as u64 + jitter));
                    }
                }
            }
            assert!(stored.len() <= 4 * BLOCKS && stored.range(..entries[375].0.ledger).count() <= 1);
        }
    }

    #[test]
    fn the_index_of_many_ledgers_stays_small() {
        let mut rng = Rng::seeded(1);
        let mut times = RecordTimes::default();
        let mut stored = Stored::new();
        for ledger in 0..100_000 {
            let ms = ledger * 1000 + rng.below(5000);
            times.add(start_of(LedgerId(ledger)), ms..=ms, |_| 0);
            times.take_changes(LedgerId(0)).into_iter().for_each(|change| apply(&mut stored, change));
            assert!(stored.len() <= 4 * BLOCKS);
        }
    }

    #[test]
    fn the_formats_match_their_golden_bytes() {
        let mut times = RecordTimes::default();
        times.add(Position::new(LedgerId(3), EntryId(2)), 258..=258, |_| 0);
        times.add(Position::new(LedgerId(3), EntryId(3)), 250..=250, |_| 1);
        let version_1 = decode(&[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 1, 2]).unwrap();
        assert!(matches!(version_1[..], [(EntryId(2), Block { highest: 258, .. })]));
        let golden = [vec![2], [2, 258, 250, 8, 0x40_0002].map(u64::to_be_bytes).concat()].concat();
        assert_eq!(times.encode(LedgerId(3)), golden);
        assert!((2..golden.len()).all(|end| decode(&golden[..end]).is_none()));
    }
}
