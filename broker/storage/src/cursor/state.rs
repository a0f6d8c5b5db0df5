//! [`AckState`]: the acknowledgement state of one subscription. No I/O; owned by the topic's task.
//!
//! Every entry below `floor` is acked; Pulsar's mark-delete position is the entry before it. `holes` holds
//! the individually acked entries above the floor, and `batches` the partly acked ones. Invariants: holes and
//! batches are at or above the floor, the entry at the floor is not acked, and no entry is in both sets. Only
//! [`AckState::reset`] (seek) moves the floor back.
//!
//! The state tracks its changes since the last [`AckState::take_delta`], so that only those are persisted. An
//! in-order ack updates one position and allocates nothing.

use super::individual_acks::{ENTRY_LIMIT, Holes};
use super::log_view::Log;
use crate::span::Span;
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// Maximum length of a batch bitmap in 64-bit words. It covers a million messages, far more than any client
/// batches.
pub const BATCH_WORDS_MAX: usize = 1 << 14;

/// The unacked messages of a partly acked entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Batch {
    /// The number of messages in the entry or, if that is unknown, the number of bits in use. Take message
    /// counts from the entry, not from this field.
    pub size: u32,
    /// A bit per message, lowest first: set = **not** acked (as on the wire). At least one bit is set.
    pub remaining: Box<[u64]>,
}

impl Batch {
    fn left(&self) -> u32 {
        self.remaining.iter().map(|word| word.count_ones()).sum()
    }
}

/// A cursor's acknowledgements, as plain data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acked {
    /// Every entry below this position is acked.
    pub floor: Position,
    /// Individually acked entries above the floor.
    pub holes: Holes,
    /// Partly acked entries.
    pub batches: BTreeMap<Position, Batch>,
}

impl Acked {
    /// A state in which exactly the entries below `floor` are acked.
    #[must_use]
    pub fn below(floor: Position) -> Self {
        Self { floor, holes: Holes::default(), batches: BTreeMap::new() }
    }

    /// Adds the acks of a delta. Never removes an ack.
    pub fn apply(&mut self, delta: &Delta) {
        self.floor = self.floor.max(delta.floor);
        self.holes.merge(&delta.holes);
        for (p, batch) in &delta.batches {
            let narrowed = match self.batches.get(p) {
                Some(mine) => narrow(&mine.remaining, &batch.remaining),
                None => batch.remaining.clone(),
            };
            if narrowed.iter().all(|word| *word == 0) {
                self.batches.remove(p);
                self.holes.insert(*p);
            } else {
                self.batches.insert(*p, Batch { size: batch.size, remaining: narrowed });
            }
        }
        self.drop_below_floor();
        if !delta.holes.is_empty() {
            let holes = &self.holes;
            self.batches.retain(|p, _| !holes.contains(*p));
        }
    }

    /// The approximate size of these acknowledgements in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let batches = |batch: &Batch| 48 + batch.remaining.len() * 8;
        self.holes.size() + self.batches.values().map(batches).sum::<usize>()
    }

    fn drop_below_floor(&mut self) {
        self.holes.remove_below(self.floor);
        while let Some(first) = self.batches.first_entry() {
            if *first.key() >= self.floor {
                break;
            }
            first.remove();
        }
    }
}

/// New acknowledgements. Deltas only add acks, so they can be merged or applied twice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delta {
    /// The cursor's floor after these acks: every entry below it is acked.
    pub floor: Position,
    /// Newly acked entries at or above the floor.
    pub holes: Holes,
    /// Batches that changed, each with its complete bitmap.
    pub batches: Vec<(Position, Batch)>,
    /// Properties of the last cumulative ack that had any. They replace the stored ones.
    pub ack_properties: Option<Vec<(String, u64)>>,
}

impl Delta {
    /// The approximate size of these new acknowledgements in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let batches = |(_, batch): &(Position, Batch)| 48 + batch.remaining.len() * 8;
        let numbers = |(key, _): &(String, u64)| key.len() + 16;
        let properties: usize = self.ack_properties.iter().flatten().map(numbers).sum();
        64 + self.holes.size() + self.batches.iter().map(batches).sum::<usize>() + properties
    }
}

