//! Metrics of geo-replication, for each remote cluster.

use crate::stats::TopicStats;
use geminga_api::stats::ReplicatorStats;
use geminga_common::metrics::{Labels, Metric, Page};
use std::collections::BTreeMap;

const SUMS: &[Metric<ReplicatorStats>] = &[
    Metric::gauge("pulsar_replication_rate_in", "Messages received per second.", |s| s.msg_rate_in),
    Metric::gauge("pulsar_replication_rate_out", "Messages replicated per second.", |s| s.msg_rate_out),
    Metric::gauge("pulsar_replication_throughput_in", "Bytes received per second.", |s| s.msg_throughput_in),
    Metric::gauge("pulsar_replication_throughput_out", "Bytes replicated per second.", |s| {
        s.msg_throughput_out
    }),
    Metric::gauge("pulsar_replication_rate_expired", "Entries expired per second.", |s| s.msg_rate_expired),
    Metric::gauge("pulsar_replication_backlog", "Entries that wait for replication.", |s| {
        s.replication_backlog as f64
    }),
    Metric::gauge("pulsar_replication_connected_count", "Connected replicators.", |s| f64::from(s.connected)),
    Metric::gauge("pulsar_replication_disconnected_count", "Stalled replicators.", |s| {
        f64::from(!s.connected)
    }),
];

/// Adds the sums over topics, and their longest delay.
pub(super) fn add_topics(page: &mut Page, labels: &Labels, topics: &[&TopicStats]) {
    let mut clusters = BTreeMap::<&str, Vec<&ReplicatorStats>>::new();
    for (cluster, stats) in topics.iter().flat_map(|topic| &topic.replication) {
        clusters.entry(cluster).or_default().push(stats);
    }
    for (cluster, replicators) in clusters {
        let labels = labels.with("remote_cluster", cluster);
        page.add_sums(SUMS, &labels, &replicators);
        let delay = replicators.iter().map(|it| it.replication_delay_in_seconds).max().unwrap_or(0);
        let help = "Age of the oldest entry that waits for replication.";
        page.gauge("pulsar_replication_delay_in_seconds", help, &labels, delay as f64);
    }
}
