//! Decides how much deleted data to free at a time. On a file system mounted with `discard`, journal writes
//! wait for a truncation or a punched hole about as long as for a write of that size. No I/O.

use geminga_common::clock::Mono;
use std::time::Duration;

/// The interval between two steps.
pub(super) const INTERVAL: Duration = Duration::from_millis(10);
/// The bytes of a step beside a lightly loaded journal.
const STEP_MIN: u64 = 512 << 10;
/// The journal counts as idle after this long without a write.
const IDLE_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DeletionPacer {
    last_step: Mono,
    journal_active: Mono,
    /// The totals at the last step.
    journal_bytes: u64,
    /// Bytes that merges have written since the last step.
    merged: u64,
}

impl DeletionPacer {
    /// Records output of a merge, whose inputs will have to be freed. Returns whether a step is due.
    pub(super) fn merged(&mut self, bytes: usize, now: Mono) -> bool {
        self.merged += bytes as u64;
        now >= self.last_step + INTERVAL
    }

    /// Returns the bytes to free now, a multiple of the page size. Deletion is always faster than writing, so
    /// that it cannot fall behind. `journal_bytes` is the total written to the journal.
    pub(super) fn step(&mut self, journal_bytes: u64, now: Mono) -> u64 {
        let written = journal_bytes - std::mem::replace(&mut self.journal_bytes, journal_bytes);
        let is_first = now >= std::mem::replace(&mut self.last_step, now) + IDLE_AFTER;
        let merged = std::mem::take(&mut self.merged);
        if written > 0 {
            self.journal_active = now;
        }
        match now >= self.journal_active + IDLE_AFTER {
            true => u64::MAX,
            false if is_first => STEP_MIN,
            false => STEP_MIN.max(2 * written + merged).next_multiple_of(4096),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_the_load_and_are_unlimited_when_idle() {
        let mut pacer = DeletionPacer::default();
        let mut total = 0;
        let mut now = Duration::from_secs(60);
        let mut step = |written: u64, after: Duration| {
            total += written;
            now += after;
            pacer.step(total, now)
        };
        assert_eq!(step(1 << 30, INTERVAL), STEP_MIN, "writes before the deletion do not count");
        assert_eq!(step(40 << 10, INTERVAL), STEP_MIN);
        assert_eq!(step(3 << 20, INTERVAL), 6 << 20);
        assert_eq!(step(0, INTERVAL), STEP_MIN);
        assert_eq!(step(0, IDLE_AFTER), u64::MAX);
        assert_eq!(step(4096, INTERVAL), STEP_MIN);
    }
}
