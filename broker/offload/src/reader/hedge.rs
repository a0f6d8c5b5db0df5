//! The policy for hedged reads. A request is hedged when it takes three times the median; at most one request
//! in eight is hedged. No I/O; the caller passes the time.
//!
//! Object stores serve some requests slowly at random, and one slow request stalls its reader for a whole run
//! of blocks. The threshold uses the median because as many as one request in ten may be slow, which a high
//! percentile would hide. If all requests are slow, the median rises and nothing is hedged.

use std::collections::VecDeque;
use std::time::Duration;

/// A request is slow when it takes this multiple of the median.
const LATE: u32 = 3;
/// Lower bound of the threshold.
const SHORTEST: Duration = Duration::from_millis(50);
/// Minimum samples for a median, and maximum samples kept.
const SEEN: (usize, usize) = (8, 64);
/// Hedge budget that each request earns, in thousandths of a hedged request. Capped at `BUDGET_MAX`.
const EARNED: u32 = 125;
const SAVED_MAX: u32 = 4_000;
/// Transfer speed is measured as the time for this many bytes.
const STEP: u64 = 1 << 20;

/// Recent durations and their median.
#[derive(Debug, Default)]
struct Usual(VecDeque<Duration>, Option<Duration>);

impl Usual {
    fn add(&mut self, took: Duration) {
        if self.0.len() == SEEN.1 {
            self.0.pop_front();
        }
        self.0.push_back(took);
        if self.0.len() >= SEEN.0 {
            let mut all: Vec<_> = self.0.iter().copied().collect();
            let middle = all.len() / 2;
            self.1 = Some(*all.select_nth_unstable(middle).1);
        }
    }

    fn get(&self) -> Option<Duration> {
        self.1
    }
}

/// How far a request has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    /// Bytes received.
    pub(super) came: u64,
    /// Bytes outstanding.
    pub(super) left: u64,
}

/// Latency medians and the hedge budget.
#[derive(Debug)]
pub(super) struct Hedge {
    first_byte: Usual,
    /// Time to transfer [`STEP`] bytes after the first byte.
    step: Usual,
    saved: u32,
}

impl Default for Hedge {
    fn default() -> Self {
        Self { first_byte: Usual::default(), step: Usual::default(), saved: SAVED_MAX / 2 }
    }
}

impl Hedge {
    /// Records that a request was sent.
    pub(super) fn sent(&mut self) {
        self.saved = (self.saved + EARNED).min(SAVED_MAX);
    }

    /// Records a time to first byte.
    pub(super) fn answered(&mut self, took: Duration) {
        self.first_byte.add(took);
    }

    /// Records the transfer speed of a finished or dropped request; `took` counts from the first byte.
    /// Ignores transfers shorter than [`STEP`].
    pub(super) fn ended(&mut self, came: u64, took: Duration) {
        if came >= STEP {
            self.step.add(took.mul_f64(STEP as f64 / came as f64));
        }
    }

    /// Returns the elapsed time at which a request that has received `received` bytes counts as slow. Time
    /// counts from the first byte, or from sending if there is none yet. Returns `None` if there are too few
    /// samples.
    pub(super) fn patience(&self, came: u64) -> Option<Duration> {
        let usual = match came {
            0 => self.first_byte.get()?,
            _ => self.step.get()?.mul_f64((came + STEP) as f64 / STEP as f64),
        };
        Some((usual * LATE).max(SHORTEST))
    }

    /// Decides whether to hedge a request, and charges the budget if so. `took` counts as for
    /// [`Self::threshold`]. A request is not hedged if it would finish about as soon as a new one.
    pub(super) fn again(&mut self, progress: Progress, took: Duration) -> bool {
        let Progress { came, left } = progress;
        let is_late = self.patience(came).is_some_and(|patience| took >= patience);
        let (Some(first), Some(step)) = (self.first_byte.get(), self.step.get()) else { return false };
        let anew = first + step.mul_f64(left as f64 / STEP as f64);
        let helps = came == 0 || took.mul_f64(left as f64 / came as f64) > anew * 2;
        let saved = self.saved.checked_sub(1000).filter(|_| is_late && helps);
        self.saved = saved.unwrap_or(self.saved);
        saved.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Samples of 30 ms and 80 MB/s, with one request in ten at 4 MB/s.
    fn seen() -> Hedge {
        let mut hedge = Hedge::default();
        for nth in 0..40 {
            hedge.answered(30 * MS);
            hedge.ended(16 << 20, if nth % 10 == 3 { 4_000 * MS } else { 200 * MS });
        }
        hedge
    }

    #[test]
    fn what_is_usual_is_known_after_some_requests_and_slow_ones_do_not_change_it() {
        let mut hedge = Hedge::default();
        let all = Progress { came: 0, left: 16 << 20 };
        assert_eq!((hedge.patience(0), hedge.patience(1)), (None, None));
        assert!(!hedge.again(all, Duration::MAX), "too few samples");
        hedge = seen();
        assert_eq!(hedge.patience(0), Some(90 * MS));
        assert_eq!(hedge.patience(1 << 20), Some(75 * MS));
        assert_eq!(hedge.patience(7 << 20), Some(300 * MS));
        for _ in 0..SEEN.1 {
            hedge.ended(16 << 20, 4_000 * MS);
        }
        assert_eq!(hedge.patience(7 << 20), Some(6_000 * MS), "all are slow now");
    }

    #[test]
    fn what_is_late_is_asked_for_again_unless_it_is_nearly_there() {
        let mut hedge = seen();
        let told = |hedge: &mut Hedge, came: u64, took: u32| {
            hedge.again(Progress { came: came << 10, left: (16 << 20) - (came << 10) }, took * MS)
        };
        assert!(!told(&mut hedge, 0, 89));
        assert!(told(&mut hedge, 0, 90), "no first byte");
        assert!(!told(&mut hedge, 300, 40));
        assert!(told(&mut hedge, 300, 75), "4 MB/s");
        assert!(!told(&mut hedge, 16_300, 4_000), "the last 84 KiB arrive before a hedged request would");
    }

    #[test]
    fn one_request_of_eight_may_be_sent_twice() {
        let (mut hedge, mut twice) = (seen(), 0);
        for _ in 0..8_000 {
            hedge.sent();
            twice += u32::from(hedge.again(Progress { came: 0, left: 1 << 20 }, 1_000 * MS));
        }
        assert!((1_000..=1_004).contains(&twice), "{twice}");
    }
}