/// The effect of an ack.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Ack {
    /// The entry is fully acked now and was not before.
    Entry,
    /// More messages of a batched entry are acked now, but some remain unacked.
    Part,
    /// All messages that the ack covers were already acked.
    Duplicate,
    /// The entry does not exist, or the ack's batch bitmap is too long. Nothing changed.
    NotFound,
}

/// Consecutive unacked entries of one ledger.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Run {
    /// The position of the first of the consecutive unacked entries.
    pub first: Position,
    /// The number of consecutive unacked entries, at least 1.
    pub entries: u64,
}

impl Run {
    /// The position of the last of the consecutive unacked entries.
    #[must_use]
    pub fn last(&self) -> Position {
        Position::new(self.first.ledger, EntryId(self.first.entry.0 + self.entries - 1))
    }

    fn end(&self) -> Position {
        Position::new(self.first.ledger, EntryId(self.first.entry.0 + self.entries))
    }
}

/// Acks that `take_delta` has not yet returned for persisting. They may include entries that have since
/// fallen below the floor, which `take_delta` removes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Dirty {
    floor: bool,
    holes: Holes,
    batches: BTreeSet<Position>,
    ack_properties: Option<Vec<(String, u64)>>,
}

/// What one subscription has acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AckState {
    acked: Acked,
    /// Changes still to be persisted. `None` for a non-durable subscription.
    dirty: Option<Dirty>,
}

impl AckState {
    /// Wraps a stored state, or [`Acked::below`] for a new cursor. Nothing needs persisting yet. If acked
    /// entries directly follow the floor, the first ack moves the floor past them.
    #[must_use]
    pub fn new(acked: Acked) -> Self {
        Self { acked, dirty: Some(Dirty::default()) }
    }

    /// The state of a non-durable subscription: it tracks no changes, because nothing is persisted.
    #[must_use]
    pub fn non_durable(acked: Acked) -> Self {
        Self { acked, dirty: None }
    }

    /// The position below which every entry is acked.
    #[must_use]
    pub fn floor(&self) -> Position {
        self.acked.floor
    }

    /// All of the subscription's acknowledgements, for a cursor log snapshot.
    #[must_use]
    pub fn acked(&self) -> &Acked {
        &self.acked
    }

    /// The last entry that is fully or partly acked out of order. No later entry has any ack.
    #[must_use]
    pub fn last_touched(&self) -> Option<Position> {
        self.acked.holes.last().max(self.acked.batches.last_key_value().map(|(p, _)| *p))
    }

    /// The approximate size of the ack state in bytes. Above 4 MiB the subscription stops reading ahead and
    /// reports a wait reason; acks are never dropped.
    #[must_use]
    pub fn size(&self) -> usize {
        self.acked.size()
    }

    /// Acks one entry.
    pub fn ack(&mut self, p: Position, log: &impl Log) -> Ack {
        if p != self.acked.floor && self.is_acked(p) {
            return Ack::Duplicate;
        }
        if !log.holds(p) || p.entry.0 >= ENTRY_LIMIT {
            return Ack::NotFound;
        }
        if !self.acked.batches.is_empty() {
            self.acked.batches.remove(&p);
        }
        if p == self.acked.floor || p == self.settle_floor(log) {
            self.acked.holes.take_run(p); // right after a load, the entry at the floor may be in `holes`
            self.acked.floor = log.next(p);
            self.run(log);
            return Ack::Entry;
        }
        if !self.acked.holes.insert(p) {
            return Ack::Duplicate;
        }
        if let Some(dirty) = &mut self.dirty {
            dirty.holes.insert(p);
        }
        Ack::Entry
    }

    /// Acks part of an entry that has `batch_size` messages (0 if unknown). `ack_set` has the wire format: a
    /// set bit stays unacked, and missing words count as acked. Acks from several clients accumulate.
    pub fn ack_batch(&mut self, p: Position, ack_set: &[u64], batch_size: u32, log: &impl Log) -> Ack {
        if self.is_acked(p) {
            return Ack::Duplicate;
        }
        let too_long = ack_set.len().max((batch_size as usize).div_ceil(64)) > BATCH_WORDS_MAX;
        if !log.holds(p) || p.entry.0 >= ENTRY_LIMIT || too_long {
            return Ack::NotFound;
        }
        let before = self.acked.batches.get(&p);
        let after = match before {
            Some(batch) => Batch { size: batch.size, remaining: narrow(&batch.remaining, ack_set) },
            None => {
                let size = if batch_size > 0 { batch_size } else { bits_in_use(ack_set) };
                Batch { size, remaining: narrow(&all_of(size), ack_set) }
            }
        };
        if after.left() == 0 {
            return self.ack(p, log);
        }
        if after.left() == before.map_or(batch_size, Batch::left) {
            return Ack::Duplicate;
        }
        self.acked.batches.insert(p, after);
        if let Some(dirty) = &mut self.dirty {
            dirty.batches.insert(p);
        }
        Ack::Part
    }

