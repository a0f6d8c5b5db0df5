//! Individually acked entries, as one roaring bitmap of entry ids per ledger.
//!
//! The set is deliberately unbounded, because dropping ranges would redeliver their messages after a restart.
//! A ledger of 50,000 entries costs at most about 8 KiB.
//!
//! Invariants: no bitmap is empty; `total` is the number of set bits; ids are below [`ENTRY_LIMIT`].

use geminga_common::ids::{EntryId, LedgerId, Position};
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use std::ops::Range;

/// Entry ids at or above this cannot be acked. Ledgers stay below it: an entry takes at least 32 bytes, and a
/// ledger rolls over at 1 GiB by default.
pub const ENTRY_LIMIT: u64 = u32::MAX as u64;

/// A set of positions: the entries that were acked individually, out of order. The delay index and
/// transactions use it too.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Holes {
    ledgers: BTreeMap<LedgerId, RoaringBitmap>,
    total: u64,
}

impl Eq for Holes {}

impl Holes {
    /// The number of individually acked entries.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.total
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Whether `p` is in the set.
    #[must_use]
    pub fn contains(&self, p: Position) -> bool {
        let Some(entry) = narrow(p.entry) else { return false };
        self.total > 0 && self.ledgers.get(&p.ledger).is_some_and(|bitmap| bitmap.contains(entry))
    }

    /// Marks the entry `p` as acked and returns whether it was unacked before. Entry ids at or above
    /// [`ENTRY_LIMIT`] are ignored.
    pub fn insert(&mut self, p: Position) -> bool {
        let Some(entry) = narrow(p.entry) else { return false };
        let new = self.ledgers.entry(p.ledger).or_default().insert(entry);
        self.total += u64::from(new);
        new
    }

    /// Marks the entry ids in `bitmap` as acked in `ledger`. The out-of-range id [`ENTRY_LIMIT`] is ignored.
    pub fn add(&mut self, ledger: LedgerId, mut bitmap: RoaringBitmap) {
        bitmap.remove(u32::MAX);
        if bitmap.is_empty() {
            return;
        }
        let mine = self.ledgers.entry(ledger).or_default();
        let before = mine.len();
        *mine |= bitmap;
        self.total += mine.len() - before;
    }

    /// Adds all individually acked entries of `other` to this set.
    pub fn merge(&mut self, other: &Holes) {
        for (ledger, bitmap) in &other.ledgers {
            self.add(*ledger, bitmap.clone());
        }
    }

    /// Adds the entries of one ledger that have these ids.
    pub fn insert_range(&mut self, ledger: LedgerId, ids: Range<u64>) {
        let ids = ids.start.min(ENTRY_LIMIT) as u32..ids.end.min(ENTRY_LIMIT) as u32;
        if !ids.is_empty() {
            self.total += self.ledgers.entry(ledger).or_default().insert_range(ids);
        }
    }

    /// Removes the entry `p`.
    pub fn remove(&mut self, p: Position) {
        if let Some(entry) = narrow(p.entry) {
            self.remove_range(p.ledger, entry..entry + 1);
        }
    }

    /// Removes all entries that are in `other`.
    pub fn subtract(&mut self, other: &Holes) {
        self.ledgers.retain(|ledger, mine| {
            if let Some(theirs) = other.ledgers.get(ledger) {
                self.total -= mine.intersection_len(theirs);
                *mine -= theirs;
            }
            !mine.is_empty()
        });
    }

    /// The position of the first entry in the set.
    #[must_use]
    pub fn first(&self) -> Option<Position> {
        let (ledger, bitmap) = self.ledgers.first_key_value()?;
        bitmap.min().map(|entry| Position::new(*ledger, EntryId(u64::from(entry))))
    }

    /// Removes all entries below `bound`.
    pub fn remove_below(&mut self, bound: Position) {
        while let Some(first) = self.ledgers.first_entry() {
            if *first.key() >= bound.ledger {
                break;
            }
            self.total -= first.remove().len();
        }
        if bound.entry.0 > 0 && self.total > 0 {
            let end = bound.entry.0.min(ENTRY_LIMIT) as u32;
            self.remove_range(bound.ledger, 0..end);
        }
    }

    /// Removes the consecutive acked entries that start at `p`. Returns the entry id after them, or `p`'s
    /// entry id if `p` is not in the set.
    pub fn take_run(&mut self, p: Position) -> EntryId {
        let end = self.run_end(p);
        if end > p.entry {
            self.remove_range(p.ledger, p.entry.0 as u32..end.0 as u32);
        }
        end
    }

