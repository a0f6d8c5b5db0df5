//! Schedules the early close of an under-replicated open ledger, because only closed ledgers are repaired. No
//! I/O.
//!
//! The close comes a few seconds, plus jitter, after every missing bookie of the ensemble was replaced. The
//! delay doubles with each repeat, so that a flapping bookie does not cause constant rollovers. A healthy
//! ledger has no deadline and needs no timer.

use geminga_common::clock::Mono;
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use std::time::Duration;

/// The delay before an under-replicated open ledger is closed. Random jitter makes it up to twice as long.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(300));
/// The backoff of early rollovers resets after this long without one.
const QUIET: Duration = Duration::from_secs(1200);

/// Schedules the early close of the open ledger of one topic or cursor log.
#[derive(Debug, Default)]
pub(crate) struct RepairRoll {
    due: Option<Mono>,
    rolled: Option<Mono>,
    times: u32,
}

impl RepairRoll {
    /// Records whether the open ledger lacks copies and has a full ensemble again. If that stops being true,
    /// for example because another bookie is lost, the wait starts over.
    pub(crate) fn observe(&mut self, wanted: bool, now: Mono, rng: &mut Rng) {
        if !wanted {
            self.due = None;
        } else if self.due.is_none() {
            if self.rolled.is_none_or(|rolled| now >= rolled + QUIET) {
                self.times = 0;
            }
            let delay = BACKOFF.bound(self.times);
            let chance = Duration::from_millis(rng.below(delay.as_millis() as u64 + 1));
            self.due = Some(now + delay + chance);
        }
    }

    /// When the under-replicated open ledger is to be closed; `None` if no early close is scheduled.
    pub(crate) fn due(&self) -> Option<Mono> {
        self.due
    }

    /// Whether the under-replicated open ledger is to be closed now.
    pub(crate) fn is_due(&self, now: Mono) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Records that the under-replicated ledger is being closed early.
    pub(crate) fn rolled(&mut self, now: Mono) {
        *self = Self { due: None, rolled: Some(now), times: self.times + 1 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_and_resets_after_a_quiet_period() {
        let mut roll = RepairRoll::default();
        let mut rng = Rng::seeded(1);
        let mut now = Duration::from_secs(100);
        roll.observe(false, now, &mut rng);
        assert_eq!(roll.due(), None, "healthy: no timer");
        let mut delays = Vec::new();
        for _ in 0..9 {
            roll.observe(true, now, &mut rng);
            let due = roll.due().unwrap();
            delays.push((due - now).as_secs_f64());
            assert!(!roll.is_due(due - Duration::from_millis(1)) && roll.is_due(due));
            now = due;
            roll.rolled(now);
        }
        assert!((3.0..=6.0).contains(&delays[0]) && (6.0..=12.0).contains(&delays[1]), "{delays:?}");
        assert!(delays[8] <= 600.0, "{delays:?}");
        // Losing another bookie restarts the delay before the early close.
        roll.observe(true, now, &mut rng);
        roll.observe(false, now, &mut rng);
        assert_eq!(roll.due(), None);
        now += QUIET;
        roll.observe(true, now, &mut rng);
        assert!(roll.due().unwrap() <= now + 2 * BACKOFF.first);
    }
}
