//! The policy for hedged reads: when to send a duplicate of a slow request. A request is hedged when it takes
//! three times the median; at most one request in eight is hedged. No I/O; the caller passes the time.
//!
//! Object stores serve some requests slowly at random, and one slow request stalls its reader for a whole run
//! of blocks. The threshold uses the median because as many as one request in ten may be slow, which a high
//! percentile would hide. If all requests are slow, the median rises and nothing is hedged.

use std::collections::VecDeque;
use std::time::Duration;

/// An object store request is slow when it takes this multiple of the median time of recent requests.
const SLOW_FACTOR: u32 = 3;
/// A request never counts as slow before this time has passed.
const THRESHOLD_MIN: Duration = Duration::from_millis(50);
/// Minimum samples for a median, and maximum samples kept.
const SAMPLES: (usize, usize) = (8, 64);
/// The allowance for hedged (duplicate) requests that each request earns, in thousandths of a request. The
/// total is capped at `BUDGET_MAX`.
const BUDGET_PER_REQUEST: u32 = 125;
const BUDGET_MAX: u32 = 4_000;
/// Transfer speed is measured as the time for this many bytes.
const STEP: u64 = 1 << 20;

/// Recent durations and their median.
#[derive(Debug, Default)]
struct Median(VecDeque<Duration>, Option<Duration>);

impl Median {
    fn add(&mut self, took: Duration) {
        if self.0.len() == SAMPLES.1 {
            self.0.pop_front();
        }
        self.0.push_back(took);
        if self.0.len() >= SAMPLES.0 {
            let mut all: Vec<_> = self.0.iter().copied().collect();
            let middle = all.len() / 2;
            self.1 = Some(*all.select_nth_unstable(middle).1);
        }
    }

    fn get(&self) -> Option<Duration> {
        self.1
    }
}

/// How much of a GET response has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    /// Bytes of the GET response that have arrived.
    pub(super) received: u64,
    /// Bytes of the GET response that have not arrived yet.
    pub(super) left: u64,
}

/// Recent latencies and the remaining allowance, which decide whether a slow request is sent again (hedged).
#[derive(Debug)]
pub(super) struct Hedge {
    first_byte: Median,
    /// The median time that recent responses took per [`STEP`] bytes, not counting the wait for the first
    /// byte.
    step: Median,
    budget: u32,
}

impl Default for Hedge {
    fn default() -> Self {
        Self { first_byte: Median::default(), step: Median::default(), budget: BUDGET_MAX / 2 }
    }
}

impl Hedge {
    /// Records that a request was sent, which adds to the allowance for duplicating slow requests.
    pub(super) fn sent(&mut self) {
        self.budget = (self.budget + BUDGET_PER_REQUEST).min(BUDGET_MAX);
    }

    /// Records how long a request waited for the first byte of its response.
    pub(super) fn answered(&mut self, took: Duration) {
        self.first_byte.add(took);
    }

    /// Records the transfer speed of a finished or dropped request; `took` counts from the first byte.
    /// Ignores transfers shorter than [`STEP`].
    pub(super) fn ended(&mut self, received: u64, took: Duration) {
        if received >= STEP {
            self.step.add(took.mul_f64(STEP as f64 / received as f64));
        }
    }

    /// Returns the elapsed time at which a request that has received `received` bytes counts as slow. Time
    /// counts from the first byte, or from sending if there is none yet. Returns `None` if there are too few
    /// samples.
    pub(super) fn threshold(&self, received: u64) -> Option<Duration> {
        let median = match received {
            0 => self.first_byte.get()?,
            _ => self.step.get()?.mul_f64((received + STEP) as f64 / STEP as f64),
        };
        Some((median * SLOW_FACTOR).max(THRESHOLD_MIN))
    }

    /// Decides whether to send a duplicate of a slow request, and deducts it from the allowance if so. `took`
    /// counts as for [`Self::threshold`]. A request that would finish about as soon as a new one is not
    /// duplicated.
    pub(super) fn should_hedge(&mut self, progress: Progress, took: Duration) -> bool {
        let Progress { received, left } = progress;
        let is_late = self.threshold(received).is_some_and(|threshold| took >= threshold);
        let (Some(first), Some(step)) = (self.first_byte.get(), self.step.get()) else { return false };
        let anew = first + step.mul_f64(left as f64 / STEP as f64);
        let helps = received == 0 || took.mul_f64(left as f64 / received as f64) > anew * 2;
        let budget = self.budget.checked_sub(1000).filter(|_| is_late && helps);
        self.budget = budget.unwrap_or(self.budget);
        budget.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A policy that has seen requests with 30 ms latency at 80 MB/s, and one in ten at 4 MB/s.
    fn seen() -> Hedge {
        let mut hedge = Hedge::default();
        for nth in 0..40 {
            hedge.answered(30 * MS);
            hedge.ended(16 << 20, if nth % 10 == 3 { 4_000 * MS } else { 200 * MS });
        }
        hedge
    }

    #[test]
    fn the_threshold_follows_the_median() {
        let mut hedge = Hedge::default();
        let all = Progress { received: 0, left: 16 << 20 };
        assert_eq!((hedge.threshold(0), hedge.threshold(1)), (None, None));
        assert!(!hedge.should_hedge(all, Duration::MAX), "too few samples");
        hedge = seen();
        assert_eq!(hedge.threshold(0), Some(90 * MS));
        assert_eq!(hedge.threshold(1 << 20), Some(75 * MS));
        assert_eq!(hedge.threshold(7 << 20), Some(300 * MS));
        for _ in 0..SAMPLES.1 {
            hedge.ended(16 << 20, 4_000 * MS);
        }
        assert_eq!(hedge.threshold(7 << 20), Some(6_000 * MS), "all are slow now");
    }

    #[test]
    fn slow_requests_are_hedged_unless_nearly_done() {
        let mut hedge = seen();
        let hedges = |hedge: &mut Hedge, received: u64, took: u32| {
            hedge.should_hedge(
                Progress { received: received << 10, left: (16 << 20) - (received << 10) },
                took * MS,
            )
        };
        assert!(!hedges(&mut hedge, 0, 89));
        assert!(hedges(&mut hedge, 0, 90), "no first byte");
        assert!(!hedges(&mut hedge, 300, 40));
        assert!(hedges(&mut hedge, 300, 75), "4 MB/s");
        assert!(!hedges(&mut hedge, 16_300, 4_000), "the last 84 KiB arrive before a hedged request would");
    }

    #[test]
    fn at_most_one_request_in_eight_is_hedged() {
        let mut hedge = seen();
        let mut twice = 0;
        for _ in 0..8_000 {
            hedge.sent();
            twice += u32::from(hedge.should_hedge(Progress { received: 0, left: 1 << 20 }, 1_000 * MS));
        }
        assert!((1_000..=1_004).contains(&twice), "{twice}");
    }
}
