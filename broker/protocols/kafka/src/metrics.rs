//! The counters of the Kafka ports.

use geminga_common::metrics::{self, Labels, Page, Registration};
use kafka_protocol::messages::ApiKey;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub(crate) struct Metrics {
    connections: AtomicU64,
    invalid_requests: AtomicU64,
    served: Vec<ApiKey>,
    /// By API key.
    requests: Vec<AtomicU64>,
}

/// Counts a connection as open until it is dropped.
pub(crate) struct OpenConnection<'a>(&'a Metrics);

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
    }
}

impl Metrics {
    pub(crate) fn new(served: Vec<ApiKey>) -> Arc<Self> {
        let last_key = served.iter().map(|key| *key as usize).max().unwrap_or(0);
        let requests = (0..=last_key).map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self {
            connections: AtomicU64::new(0),
            invalid_requests: AtomicU64::new(0),
            served,
            requests,
        })
    }

    pub(crate) fn count_connection(&self) -> OpenConnection<'_> {
        self.connections.fetch_add(1, Relaxed);
        OpenConnection(self)
    }

    pub(crate) fn count_request(&self, key: ApiKey) {
        self.requests[key as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn count_invalid_request(&self) {
        self.invalid_requests.fetch_add(1, Relaxed);
    }

    /// Adds the counters to the process's metrics page until the result is dropped.
    pub(crate) fn register(self: &Arc<Self>, cluster: &str) -> Registration {
        let counters = self.clone();
        let cluster = cluster.to_owned();
        metrics::register(move |page| counters.add_to(page, &Labels::cluster(&cluster)))
    }

    fn add_to(&self, page: &mut Page, labels: &Labels) {
        let read = |counter: &AtomicU64| counter.load(Relaxed) as f64;
        page.gauge("geminga_kafka_connections", "Open Kafka connections.", labels, read(&self.connections));
        let help = "Kafka connections closed because of a malformed, oversized or unsupported request.";
        page.counter("geminga_kafka_invalid_requests_total", help, labels, read(&self.invalid_requests));
        for &key in &self.served {
            let labels = labels.with("api", format_args!("{key:?}"));
            let count = read(&self.requests[key as usize]);
            page.counter("geminga_kafka_requests_total", "Kafka requests received.", &labels, count);
        }
    }
}
