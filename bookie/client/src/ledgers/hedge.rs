//! The hedged read policy: ask a second bookie after the 95th percentile latency of the read class, in at
//! most one of twenty reads.
//!
//! A slow bookie then delays a read by that percentile instead of a full timeout. The budget keeps a
//! cluster-wide slowdown from doubling the read load. Without budget, the second bookie is asked only after
//! [`HEDGE_DELAY_MAX`].

use crate::rpc::ReadClass;
use parking_lot::Mutex;
use std::time::Duration;

/// After this delay, a read asks the next bookie even if the budget for hedged reads is used up.
pub(super) const HEDGE_DELAY_MAX: Duration = Duration::from_secs(3);
/// The minimum delay before a read also asks a second bookie. Also used until there are enough latency
/// samples.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(2);
const HEDGE_DELAY_DEFAULT: Duration = Duration::from_millis(100);
const SAMPLES_MIN: u32 = 64;
/// At this many latency samples, the histogram's counts are halved so that old samples lose weight.
const SAMPLES_MAX: u32 = 4096;
/// Each read earns this many thousandths of a hedged read (an extra request to a second bookie). The next
/// constant caps the total that can be saved up.
const BUDGET_PER_READ: u32 = 50;
const BUDGET_MAX: u32 = 10_000;
/// The histogram has four buckets per power of two, starting at 4 µs.
const BUCKETS: usize = 4 * 26;

#[derive(Debug)]
struct Class {
    counts: [u32; BUCKETS],
    samples: u32,
    budget: u32,
}

impl Default for Class {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], samples: 0, budget: BUDGET_MAX / 2 }
    }
}

/// Decides when a slow read also asks a second bookie. For each read priority class, it keeps a latency
/// histogram and a budget that limits such extra requests.
#[derive(Debug, Default)]
pub(crate) struct Hedge([Mutex<Class>; 3]);

fn bucket(took: Duration) -> usize {
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(4);
    let octave = micros.ilog2();
    // The two bits after the highest set bit select one of the four buckets of this power of two.
    let quarter = (micros >> (octave - 2)) & 3;
    ((octave as usize - 2) * 4 + quarter as usize).min(BUCKETS - 1)
}

/// Returns the upper latency bound of a histogram bucket.
fn end(bucket: usize) -> Duration {
    let octave = bucket / 4;
    let quarter = bucket as u64 % 4;
    Duration::from_micros((5 + quarter) << octave)
}

impl Hedge {
    fn class(&self, class: ReadClass) -> &Mutex<Class> {
        &self.0[match class {
            ReadClass::Tail => 0,
            ReadClass::CatchUp => 1,
            ReadClass::Repair => 2,
        }]
    }

    /// Called at the start of a read. Returns the delay before asking a second bookie, and increases the
    /// budget that limits such extra requests.
    pub(super) fn begin(&self, class: ReadClass) -> Duration {
        let mut class = self.class(class).lock();
        class.budget = (class.budget + BUDGET_PER_READ).min(BUDGET_MAX);
        if class.samples < SAMPLES_MIN {
            return HEDGE_DELAY_DEFAULT;
        }
        let mut below = 0;
        let rank = class.samples - class.samples / 20;
        let at = class.counts.iter().position(|count| {
            below += count;
            below >= rank
        });
        at.map_or(HEDGE_DELAY_DEFAULT, end).clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
    }

    /// Records the latency of a successful read.
    pub(super) fn found(&self, class: ReadClass, took: Duration) {
        let mut class = self.class(class).lock();
        class.counts[bucket(took)] += 1;
        class.samples += 1;
        if class.samples >= SAMPLES_MAX {
            class.counts.iter_mut().for_each(|count| *count /= 2);
            class.samples = class.counts.iter().sum();
        }
    }

    /// Charges one extra request to a second bookie to the budget for such requests. Returns false if the
    /// budget is exhausted.
    pub(super) fn spend(&self, class: ReadClass) -> bool {
        let mut class = self.class(class).lock();
        let left = class.budget.checked_sub(1000);
        class.budget = left.unwrap_or(class.budget);
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_a_quarter_of_a_doubling_wide() {
        for micros in (4..5000).chain([1 << 20, (1 << 27) - 1]) {
            let took = Duration::from_micros(micros);
            let end = end(bucket(took));
            assert!(
                end > took && end <= took.mul_f64(1.26) + Duration::from_micros(1),
                "{took:?} below {end:?}"
            );
        }
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
        assert_eq!(bucket(Duration::ZERO), 0);
    }

    #[test]
    fn percentile_is_per_class_and_old_samples_decay() {
        let hedge = Hedge::default();
        assert_eq!(hedge.begin(ReadClass::Tail), HEDGE_DELAY_DEFAULT);
        for n in 0..1000 {
            let millis = if n % 100 < 6 { 80 } else { 5 };
            hedge.found(ReadClass::Tail, Duration::from_millis(millis));
        }
        let after = hedge.begin(ReadClass::Tail);
        assert!(after > Duration::from_millis(79) && after < Duration::from_millis(110), "{after:?}");
        assert_eq!(hedge.begin(ReadClass::CatchUp), HEDGE_DELAY_DEFAULT, "not of this class");
        (0..20_000).for_each(|_| hedge.found(ReadClass::Tail, Duration::from_millis(5)));
        assert!(hedge.begin(ReadClass::Tail) < Duration::from_millis(8));
    }

    #[test]
    fn budget_allows_one_hedge_in_twenty_reads() {
        let hedge = Hedge::default();
        let mut asked = 0;
        for _ in 0..10_000 {
            hedge.begin(ReadClass::Tail);
            asked += u32::from(hedge.spend(ReadClass::Tail));
        }
        assert!((500..=510).contains(&asked), "{asked}");
    }
}