    /// Trims the ack bitmap of a partly acked entry to `size`, the entry's real message count, and returns
    /// how many of its messages are unacked. With none left, the caller must [`Self::ack`] the entry.
    pub fn fit_batch(&mut self, p: Position, size: u32) -> u32 {
        let Some(batch) = self.acked.batches.get_mut(&p) else { return size };
        let fitted = Batch { size, remaining: narrow(&all_of(size), &batch.remaining) };
        let left = fitted.left();
        if left > 0 {
            *batch = fitted;
        }
        left
    }

    /// Acks all entries up to and including `p`. With an `ack_set` and its batch size, `p` itself is acked
    /// only in part.
    pub fn ack_cumulative(&mut self, p: Position, ack_set: Option<(&[u64], u32)>, log: &impl Log) -> Ack {
        if p < self.acked.floor {
            return Ack::Duplicate;
        }
        if p >= log.end() || p.entry.0 >= ENTRY_LIMIT {
            return Ack::NotFound;
        }
        let Some((ack_set, batch_size)) = ack_set else {
            self.advance_floor(Position::new(p.ledger, p.entry.next()), log);
            return Ack::Entry;
        };
        if !log.holds(p) || ack_set.len() > BATCH_WORDS_MAX {
            return Ack::NotFound;
        }
        let moved = self.advance_floor(p, log);
        match self.ack_batch(p, ack_set, batch_size, log) {
            Ack::Duplicate if moved => Ack::Part,
            outcome => outcome,
        }
    }

    /// Notes the properties of a cumulative ack; they are persisted with the next acks.
    pub fn set_ack_properties(&mut self, properties: Vec<(String, u64)>) {
        if let Some(dirty) = &mut self.dirty {
            dirty.ack_properties = Some(properties);
        }
    }

    /// Acks all entries below `to`, at most up to the end of the log. Used for skip, expiry and clearing the
    /// backlog. Returns whether the floor moved.
    pub fn advance_floor(&mut self, to: Position, log: &impl Log) -> bool {
        let to = log.settle(to.min(log.end()));
        if to <= self.acked.floor {
            return false;
        }
        self.acked.floor = to;
        self.acked.holes.remove_below(to);
        self.run(log);
        true
    }

    /// Acks all entries in `from..to`. Returns `to`, or the start of the rest if its ledgers are not listed in memory.
    pub fn ack_range(&mut self, from: Position, mut to: Position, log: &impl Log) -> Position {
        if from <= self.settle_floor(log) {
            self.advance_floor(to, log);
            return to;
        }
        let mut next = from.ledger;
        while let Some(span) = log.span_from(next).filter(|span| span.ledger <= to.ledger) {
            let first = if span.ledger == from.ledger { from.entry.0 } else { 0 };
            if span.entries == Span::UNKNOWN && span.ledger < to.ledger {
                to = Position::new(span.ledger, EntryId(first));
                break;
            }
            let end = if span.ledger == to.ledger { to.entry.0.min(span.entries) } else { span.entries };
            self.acked.holes.insert_range(span.ledger, first..end);
            if let Some(dirty) = &mut self.dirty {
                dirty.holes.insert_range(span.ledger, first..end);
            }
            next = span.ledger.next();
        }
        self.acked.batches.extract_if(from..to.max(from), |_, _| true).for_each(drop);
        to
    }

    /// Moves the floor past acked entries that have turned out to follow it. Returns whether there were any.
    pub fn catch_up(&mut self, log: &impl Log) -> bool {
        let follows = self.acked.holes.contains(log.settle(self.acked.floor));
        if follows {
            self.run(log);
        }
        follows
    }

