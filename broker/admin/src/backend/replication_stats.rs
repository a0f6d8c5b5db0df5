//! The `replication` field of a topic's stats: its own replicators, and those that publish to it.

use geminga_api::stats::ReplicatorStats;
use geminga_broker_catalog::clusters::{source_cluster, target_cluster};
use geminga_broker_rules::iso_time::iso_utc;
use geminga_broker_topic::snapshot::Snapshot;
use std::collections::BTreeMap;

pub(super) fn by_cluster(topic: &Snapshot) -> BTreeMap<String, ReplicatorStats> {
    let mut all = BTreeMap::new();
    for replicator in &topic.replicators {
        let sub =
            topic.subscriptions.iter().find(|sub| target_cluster(&sub.name) == Some(&replicator.cluster));
        let consumer = sub.and_then(|sub| sub.consumers.first());
        let stall = replicator.stall.as_ref();
        let stats = ReplicatorStats {
            msg_rate_out: replicator.rates[0],
            msg_throughput_out: replicator.rates[1],
            msg_out_count: replicator.totals[0],
            bytes_out_count: replicator.totals[1],
            msg_rate_expired: sub.map_or(0.0, |sub| sub.rates[4]),
            msg_expired_count: sub.map_or(0, |sub| sub.expired),
            replication_backlog: sub.map_or(0, |sub| sub.backlog),
            replication_delay_in_seconds: replicator.delay_ms / 1000,
            connected: stall.is_none(),
            outbound_connection: consumer.map(|consumer| consumer.address.clone()),
            outbound_connected_since: consumer.map(|consumer| iso_utc(consumer.connected_ms)),
            wait_reason: stall.map(|stall| format!("{}: {}", stall.cause.name(), stall.detail)),
            ..ReplicatorStats::default()
        };
        all.insert(replicator.cluster.clone(), stats);
    }
    for producer in &topic.publishing.publishers {
        let Some(cluster) = source_cluster(&producer.name) else { continue };
        let inbound_only = || ReplicatorStats { connected: true, ..ReplicatorStats::default() };
        let stats = all.entry(cluster.to_owned()).or_insert_with(inbound_only);
        [stats.msg_rate_in, stats.msg_throughput_in, _] = producer.rates;
        stats.inbound_connection = Some(producer.address.clone());
        stats.inbound_connected_since = Some(iso_utc(producer.connected_ms));
    }
    all
}
