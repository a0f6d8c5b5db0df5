//! The counters of the AMQP protocol.

use geminga_common::metrics::{Counter, Gauge, Labels, Page};

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    pub(crate) channels: Gauge,
    pub(crate) consumers: Gauge,
    pub(crate) links: Gauge,
    pub(crate) waiting_links: Gauge,
    pub(crate) exceptions: Counter,
    pub(crate) received: Counter,
    pub(crate) unroutable: Counter,
    pub(crate) refused: Counter,
    pub(crate) sent: Counter,
    pub(crate) dead_lettered: Counter,
}

impl Metrics {
    pub(crate) fn add_to(&self, page: &mut Page, labels: &Labels) {
        let mut gauge = |name, help, gauge: &Gauge| page.gauge(name, help, labels, gauge.get() as f64);
        gauge("geminga_amqp_connections", "Open AMQP connections.", &self.connections);
        gauge("geminga_amqp_channels", "Open AMQP channels and sessions.", &self.channels);
        gauge("geminga_amqp_consumers", "AMQP consumers connected to this broker.", &self.consumers);
        gauge("geminga_amqp_links", "Attached links of AMQP 1.0.", &self.links);
        gauge(
            "geminga_amqp_links_waiting",
            "Links that wait for their client or for storage.",
            &self.waiting_links,
        );
        let mut counter = |name, help, it: &Counter| page.counter(name, help, labels, it.get() as f64);
        counter(
            "geminga_amqp_exceptions_total",
            "AMQP channels and connections closed with an error.",
            &self.exceptions,
        );
        counter("geminga_amqp_messages_received_total", "AMQP messages published.", &self.received);
        counter(
            "geminga_amqp_messages_unroutable_total",
            "AMQP messages that matched no queue.",
            &self.unroutable,
        );
        counter("geminga_amqp_messages_refused_total", "AMQP messages that a queue refused.", &self.refused);
        counter("geminga_amqp_messages_sent_total", "AMQP messages delivered.", &self.sent);
        counter(
            "geminga_amqp_messages_dead_lettered_total",
            "AMQP messages sent to a dead-letter exchange.",
            &self.dead_lettered,
        );
    }
}