    /// Acks up to `entries` of the oldest unacked entries, and returns how many it acked.
    pub fn skip(&mut self, entries: u64, log: &impl Log) -> u64 {
        let mut left = entries;
        let mut to = self.acked.floor;
        while left > 0 {
            let Some(run) = self.next_unacked_run(to, log.end(), left, log) else { break };
            left -= run.entries;
            to = run.end();
        }
        self.advance_floor(to, log);
        entries - left
    }

    /// Seeks to `to`: all entries below it become acked and all others unacked. `ack_set` acks part of the
    /// entry at `to`. Pending changes are discarded, and the caller must persist the result as a reset, not
    /// as a delta.
    pub fn reset(&mut self, to: Position, ack_set: Option<(&[u64], u32)>, log: &impl Log) {
        let floor = log.settle(to.min(log.end()));
        self.acked = Acked::below(floor);
        if let (true, Some((ack_set, batch_size))) = (floor == to, ack_set) {
            self.ack_batch(to, ack_set, batch_size, log);
        }
        if let Some(dirty) = &mut self.dirty {
            *dirty = Dirty::default();
        }
    }

    /// Whether all messages of the entry are acked.
    #[must_use]
    pub fn is_acked(&self, p: Position) -> bool {
        p < self.acked.floor || self.acked.holes.contains(p)
    }

    /// The unacked bitmap of a partly acked entry, in the form sent to consumers.
    #[must_use]
    pub fn remaining(&self, p: Position) -> Option<&[u64]> {
        self.acked.batches.get(&p).map(|batch| &*batch.remaining)
    }

    /// How many messages of a partly acked entry are unacked.
    #[must_use]
    pub fn unacked_in_batch(&self, p: Position) -> Option<u32> {
        self.acked.batches.get(&p).map(Batch::left)
    }

    /// The first unacked entry at or after `from`.
    #[must_use]
    pub fn next_unacked(&self, from: Position, log: &impl Log) -> Option<Position> {
        self.next_unacked_run(from, log.end(), 1, log).map(|run| run.first)
    }

    /// The first run of consecutive unacked entries in `from..to`. It stays within one ledger and has at most
    /// `entries_max` entries.
    #[must_use]
    pub fn next_unacked_run(
        &self,
        from: Position,
        to: Position,
        entries_max: u64,
        log: &impl Log,
    ) -> Option<Run> {
        let to = to.min(log.end());
        let mut first = log.settle(from.max(self.acked.floor));
        loop {
            if first >= to || entries_max == 0 {
                return None;
            }
            let unacked = self.acked.holes.run_end(first);
            if unacked == first.entry {
                break;
            }
            first = log.settle(Position::new(first.ledger, unacked));
        }
        if !log.holds(first) {
            return None; // after the last entry of a closed ledger, and nothing follows yet
        }
        let mut end = log.span_from(first.ledger)?.entries;
        if to.ledger == first.ledger {
            end = end.min(to.entry.0);
        }
        if let Some(hole) = self.acked.holes.next_in_ledger(first) {
            end = end.min(hole.0);
        }
        Some(Run { first, entries: (end - first.entry.0).min(entries_max) })
    }

    /// How many entries of `from..to` are fully acked.
    #[must_use]
    pub fn acked_entries_between(&self, from: Position, to: Position, log: &impl Log) -> u64 {
        let floor = self.acked.floor;
        log.entries_between(from, to.min(floor)) + self.acked.holes.count_between(from.max(floor), to)
    }

    /// How many entries are not fully acked.
    #[must_use]
    pub fn backlog(&self, log: &impl Log) -> u64 {
        let above = log.entries_between(self.acked.floor, log.end());
        above.saturating_sub(self.acked.holes.count_between(self.acked.floor, log.end()))
    }

    /// The ranges of fully acked entries above the floor, ascending, with adjacent ranges merged.
    fn deleted_ranges(&self) -> impl Iterator<Item = (LedgerId, std::ops::Range<u64>)> {
        let mut pieces = self.acked.holes.runs().peekable();
        std::iter::from_fn(move || {
            let (ledger, mut range) = pieces.next()?;
            while let Some((_, more)) =
                pieces.next_if(|(next, more)| *next == ledger && more.start == range.end)
            {
                range.end = more.end;
            }
            Some((ledger, range))
        })
    }

