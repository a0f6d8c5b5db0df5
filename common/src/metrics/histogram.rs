//! Histograms with fixed buckets. Recording a value takes two atomic additions, no lock and no allocation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the latency buckets, in microseconds.
const LATENCY_BOUNDS: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];
/// Upper bounds of the size buckets, in bytes.
const SIZE_BOUNDS: [u64; 9] =
    [256, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20];

/// The state of a histogram, for [`Page::histogram`](super::Page::histogram).
#[derive(Clone, PartialEq, Debug)]
pub struct HistogramSnapshot {
    pub(super) sum: f64,
    /// Upper bound and count of each bucket. The counts are not cumulative, and the last bound is infinite.
    pub(super) buckets: Vec<(f64, u64)>,
}

impl HistogramSnapshot {
    /// The number of recorded values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }

    /// The upper bound and count of each bucket. The counts are not cumulative, and the last bound is infinite.
    #[must_use]
    pub fn buckets(&self) -> &[(f64, u64)] {
        &self.buckets
    }
}

#[derive(Debug)]
struct Buckets<const N: usize> {
    counts: [AtomicU64; N],
    /// Number of recorded values that exceed the upper bound of the last bucket.
    overflow: AtomicU64,
    sum: AtomicU64,
}

impl<const N: usize> Default for Buckets<N> {
    fn default() -> Self {
        Self { counts: [const { AtomicU64::new(0) }; N], overflow: AtomicU64::new(0), sum: AtomicU64::new(0) }
    }
}

impl<const N: usize> Buckets<N> {
    fn observe(&self, bounds: &[u64; N], value: u64, count: u64) {
        let index = bounds.partition_point(|bound| *bound < value);
        self.counts.get(index).unwrap_or(&self.overflow).fetch_add(count, Ordering::Relaxed);
        self.sum.fetch_add(value.saturating_mul(count), Ordering::Relaxed);
    }

    /// Reads the bucket counts and the sum, dividing `bounds` and the sum by `scale` to get the exported
    /// unit. The sum may miss values that are being recorded right now.
    fn snapshot(&self, bounds: &[u64; N], scale: f64) -> HistogramSnapshot {
        let bounds = bounds.iter().map(|bound| *bound as f64 / scale).chain([f64::INFINITY]);
        let counts = self.counts.iter().chain([&self.overflow]).map(|count| count.load(Ordering::Relaxed));
        let buckets = bounds.zip(counts).collect();
        HistogramSnapshot { sum: self.sum.load(Ordering::Relaxed) as f64 / scale, buckets }
    }
}

/// A histogram of durations from 50 µs to 10 s, exported in seconds.
#[derive(Debug, Default)]
pub struct LatencyHistogram(Buckets<{ LATENCY_BOUNDS.len() }>);

impl LatencyHistogram {
    /// Records a duration, truncated to microseconds.
    pub fn observe(&self, duration: Duration) {
        self.observe_many(duration, 1);
    }

    pub(super) fn observe_many(&self, duration: Duration, count: u64) {
        self.0.observe(&LATENCY_BOUNDS, u64::try_from(duration.as_micros()).unwrap_or(u64::MAX), count);
    }

    /// Reads the histogram's bucket counts and sum, in seconds.
    #[must_use]
    pub fn snapshot(&self) -> HistogramSnapshot {
        self.0.snapshot(&LATENCY_BOUNDS, 1e6)
    }
}

/// A histogram of sizes from 256 B to 16 MiB, exported in bytes.
#[derive(Debug, Default)]
pub struct SizeHistogram(Buckets<{ SIZE_BOUNDS.len() }>);

impl SizeHistogram {
    /// Records a size.
    pub fn observe(&self, bytes: u64) {
        self.0.observe(&SIZE_BOUNDS, bytes, 1);
    }

    /// Reads the histogram's bucket counts and sum, in bytes.
    #[must_use]
    pub fn snapshot(&self) -> HistogramSnapshot {
        self.0.snapshot(&SIZE_BOUNDS, 1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Labels, Page};

    #[test]
    fn buckets_include_their_bound_and_are_exported_cumulatively() {
        let histogram = LatencyHistogram::default();
        for micros in [0, 1_000, 1_001, 59_997_999] {
            histogram.observe(Duration::from_micros(micros));
        }
        let mut page = Page::default();
        page.histogram("t_seconds", "Time.", &Labels::cluster("c"), histogram.snapshot());
        let text = page.encode();
        for line in [
            "# TYPE t_seconds histogram",
            r#"t_seconds_bucket{cluster="c",le="0.0005"} 1"#,
            r#"t_seconds_bucket{cluster="c",le="0.001"} 2"#,
            r#"t_seconds_bucket{cluster="c",le="10"} 3"#,
            r#"t_seconds_bucket{cluster="c",le="+Inf"} 4"#,
            r#"t_seconds_sum{cluster="c"} 60.0"#,
            r#"t_seconds_count{cluster="c"} 4"#,
        ] {
            assert!(text.lines().any(|found| found == line), "no {line} in {text}");
        }
    }
}
