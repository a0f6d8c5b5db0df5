//! The counters of the RocketMQ protocol.

use geminga_common::metrics::{self, Gauge, Labels, Page};

/// An index into [`COUNTERS`].
#[derive(Clone, Copy)]
pub(crate) enum Counter {
    Errors,
    Received,
    Sent,
    DeadLettered,
    Committed,
    RolledBack,
    Checks,
}

const COUNTERS: [(&str, &str); 7] = [
    ("geminga_rocketmq_errors_total", "RocketMQ calls that failed."),
    ("geminga_rocketmq_messages_received_total", "RocketMQ messages stored, including half messages."),
    ("geminga_rocketmq_messages_sent_total", "RocketMQ messages delivered."),
    ("geminga_rocketmq_messages_dead_lettered_total", "RocketMQ messages moved to a dead-letter topic."),
    ("geminga_rocketmq_transactions_committed_total", "RocketMQ half messages committed."),
    ("geminga_rocketmq_transactions_rolled_back_total", "RocketMQ half messages rolled back or expired."),
    ("geminga_rocketmq_transaction_checks_total", "Check-backs sent to RocketMQ producers."),
];

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    counters: [metrics::Counter; COUNTERS.len()],
}

impl Metrics {
    pub(crate) fn count(&self, counter: Counter, amount: usize) {
        self.counters[counter as usize].inc_by(amount as u64);
    }

    pub(crate) fn add_to(&self, page: &mut Page, labels: &Labels) {
        let connections = self.connections.get();
        page.gauge("geminga_rocketmq_connections", "Open RocketMQ connections.", labels, connections as f64);
        for ((name, help), value) in COUNTERS.into_iter().zip(&self.counters) {
            page.counter(name, help, labels, value.get() as f64);
        }
    }
}
