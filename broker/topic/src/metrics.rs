//! The broker-wide latency summaries of publishes, lookups and topic loads, under Pulsar's names.

use geminga_broker_rules::TopicError;
use geminga_common::clock::Mono;
use geminga_common::metrics::{Labels, LatencySummary, Page, SummaryNames};
use geminga_common::summary_names;
use geminga_common::trace::SpanLimiter;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const PUBLISH: &[SummaryNames] = &[
    summary_names!("pulsar_broker_publish_latency", "Publish latency of entries, in milliseconds."),
    summary_names!("pulsar_instance_publish_latency", "An older name of pulsar_broker_publish_latency."),
];
const LOOKUP: &[SummaryNames] =
    &[summary_names!("pulsar_broker_lookup", "Duration of successful lookups, in milliseconds.")];
const TOPIC_LOAD: &[SummaryNames] =
    &[summary_names!("pulsar_topic_load_times", "Duration of successful topic loads, in milliseconds.")];

#[derive(Default)]
pub struct Outcomes {
    latency: LatencySummary,
    failures: AtomicU64,
}

impl Outcomes {
    /// Records an operation. Asking for a topic that does not exist is not a failure of the broker.
    pub fn record<T>(&self, result: &Result<T, TopicError>, took: Duration) {
        match result {
            Ok(_) => self.latency.observe(took, 1),
            Err(TopicError::NotFound(_)) => {}
            Err(_) => drop(self.failures.fetch_add(1, Relaxed)),
        }
    }
}

#[derive(Default)]
pub struct BrokerMetrics {
    pub(crate) publishes: LatencySummary,
    pub(crate) publish_spans: SpanLimiter,
    pub lookups: Outcomes,
    pub(crate) topic_loads: Outcomes,
}

impl BrokerMetrics {
    pub fn add_to(&self, page: &mut Page, labels: &Labels, now: Mono) {
        self.publishes.add_to(page, PUBLISH, labels, now);
        self.lookups.latency.add_to(page, LOOKUP, labels, now);
        self.topic_loads.latency.add_to(page, TOPIC_LOAD, labels, now);
        for (name, help, outcomes) in [
            ("pulsar_broker_lookup_failures_total", "Failed lookups.", &self.lookups),
            ("pulsar_topic_load_failed_count", "Failed topic loads.", &self.topic_loads),
        ] {
            page.counter(name, help, labels, outcomes.failures.load(Relaxed) as f64);
        }
    }
}
