//! Latency summaries in the form of Pulsar and BookKeeper: recent quantiles, and a total count and sum, in
//! milliseconds. The quantiles are estimated from a histogram during a scrape, so there is no timer.

use super::{HistogramSnapshot, Labels, LatencyHistogram, Page};
use crate::clock::Mono;
use parking_lot::Mutex;
use std::time::Duration;

/// With frequent scrapes, the quantiles cover one to two of these intervals.
const HALF_WINDOW: Duration = Duration::from_secs(30);
const QUANTILES: [(&str, f64); 7] = [
    ("0.5", 0.5),
    ("0.75", 0.75),
    ("0.95", 0.95),
    ("0.99", 0.99),
    ("0.999", 0.999),
    ("0.9999", 0.9999),
    ("1.0", 1.0),
];

/// The names of a summary's quantiles, count and sum, followed by its help text.
pub type SummaryNames = [&'static str; 4];

/// Builds the [`SummaryNames`] of a metric from its name and help text.
#[macro_export]
macro_rules! summary_names {
    ($name:literal, $help:literal) => {
        [$name, concat!($name, "_count"), concat!($name, "_sum"), $help]
    };
}

/// The bucket counts at two earlier scrapes. Empty counts stand for the start of the process.
#[derive(Debug, Default)]
struct Window {
    start: Vec<u64>,
    next_start: Vec<u64>,
    moved_at: Mono,
}

/// A latency histogram that is exported as a summary.
#[derive(Debug, Default)]
pub struct LatencySummary {
    histogram: LatencyHistogram,
    window: Mutex<Window>,
}

impl LatencySummary {
    /// Records `count` operations that each took `duration`. Takes no lock.
    pub fn observe(&self, duration: Duration, count: u64) {
        self.histogram.observe_many(duration, count);
    }

    /// The number of recorded operations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.histogram.snapshot().count()
    }

    /// Adds the summary under each of `names`. A quantile is NaN if the window has no operations.
    pub fn add_to(&self, page: &mut Page, names: &[SummaryNames], labels: &Labels, now: Mono) {
        let (total, recent) = self.read(now);
        for &[name, count, sum, help] in names {
            for (label, quantile) in QUANTILES {
                page.gauge(name, help, &labels.with("quantile", label), 1e3 * estimate(&recent, quantile));
            }
            page.counter(count, help, labels, total.count() as f64);
            page.counter(sum, help, labels, 1e3 * total.sum);
        }
    }

    /// Returns the whole histogram, and its buckets without the operations before the window.
    fn read(&self, now: Mono) -> (HistogramSnapshot, Vec<(f64, u64)>) {
        let mut window = self.window.lock();
        let total = self.histogram.snapshot();
        if now >= window.moved_at + HALF_WINDOW {
            let counts = total.buckets.iter().map(|(_, count)| *count).collect();
            window.start = std::mem::replace(&mut window.next_start, counts);
            window.moved_at = now;
        }
        let mut recent = total.buckets.clone();
        recent.iter_mut().zip(&window.start).for_each(|((_, count), before)| *count -= before);
        (total, recent)
    }
}

/// Interpolates a quantile within its bucket, as `histogram_quantile` does in Prometheus.
fn estimate(buckets: &[(f64, u64)], quantile: f64) -> f64 {
    let rank = quantile * buckets.iter().map(|(_, count)| *count as f64).sum::<f64>();
    let mut lower = 0.0;
    let mut below = 0.0;
    for &(upper, count) in buckets {
        let count = count as f64;
        if count > 0.0 && below + count >= rank {
            return if upper.is_finite() { lower + (upper - lower) * (rank - below) / count } else { lower };
        }
        lower = upper;
        below += count;
    }
    f64::NAN
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(summary: &LatencySummary, second: u64, series: &str) -> f64 {
        let mut page = Page::default();
        let names = [crate::summary_names!("t", "Time.")];
        summary.add_to(&mut page, &names, &Labels::cluster("c"), Mono::from_secs(second));
        page.encode().lines().find_map(|line| line.strip_prefix(series)).unwrap().trim().parse().unwrap()
    }

    #[test]
    fn quantiles_cover_the_last_minute_and_totals_cover_all_time() {
        let summary = LatencySummary::default();
        let median = r#"t{cluster="c",quantile="0.5"}"#;
        summary.observe(Duration::from_millis(200), 10);
        assert_eq!(scrape(&summary, 15, median).round(), 175.0);
        assert_eq!(scrape(&summary, 30, median).round(), 175.0);
        summary.observe(Duration::from_millis(40), 2);
        assert_eq!(scrape(&summary, 60, median).floor(), 37.0);
        assert!(scrape(&summary, 90, median).is_nan());
        assert_eq!(scrape(&summary, 90, r#"t_count{cluster="c"}"#), 12.0);
        assert_eq!(scrape(&summary, 90, r#"t_sum{cluster="c"}"#).round(), 2080.0);
    }

    #[test]
    fn a_quantile_beyond_the_last_bound_is_that_bound() {
        let buckets = [(1.0, 9), (2.0, 0), (f64::INFINITY, 1)];
        assert_eq!([0.9, 0.99].map(|quantile| estimate(&buckets, quantile)), [1.0, 2.0]);
    }
}
