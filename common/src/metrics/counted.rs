//! Gauges of open connections and the like.

use prometheus_client::metrics::gauge::Gauge;

/// Adds one to a gauge until it is dropped.
pub struct Counted(Gauge);

impl Counted {
    /// Starts to count.
    #[must_use]
    pub fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
