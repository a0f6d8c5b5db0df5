//! The highest record time in each block of each ledger. Producers choose these times, so they are in no order. No I/O.
//!
//! A ledger's attachment is the byte 1 (version), then for each block its first entry id and its highest time in
//! milliseconds, both as 8 bytes, big endian.

use bytes::Bytes;
use geminga_broker_storage::cursor::AttachmentKey;
use geminga_common::ids::{EntryId, LedgerId, Position};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const VERSION: u8 = 1;
/// A block has at least this size, and at least a sixteenth of the size of its ledger so far.
const BLOCK_BYTES_MIN: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct RecordTimes {
    /// The highest time by the first position of a block.
    blocks: BTreeMap<Position, u64>,
    changed: BTreeSet<LedgerId>,
}

fn start_of(ledger: LedgerId) -> Position {
    Position::new(ledger, EntryId(0))
}

impl RecordTimes {
    /// Adds a stored ledger. If it is corrupt, every search reads that ledger.
    pub(super) fn restore(&mut self, ledger: LedgerId, stored: &[u8]) {
        let Some((words, [])) = stored.strip_prefix(&[VERSION]).map(<[u8]>::as_chunks::<16>) else {
            self.blocks.insert(start_of(ledger), u64::MAX);
            return;
        };
        let block = |word: u128| (Position::new(ledger, EntryId((word >> 64) as u64)), word as u64);
        self.blocks.extend(words.iter().map(|word| block(u128::from_be_bytes(*word))));
    }

    /// Records the highest time of the entries from `at` up to the next call. It may be repeated. `bytes_since`
    /// returns the size of the entries between a position and `at`.
    pub(super) fn add(&mut self, at: Position, time_ms: u64, bytes_since: impl Fn(Position) -> u64) {
        self.changed.insert(at.ledger);
        let is_full = |start| {
            let bytes = bytes_since(start);
            bytes >= BLOCK_BYTES_MIN && bytes >= bytes_since(start_of(at.ledger)) / 16
        };
        match self.blocks.range_mut(start_of(at.ledger)..=at).next_back() {
            Some((start, highest)) if !is_full(*start) => *highest = time_ms.max(*highest),
            _ => drop(self.blocks.insert(at, time_ms)),
        }
    }

    /// The first block that starts at or after `from` and has a time of at least `time_ms`.
    pub(super) fn find(&self, from: Position, time_ms: u64) -> Option<Range<Position>> {
        let mut blocks = self.blocks.range(from..).skip_while(|(_, highest)| **highest < time_ms);
        let (start, _) = blocks.next()?;
        Some(*start..blocks.next().map_or(start_of(start.ledger.next()), |(end, _)| *end))
    }

    pub(super) fn highest(&self, from: Position) -> Option<u64> {
        self.blocks.range(from..).map(|(_, highest)| *highest).max()
    }

    /// Forgets the ledgers before `first`, and returns the attachments that have changed.
    pub(super) fn take_changes(&mut self, first: LedgerId) -> Vec<(AttachmentKey, Bytes)> {
        let kept = self.blocks.split_off(&start_of(first));
        self.changed.extend(std::mem::replace(&mut self.blocks, kept).into_keys().map(|at| at.ledger));
        let encode = |ledger: LedgerId| {
            let mut stored = vec![VERSION];
            for (at, highest) in self.blocks.range(start_of(ledger)..start_of(ledger.next())) {
                stored.extend([at.entry.0, *highest].iter().flat_map(|word| word.to_be_bytes()));
            }
            (AttachmentKey::RecordTimes(ledger), if stored.len() > 1 { stored.into() } else { Bytes::new() })
        };
        std::mem::take(&mut self.changed).into_iter().map(encode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn the_found_block_has_the_first_match_also_after_a_reload() {
        let (mut rng, mut times, mut reloaded) =
            (Rng::seeded(1), RecordTimes::default(), RecordTimes::default());
        let entries: Vec<_> = (0..3000)
            .map(|n| (Position::new(LedgerId(n / 1000), EntryId(n % 1000)), n + rng.below(500)))
            .collect();
        for (at, time_ms) in &entries {
            times.add(*at, *time_ms, |from| (at.entry.0 - from.entry.0) << 18);
        }
        for (ledger, (_, stored)) in (0..).zip(times.take_changes(LedgerId(0))) {
            assert!(stored.len() < 1024);
            reloaded.restore(LedgerId(ledger), &stored);
        }
        for wanted in (0..3600).step_by(7) {
            let (first, block) =
                (entries.iter().find(|it| it.1 >= wanted), reloaded.find(entries[0].0, wanted));
            assert_eq!(first.is_some(), block.is_some());
            assert!(first.zip(block).is_none_or(|(first, block)| block.contains(&first.0)));
        }
        assert_eq!(
            times.take_changes(LedgerId(1)),
            [(AttachmentKey::RecordTimes(LedgerId(0)), Bytes::new())]
        );
    }

    #[test]
    fn the_format_matches_its_golden_bytes() {
        let mut times = RecordTimes::default();
        times.add(Position::new(LedgerId(3), EntryId(2)), 258, |_| 0);
        assert_eq!(
            times.take_changes(LedgerId(0))[0].1,
            [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 1, 2][..]
        );
    }
}
