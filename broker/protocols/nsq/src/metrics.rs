//! The counters of the NSQ protocol.

use geminga_common::metrics::{Counter, Gauge, Labels, Page};

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    pub(crate) errors: Counter,
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
    pub(crate) requeued: Counter,
    pub(crate) timed_out: Counter,
}

impl Metrics {
    pub(crate) fn add_to(&self, page: &mut Page, labels: &Labels) {
        let connections = self.connections.get() as f64;
        page.gauge("geminga_nsq_connections", "Open connections to NSQ's TCP port.", labels, connections);
        for (name, help, counter) in [
            ("geminga_nsq_errors_total", "NSQ commands and HTTP requests that failed.", &self.errors),
            ("geminga_nsq_messages_received_total", "NSQ messages published.", &self.received),
            ("geminga_nsq_messages_sent_total", "NSQ messages delivered.", &self.sent),
            ("geminga_nsq_messages_requeued_total", "NSQ messages that a client requeued.", &self.requeued),
            ("geminga_nsq_messages_timed_out_total", "NSQ messages not finished in time.", &self.timed_out),
        ] {
            page.counter(name, help, labels, counter.get() as f64);
        }
    }
}
