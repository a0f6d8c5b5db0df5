//! The counters of the MQTT protocol.

use geminga_common::metrics::{Counter, Gauge, Labels, Page};

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    pub(crate) relayed: Gauge,
    pub(crate) invalid_packets: Counter,
    pub(crate) received: Counter,
    pub(crate) refused: Counter,
    pub(crate) denied: Counter,
    pub(crate) sent: Counter,
    pub(crate) oversized: Counter,
    pub(crate) dropped: Counter,
}

impl Metrics {
    pub(crate) fn add_to(&self, page: &mut Page, labels: &Labels, sessions: usize) {
        page.gauge(
            "geminga_mqtt_connections",
            "Open MQTT connections.",
            labels,
            self.connections.get() as f64,
        );
        let help = "MQTT connections that this broker relays to the owner of their session.";
        page.gauge("geminga_mqtt_relayed_connections", help, labels, self.relayed.get() as f64);
        page.gauge("geminga_mqtt_sessions", "MQTT sessions on this broker.", labels, sessions as f64);
        let help = "MQTT connections closed because of a malformed or oversized packet.";
        page.counter("geminga_mqtt_invalid_packets_total", help, labels, self.invalid_packets.get() as f64);
        let help = "PUBLISH packets received.";
        page.counter("geminga_mqtt_messages_received_total", help, labels, self.received.get() as f64);
        let help = "MQTT messages and wills that were refused.";
        page.counter("geminga_mqtt_messages_refused_total", help, labels, self.refused.get() as f64);
        let help =
            "MQTT messages that their client may not publish, and that were dropped without telling it.";
        page.counter("geminga_mqtt_messages_denied_total", help, labels, self.denied.get() as f64);
        page.counter(
            "geminga_mqtt_messages_sent_total",
            "PUBLISH packets sent.",
            labels,
            self.sent.get() as f64,
        );
        let help = "MQTT messages skipped because they exceed a subscriber's Maximum Packet Size.";
        page.counter("geminga_mqtt_messages_oversized_total", help, labels, self.oversized.get() as f64);
        let help = "MQTT messages dropped from the full queues of sessions that have been offline for too long, or hold too much.";
        page.counter("geminga_mqtt_messages_dropped_total", help, labels, self.dropped.get() as f64);
    }
}
