//! Read-ahead window sizing. No I/O; the caller passes the time.
//!
//! A reader is recognised by the block that it is expected to read next. A reader at an unexpected position
//! gets no read-ahead. A sequential reader's window grows fourfold with each read, up to [`WINDOW_MAX`] or
//! its share of the cache.
//!
//! Each request is billed and pays the first-byte latency. At 30 ms and 80 MB/s, an 8 MiB request uses 78 % of its
//! connection's time and a 16 MiB request 87 %. Blocks are delivered as they arrive, so large requests add no
//! latency. A few readers need many connections each, so they split their windows. When many readers share the cache,
//! each window is as few requests as possible, and the next is sent when the reader gets there.

use super::cache::BlockKey;
use geminga_common::clock::Mono;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// Maximum read-ahead per reader, in bytes.
pub const WINDOW_MAX: u64 = 80 << 20;
/// The size of a request of a reader that may have the whole window, which is then spread over seven or eight connections.
const PARALLEL_RUN: u64 = 9 << 20;
/// Maximum bytes returned by one read. This keeps a new reader's first entry fast. It also keeps old entries
/// that no consumer can take yet from displacing new messages in the broker's memory.
pub(super) const READ_BYTES_MAX: u64 = 1 << 20;
/// The factor by which a reader's read-ahead grows with each sequential read.
const GROWTH: u64 = 4;
/// A reader that is idle this long no longer gets a share of the read-ahead budget.
const IDLE: Duration = Duration::from_secs(2);
/// Maximum tracked readers. Beyond it, the oldest are forgotten and restart with no window.
const READERS_MAX: usize = 1024;

#[derive(Clone, Copy)]
struct Position {
    window: u64,
    seen: Mono,
    /// This position's key in `ReadAhead::order`. Older positions have lower numbers and are forgotten first.
    number: u64,
}

/// Tracks sequential readers: the block that each is expected to read next, and how far to read ahead for it.
pub(super) struct ReadAhead {
    positions: HashMap<BlockKey, Position>,
    /// The keys of `positions` by sequence number, oldest first.
    order: BTreeMap<u64, BlockKey>,
    entered: u64,
    /// Total read-ahead for all readers, in bytes.
    budget: u64,
    /// Maximum request size in bytes.
    run_max: u64,
}

/// The read-ahead allowed for one read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Window {
    /// Bytes to read ahead; 0 for a read that does not continue an earlier one.
    pub(super) bytes: u64,
    /// Maximum request size in bytes.
    pub(super) run: u64,
}

impl Window {
    /// Returns the request size that splits the remaining `left` bytes into the fewest equal requests.
    /// `block` is the largest block size. Requests hold whole blocks, so almost one block is added; otherwise
    /// the rounding would leave a small extra request at the end.
    pub(super) fn run_of(&self, left: u64, block: u64) -> u64 {
        let requests = left.div_ceil(self.run.max(1)).max(1);
        if requests == 1 { left } else { left.div_ceil(requests) + block.saturating_sub(1) }
    }
}

impl ReadAhead {
    pub(super) fn new(budget: u64, run_max: u64) -> Self {
        Self { positions: HashMap::new(), order: BTreeMap::new(), entered: 0, budget, run_max }
    }

    /// Returns how far to read ahead for a read of `asked` bytes at block `from`, and forgets the reader's
    /// position. Call [`Self::expect`] afterwards to record the new one.
    pub(super) fn take(&mut self, from: BlockKey, asked: u64, now: Mono) -> Window {
        let mut expected = |nth| self.remove((from.0, nth));
        // If a reader is expected one block later, this may be a second reader that starts at the same place,
        // so do not grow the window.
        let known =
            expected(from.1).map(|position| (position, GROWTH)).or_else(|| Some((expected(from.1 + 1)?, 1)));
        let reading = |position: &&Position| position.window > 0 && now.saturating_sub(position.seen) < IDLE;
        let others = if known.is_some() { self.positions.values().filter(reading).count() as u64 } else { 0 };
        let share = WINDOW_MAX.min(self.budget / (others + 1)).max(READ_BYTES_MAX);
        let grown = |(before, growth): (Position, u64)| match growth {
            1 => before.window.min(share),
            _ => before.window.max(asked).saturating_mul(growth).min(share),
        };
        let bytes = known.map_or(0, grown);
        let run_max = if share == WINDOW_MAX { self.run_max.min(PARALLEL_RUN) } else { self.run_max };
        Window { bytes, run: if bytes == 0 { 0 } else { bytes.max(READ_BYTES_MAX).min(run_max) } }
    }

    fn remove(&mut self, at: BlockKey) -> Option<Position> {
        let position = self.positions.remove(&at)?;
        self.order.remove(&position.number);
        Some(position)
    }

