//! Translates between message indexes and positions. Consecutive entries of equal size share one run, so a backlog of
//! single messages costs one run per ledger.

use geminga_broker_rules::stored_message::Place;
use geminga_broker_storage::cursor::AckState;
use geminga_common::ids::{EntryId, Position};
use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) fn is_set(bits: &[u64], nth: u64) -> bool {
    bits.get(nth as usize / 64).is_some_and(|word| word >> (nth % 64) & 1 == 1)
}

pub(crate) fn is_acked(acks: &AckState, position: Position, nth: u64) -> bool {
    acks.is_acked(position) || acks.remaining(position).is_some_and(|bits| !is_set(bits, nth))
}

struct Run {
    first: Position,
    entries: u64,
    batch_size: u64,
}

impl Run {
    fn nth(&self, entry: u64) -> Position {
        Position::new(self.first.ledger, EntryId(self.first.entry.0 + entry))
    }

    fn positions(&self) -> impl DoubleEndedIterator<Item = Position> {
        (0..self.entries).map(|entry| self.nth(entry))
    }
}

#[derive(Default)]
pub(crate) struct Places {
    by_index: BTreeMap<u64, Run>,
    by_position: BTreeMap<Position, u64>,
    /// The number of runs after the last removal of acknowledged ones.
    pruned_to: usize,
}

impl Places {
    /// Adds an entry with the index of its first message.
    pub(crate) fn insert(&mut self, position: Position, index: u64, batch_size: u32) {
        let batch_size = u64::from(batch_size.max(1));
        if let Some((first, run)) = self.by_index.range_mut(..=index).next_back() {
            let end = first + run.entries * run.batch_size;
            if (end, run.nth(run.entries), run.batch_size) == (index, position, batch_size) {
                run.entries += 1;
                return;
            } else if index < end {
                return;
            }
        }
        self.by_index.insert(index, Run { first: position, entries: 1, batch_size });
        self.by_position.insert(position, index);
    }

    pub(crate) fn place(&self, index: u64) -> Option<Place> {
        let (first, run) = self.by_index.range(..=index).next_back()?;
        let entry = (index - first) / run.batch_size;
        let nth = (index - first) % run.batch_size;
        (entry < run.entries).then(|| Place {
            position: run.nth(entry),
            nth: nth as u32,
            batch_size: run.batch_size as u32,
        })
    }

    pub(crate) fn indexes(&self, position: Position) -> Option<Range<u64>> {
        let (start, first) = self.by_position.range(..=position).next_back()?;
        let run = self.by_index.get(first).filter(|run| position < run.nth(run.entries))?;
        let index = first + (position.entry.0 - start.entry.0) * run.batch_size;
        Some(index..index + run.batch_size)
    }

    /// The entries that have several messages, with their sizes.
    pub(crate) fn batches(&self) -> impl Iterator<Item = (Position, u32)> {
        let runs = self.by_index.values().filter(|run| run.batch_size > 1);
        runs.flat_map(|run| run.positions().map(|at| (at, run.batch_size as u32)))
    }

    /// Removes the acknowledged runs whenever the number of runs has doubled.
    pub(crate) fn prune(&mut self, acks: &AckState) {
        if self.by_index.len() > 2 * self.pruned_to + 16 {
            let unacked = |run: &Run| {
                run.positions().rev().take_while(|at| *at >= acks.floor()).any(|at| !acks.is_acked(at))
            };
            self.by_index.retain(|_, run| unacked(run));
            self.by_position.retain(|_, index| self.by_index.contains_key(index));
            self.pruned_to = self.by_index.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::LedgerId;

    #[test]
    fn entries_are_found_in_whichever_order_they_arrive() {
        let sizes = [2, 2, 1, 3, 2, 2, 2];
        let mut places = Places::default();
        let at = |entry: usize| Position::new(LedgerId(entry as u64 / 6), EntryId(entry as u64 % 6));
        let first = |entry: usize| u64::from(sizes[..entry].iter().sum::<u32>());
        for entry in [0, 1, 4, 5, 6, 3, 2] {
            assert_eq!((places.indexes(at(entry)), places.place(first(entry))), (None, None));
            (0..2).for_each(|_| places.insert(at(entry), first(entry), sizes[entry]));
        }
        for (entry, batch_size) in sizes.into_iter().enumerate() {
            assert_eq!(places.indexes(at(entry)), Some(first(entry)..first(entry + 1)));
            let last = Place { position: at(entry), nth: batch_size - 1, batch_size };
            assert_eq!(places.place(first(entry + 1) - 1), Some(last));
        }
        assert_eq!(places.by_index.len(), 5);
    }
}
