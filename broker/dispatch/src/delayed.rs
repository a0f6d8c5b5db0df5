//! The delayed-message tracker: an in-memory index of entries by delivery time.
//!
//! Shared and Key_Shared use it. It holds only the entries that the topic's stored delay index does not list.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use geminga_common::ids::Position;

use crate::position_map::PositionMap;

/// A delayed entry: its delivery time in Unix milliseconds, its position and the hash of its key.
type Item = Reverse<(u64, Position, u32)>;

pub(crate) struct DelayedTracker {
    /// Delayed entries by delivery time. Acknowledged entries are removed lazily, but are never at the top
    /// and never more than half of the heap.
    heap: BinaryHeap<Item>,
    /// The entries of the heap that are not acknowledged.
    waiting: PositionMap<()>,
}

impl Default for DelayedTracker {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), waiting: PositionMap::new() }
    }
}

impl DelayedTracker {
    pub(crate) fn push(&mut self, due_ms: u64, position: Position, hash: u32) {
        if self.waiting.insert(position, ()).is_none() {
            self.heap.push(Reverse((due_ms, position, hash)));
        }
    }

    /// The earliest delivery time of a delayed entry, in Unix milliseconds.
    pub(crate) fn first_ms(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((due_ms, _, _))| *due_ms)
    }

    /// Removes and returns the earliest delayed entry if its delivery time has come.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<(Position, u32)> {
        if self.first_ms()? > now_ms {
            return None;
        }
        let Reverse((_, position, hash)) = self.heap.pop()?;
        self.waiting.remove(position);
        self.prune();
        Some((position, hash))
    }

    /// Removes an acknowledged entry.
    pub(crate) fn acked(&mut self, position: Position) {
        if self.waiting.remove(position).is_some() {
            self.prune();
        }
    }

    /// Removes the entries that `is_forgotten` selects.
    pub(crate) fn forget(&mut self, is_forgotten: impl Fn(Position) -> bool) {
        for Reverse((_, position, _)) in self.heap.iter().filter(|Reverse((_, at, _))| is_forgotten(*at)) {
            self.waiting.remove(*position);
        }
        self.heap.retain(|Reverse((_, position, _))| self.waiting.contains(*position));
        self.heap.shrink_to(2 * self.heap.len());
    }

    /// Removes every entry below `floor`.
    pub(crate) fn acked_below(&mut self, floor: Position) {
        self.waiting.drain_below(floor, |_, ()| {});
        self.prune();
    }

    /// Removes acknowledged entries from the top of `heap`, and rebuilds it if they are more than half of it.
    /// The amortized cost per entry is constant.
    fn prune(&mut self) {
        if self.heap.len() > 2 * self.len() {
            self.heap.retain(|Reverse((_, position, _))| self.waiting.contains(*position));
            self.heap.shrink_to(2 * self.heap.len());
        }
        while self.heap.peek().is_some_and(|Reverse((_, position, _))| !self.waiting.contains(*position)) {
            self.heap.pop();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len() as usize
    }

    /// Number of entries whose delivery time is after `now_ms`. The tracker also holds earlier ones while no
    /// consumer is connected.
    pub(crate) fn not_due(&self, now_ms: u64) -> u64 {
        if self.first_ms().is_none_or(|first| first > now_ms) {
            return self.waiting.len();
        }
        let later =
            |Reverse((due_ms, position, _)): &&Item| *due_ms > now_ms && self.waiting.contains(*position);
        self.heap.iter().filter(later).count() as u64
    }

    /// Bytes that the entries of the heap occupy.
    pub(crate) fn size_bytes(&self) -> u64 {
        (self.heap.len() * size_of::<Item>()) as u64
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::{EntryId, LedgerId};

    fn at(entry: u64) -> Position {
        Position::new(LedgerId(1), EntryId(entry))
    }

    #[test]
    fn acknowledged_entries_are_not_counted_woken_for_or_returned() {
        let mut delayed = DelayedTracker::default();
        (0..10).chain([9]).for_each(|entry| delayed.push(100 + entry, at(entry), 0));
        delayed.acked_below(at(2));
        delayed.acked(at(5));
        assert_eq!((delayed.len(), delayed.first_ms()), (7, Some(102)));
        assert_eq!((delayed.not_due(0), delayed.not_due(103)), (7, 5));
        let due: Vec<u64> = std::iter::from_fn(|| delayed.pop_due(106)).map(|(p, _)| p.entry.0).collect();
        assert_eq!(due, [2, 3, 4, 6]);
        delayed.acked_below(at(10));
        assert_eq!((delayed.len(), delayed.first_ms(), delayed.size_bytes()), (0, None, 0));
    }
}