    /// The number of acked ranges above the floor. Takes time linear in that number.
    #[must_use]
    pub fn deleted_ranges_count(&self) -> u64 {
        self.deleted_ranges().count() as u64
    }

    /// Acked ranges above the floor as Pulsar prints them: `[(3:1..3:4],(5:-1..5:0]]`, the lower bound
    /// exclusive. At most `ranges_max` of them.
    #[must_use]
    pub fn individually_deleted(&self, ranges_max: usize) -> String {
        let mut out = String::from("[");
        let runs = self.deleted_ranges().take(ranges_max);
        for (nth, (ledger, run)) in runs.enumerate() {
            let comma = if nth == 0 { "" } else { "," };
            let before = run.start as i64 - 1;
            write!(out, "{comma}({ledger}:{before}..{ledger}:{}]", run.end - 1)
                .expect("writing to a String cannot fail");
        }
        out.push(']');
        out
    }

    /// Whether there are changes to persist.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.dirty.as_ref().is_some_and(|dirty| *dirty != Dirty::default())
    }

    /// Takes the acks made since the previous call, for writing to the cursor log.
    pub fn take_delta(&mut self) -> Option<Delta> {
        if !self.is_dirty() {
            return None;
        }
        let mut dirty = std::mem::take(self.dirty.as_mut()?);
        dirty.holes.remove_below(self.acked.floor);
        let changed = |p| self.acked.batches.get(&p).map(|batch| (p, batch.clone()));
        Some(Delta {
            floor: self.acked.floor,
            holes: dirty.holes,
            batches: dirty.batches.into_iter().filter_map(changed).collect(),
            ack_properties: dirty.ack_properties,
        })
    }

    /// Puts back acks from `take_delta` that the cursor log could not queue, so that they are written later.
    pub fn restore_delta(&mut self, delta: Delta) {
        let Some(dirty) = &mut self.dirty else { return };
        dirty.floor = true;
        dirty.holes.merge(&delta.holes);
        dirty.batches.extend(delta.batches.iter().map(|(p, _)| *p));
        if dirty.ack_properties.is_none() {
            dirty.ack_properties = delta.ack_properties;
        }
    }

    /// Moves the floor to the start of the next ledger if, after a rollover, it points past the end of the
    /// old one.
    fn settle_floor(&mut self, log: &impl Log) -> Position {
        let settled = log.settle(self.acked.floor);
        if settled != self.acked.floor {
            self.acked.floor = settled; // the same entries are acked, so there is nothing to persist
            self.acked.drop_below_floor();
        }
        settled
    }

    /// Called after the floor moved. Advances it past the acked entries that directly follow it, across
    /// ledgers.
    fn run(&mut self, log: &impl Log) {
        if let Some(dirty) = &mut self.dirty {
            dirty.floor = true;
        }
        while !self.acked.holes.is_empty() {
            let floor = self.settle_floor(log);
            let end = self.acked.holes.take_run(floor);
            if end == floor.entry {
                break;
            }
            self.acked.floor = log.settle(Position::new(floor.ledger, end));
        }
        if !self.acked.batches.is_empty() {
            self.acked.drop_below_floor();
        }
    }
}

/// A bitmap with the first `size` bits set.
fn all_of(size: u32) -> Box<[u64]> {
    let words = (size as usize).div_ceil(64).min(BATCH_WORDS_MAX);
    let mut all = vec![u64::MAX; words].into_boxed_slice();
    if let (Some(last), bits @ 1..) = (all.last_mut(), size % 64) {
        *last = (1 << bits) - 1;
    }
    all
}

/// The bitwise AND of both bitmaps, with the length of `base`. Missing words count as zero.
fn narrow(base: &[u64], with: &[u64]) -> Box<[u64]> {
    let other = with.iter().copied().chain(std::iter::repeat(0));
    base.iter().zip(other).map(|(a, b)| a & b).collect()
}

/// The number of bits up to and including the highest set bit.
#[must_use]
pub fn bits_in_use(ack_set: &[u64]) -> u32 {
    let highest = ack_set.iter().rposition(|word| *word != 0);
    highest.map_or(0, |nth| nth as u32 * 64 + (64 - ack_set[nth].leading_zeros()))
}

#[cfg(test)]
mod tests;
