//! The counters of the Kafka ports.

use geminga_common::metrics::{self, Counter, Gauge, Labels, Page, Registration};
use kafka_protocol::messages::ApiKey;
use std::sync::Arc;

pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    invalid_requests: Counter,
    served: Vec<ApiKey>,
    /// By API key.
    requests: Vec<Counter>,
}

impl Metrics {
    pub(crate) fn new(served: Vec<ApiKey>) -> Arc<Self> {
        let last_key = served.iter().map(|key| *key as usize).max().unwrap_or(0);
        let requests = (0..=last_key).map(|_| Counter::default()).collect();
        Arc::new(Self {
            connections: Gauge::default(),
            invalid_requests: Counter::default(),
            served,
            requests,
        })
    }

    pub(crate) fn count_request(&self, key: ApiKey) {
        self.requests[key as usize].inc();
    }

    pub(crate) fn count_invalid_request(&self) {
        self.invalid_requests.inc();
    }

    /// Adds the counters to the process's metrics page until the result is dropped.
    pub(crate) fn register(self: &Arc<Self>, cluster: &str) -> Registration {
        let counters = self.clone();
        let cluster = cluster.to_owned();
        metrics::register(move |page| counters.add_to(page, &Labels::cluster(&cluster)))
    }

    fn add_to(&self, page: &mut Page, labels: &Labels) {
        page.gauge(
            "geminga_kafka_connections",
            "Open Kafka connections.",
            labels,
            self.connections.get() as f64,
        );
        let help = "Kafka connections closed because of a malformed, oversized or unsupported request.";
        page.counter(
            "geminga_kafka_invalid_requests_total",
            help,
            labels,
            self.invalid_requests.get() as f64,
        );
        for &key in &self.served {
            let labels = labels.with("api", format_args!("{key:?}"));
            let count = self.requests[key as usize].get() as f64;
            page.counter("geminga_kafka_requests_total", "Kafka requests received.", &labels, count);
        }
    }
}