    /// The entry id after the consecutive run that starts at `p`, or `p`'s entry id if `p` is not in the set.
    #[must_use]
    pub fn run_end(&self, p: Position) -> EntryId {
        let (Some(bitmap), Some(first)) = (self.ledgers.get(&p.ledger), narrow(p.entry)) else {
            return p.entry;
        };
        if !bitmap.contains(first) {
            return p.entry;
        }
        let mut end = first;
        let mut iter = bitmap.range(first..);
        // The bitmap yields one range of consecutive ids in pieces when it spans roaring containers.
        while let Some(piece) = iter.next_range() {
            if *piece.start() != end {
                break;
            }
            end = piece.end() + 1; // cannot overflow: u32::MAX is never in the set
        }
        EntryId(u64::from(end))
    }

    /// The first of the consecutive entries that end at `p`, if `p` is in the set.
    #[must_use]
    pub fn run_start(&self, p: Position) -> Option<Position> {
        let last = narrow(p.entry)?;
        let run =
            self.ledgers.get(&p.ledger)?.range(..=last).next_range_back().filter(|run| *run.end() == last)?;
        Some(Position::new(p.ledger, EntryId(u64::from(*run.start()))))
    }

    /// A copy with only those entries of one ledger that have these ids.
    #[must_use]
    pub fn slice(&self, ledger: LedgerId, ids: Range<u64>) -> Self {
        let ids = ids.start.min(ENTRY_LIMIT) as u32..ids.end.min(ENTRY_LIMIT) as u32;
        let mut slice = Self::default();
        slice.add(ledger, self.ledgers.get(&ledger).map(|all| all.range(ids).collect()).unwrap_or_default());
        slice
    }

    /// The first entry of the set in `p`'s ledger, at or after `p`.
    #[must_use]
    pub fn next_in_ledger(&self, p: Position) -> Option<EntryId> {
        let first = narrow(p.entry)?;
        let bitmap = self.ledgers.get(&p.ledger)?;
        bitmap.range(first..).next().map(|entry| EntryId(u64::from(entry)))
    }

    /// The number of individually acked entries in `from..to`.
    #[must_use]
    pub fn count_between(&self, from: Position, to: Position) -> u64 {
        if from >= to {
            return 0;
        }
        let count = |(ledger, bitmap): (&LedgerId, &RoaringBitmap)| {
            let first = if *ledger == from.ledger { from.entry.0.min(ENTRY_LIMIT) } else { 0 };
            let end = if *ledger == to.ledger { to.entry.0.min(ENTRY_LIMIT) } else { ENTRY_LIMIT };
            if first < end { bitmap.range_cardinality(first as u32..end as u32) } else { 0 }
        };
        self.ledgers.range(from.ledger..=to.ledger).map(count).sum()
    }

    /// Each ledger with the bitmap of its individually acked entry ids, in ascending ledger order.
    pub fn ledgers(&self) -> impl Iterator<Item = (LedgerId, &RoaringBitmap)> {
        self.ledgers.iter().map(|(ledger, bitmap)| (*ledger, bitmap))
    }

    /// The runs of consecutive entries, ascending. One run may be returned as several adjacent pieces.
    pub fn runs(&self) -> impl Iterator<Item = (LedgerId, Range<u64>)> {
        self.ledgers.iter().flat_map(|(ledger, bitmap)| {
            let mut iter = bitmap.iter();
            std::iter::from_fn(move || iter.next_range())
                .map(|run| (*ledger, u64::from(*run.start())..u64::from(*run.end()) + 1))
        })
    }

    /// The position of the last individually acked entry.
    #[must_use]
    pub fn last(&self) -> Option<Position> {
        let (ledger, bitmap) = self.ledgers.last_key_value()?;
        bitmap.max().map(|entry| Position::new(*ledger, EntryId(u64::from(entry))))
    }

    /// The approximate size of the ack bitmaps in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.ledgers.values().map(|bitmap| 64 + bitmap.serialized_size()).sum()
    }

    fn remove_range(&mut self, ledger: LedgerId, range: Range<u32>) {
        let Some(bitmap) = self.ledgers.get_mut(&ledger) else { return };
        self.total -= bitmap.remove_range(range);
        if bitmap.is_empty() {
            self.ledgers.remove(&ledger);
        }
    }
}

fn narrow(entry: EntryId) -> Option<u32> {
    (entry.0 < ENTRY_LIMIT).then_some(entry.0 as u32)
}