    /// Moves a reader's expected position, or drops it. Each position counts as a share of the cache, so a
    /// reader must have only one.
    pub(super) fn moved(&mut self, from: BlockKey, to: Option<BlockKey>) {
        if let (Some(position), Some(to)) = (self.remove(from), to) {
            self.expect(to, position.window, position.seen);
        }
    }

    /// Records that a reader with `window` bytes of read-ahead is expected to read block `at` next.
    pub(super) fn expect(&mut self, at: BlockKey, window: u64, now: Mono) {
        self.remove(at);
        self.entered += 1;
        self.positions.insert(at, Position { window, seen: now, number: self.entered });
        self.order.insert(self.entered, at);
        while self.positions.len() > READERS_MAX {
            let Some((_, oldest)) = self.order.pop_first() else { return };
            self.positions.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::AttemptId;
    use crate::state::PartId;

    fn at(object: u128, block: usize) -> BlockKey {
        (PartId(AttemptId(object as _), 0), block)
    }

    #[test]
    fn a_sequential_readers_window_grows_to_the_maximum() {
        let mut read_ahead = ReadAhead::new(2 * WINDOW_MAX, 14 << 20);
        let mut seen = Vec::new();
        for nth in 0..6 {
            let window = read_ahead.take(at(1, nth), 100 << 10, Mono::ZERO);
            read_ahead.expect(at(1, nth + 1), window.bytes, Mono::ZERO);
            seen.push((window.bytes >> 10, window.run >> 10));
        }
        assert_eq!(seen, [(0, 0), (400, 1024), (1600, 1600), (6400, 6400), (25_600, 9216), (81_920, 9216)]);
        assert_eq!(read_ahead.take(at(1, 60), 1, Mono::ZERO).bytes, 0, "no read-ahead at a new position");
    }

    #[test]
    fn active_readers_share_the_read_ahead_budget() {
        let mut read_ahead = ReadAhead::new(WINDOW_MAX, 14 << 20);
        for reader in 0..8 {
            read_ahead.expect(at(reader, 1), WINDOW_MAX, Mono::ZERO);
        }
        let share = WINDOW_MAX / 8;
        assert_eq!(read_ahead.take(at(0, 1), 1, Mono::ZERO), Window { bytes: share, run: share });
        read_ahead.expect(at(0, 1), WINDOW_MAX, Mono::ZERO);
        let later = Mono::ZERO + IDLE;
        assert_eq!(read_ahead.take(at(0, 1), 1, later).bytes, WINDOW_MAX);
    }
    #[test]
    fn the_rest_of_a_ledger_is_split_into_equal_requests() {
        let window = Window { bytes: 0, run: 10 };
        let sizes = [(1, 1), (10, 10), (11, 6), (20, 10), (21, 7), (1001, 10)];
        assert_eq!(sizes.map(|(left, _)| window.run_of(left, 1)), sizes.map(|(_, run)| run));
        assert_eq!(window.run_of(0, 1), 0);
        // 7 blocks of 3 bytes take 3 requests. They would take 4 if `run_of` did not add room for rounding.
        assert_eq!(window.run_of(21, 3) / 3, 3);
    }

    #[test]
    fn readers_are_remembered_however_often_others_have_read() {
        let mut read_ahead = ReadAhead::new(WINDOW_MAX, 14 << 20);
        read_ahead.expect(at(0, 1), WINDOW_MAX, Mono::ZERO);
        for nth in 0..3 * READERS_MAX {
            let window = read_ahead.take(at(1, nth), 1, Mono::ZERO);
            read_ahead.expect(at(1, nth + 2), window.bytes, Mono::ZERO);
            read_ahead.moved(at(1, nth + 2), Some(at(1, nth + 1)));
        }
        assert!(read_ahead.take(at(0, 1), 1, Mono::ZERO).bytes > 0, "one reader evicted another");
        for other in 0..2 * READERS_MAX {
            read_ahead.expect(at(9, other), 1, Mono::ZERO);
        }
        assert_eq!((read_ahead.positions.len(), read_ahead.order.len()), (READERS_MAX, READERS_MAX));
    }

    #[test]
    fn a_reader_that_left_a_ledger_has_one_share() {
        let mut read_ahead = ReadAhead::new(WINDOW_MAX, 14 << 20);
        for (reader, next) in [(1, Some(at(2, 0))), (3, None)] {
            read_ahead.expect(at(reader, 9), WINDOW_MAX, Mono::ZERO);
            read_ahead.moved(at(reader, 9), next);
        }
        assert_eq!(read_ahead.take(at(2, 0), 1, Mono::ZERO).bytes, WINDOW_MAX);
    }
}
