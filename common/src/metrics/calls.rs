//! The latency and the failures of calls to another service, by operation.

use super::{Labels, LatencyHistogram, Page};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The metrics of one operation of a service.
#[derive(Debug, Default)]
pub struct CallMetrics {
    latency: LatencyHistogram,
    errors: AtomicU64,
}

/// The names and help texts of the metrics of a service.
#[derive(Clone, Copy, Debug)]
pub struct CallNames {
    /// The latency histogram.
    pub latency: (&'static str, &'static str),
    /// The counter of failed calls.
    pub errors: (&'static str, &'static str),
}

impl CallMetrics {
    /// Records the duration of a call, whether or not it failed.
    pub fn observe(&self, duration: Duration) {
        self.latency.observe(duration);
    }

    /// Counts a failed call.
    pub fn count_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    /// Adds the histogram and the counter, with the label `operation`.
    pub fn add_to(&self, page: &mut Page, names: CallNames, labels: &Labels, operation: &str) {
        let labels = labels.with("operation", operation);
        page.histogram(names.latency.0, names.latency.1, &labels, self.latency.snapshot());
        page.counter(names.errors.0, names.errors.1, &labels, self.errors.load(Relaxed) as f64);
    }
}
