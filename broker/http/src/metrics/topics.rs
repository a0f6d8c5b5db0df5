//! Metrics of namespaces, topics and subscriptions.

use super::super::stats::{SubscriptionStats, TopicStats};
use super::offload;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::TopicName;
use std::collections::BTreeMap;

const TOPIC: &[Metric<TopicStats>] = &[
    Metric::gauge("pulsar_subscriptions_count", "Subscriptions.", |s| s.subscriptions.len() as f64),
    Metric::gauge("pulsar_producers_count", "Connected producers.", |s| s.publishers.len() as f64),
    Metric::gauge("pulsar_consumers_count", "Connected consumers.", |s| {
        s.subscriptions.values().map(|s| s.consumers.len()).sum::<usize>() as f64
    }),
    Metric::gauge("pulsar_rate_in", "Messages published per second.", |s| s.msg_rate_in),
    Metric::gauge("pulsar_rate_out", "Messages delivered per second.", |s| s.msg_rate_out),
    Metric::gauge("pulsar_throughput_in", "Bytes published per second.", |s| s.msg_throughput_in),
    Metric::gauge("pulsar_throughput_out", "Bytes delivered per second.", |s| s.msg_throughput_out),
    Metric::gauge("pulsar_average_msg_size", "Average message size in bytes.", |s| s.average_msg_size),
    Metric::gauge("pulsar_storage_size", "Stored bytes, without replicas.", |s| s.storage_size as f64),
    Metric::gauge("pulsar_storage_logical_size", "Stored bytes, without replicas.", |s| {
        s.storage_size as f64
    }),
    Metric::gauge("pulsar_storage_backlog_size", "Backlog in bytes.", |s| s.backlog_size as f64),
    Metric::gauge("pulsar_storage_backlog_quota_limit", "Backlog quota in bytes, or -1.", |s| {
        s.backlog_quota_limit_size as f64
    }),
    Metric::gauge("pulsar_storage_backlog_age_seconds", "Age of the oldest backlog message, or -1.", |s| {
        s.oldest_backlog_message_age_seconds as f64
    }),
    Metric::gauge("pulsar_storage_offloaded_size", "Bytes in the object store.", |s| {
        s.offloaded_storage_size as f64
    }),
    Metric::gauge("pulsar_msg_backlog", "Backlog, summed over all subscriptions.", |s| {
        s.subscriptions.values().map(|s| s.msg_backlog).sum::<u64>() as f64
    }),
    Metric::counter("pulsar_in_bytes_total", "Bytes published.", |s| s.bytes_in_counter as f64),
    Metric::counter("pulsar_in_messages_total", "Messages published.", |s| s.msg_in_counter as f64),
    Metric::counter("pulsar_out_bytes_total", "Bytes delivered.", |s| s.bytes_out_counter as f64),
    Metric::counter("pulsar_out_messages_total", "Messages delivered.", |s| s.msg_out_counter as f64),
    Metric::counter("pulsar_publish_rate_limit_times", "Times that publishing was rate limited.", |s| {
        s.publish_rate_limited_times as f64
    }),
];

const SUBSCRIPTION: &[Metric<SubscriptionStats>] = &[
    Metric::gauge("pulsar_subscription_back_log", "Backlog.", |s| s.msg_backlog as f64),
    Metric::gauge("pulsar_subscription_back_log_no_delayed", "Backlog without delayed messages.", |s| {
        s.msg_backlog_no_delayed as f64
    }),
    Metric::gauge("pulsar_subscription_delayed", "Delayed messages.", |s| s.msg_delayed as f64),
    Metric::gauge("pulsar_subscription_in_replay", "Messages awaiting redelivery.", |s| {
        s.msg_in_replay as f64
    }),
    Metric::gauge("pulsar_subscription_msg_rate_out", "Messages delivered per second.", |s| s.msg_rate_out),
    Metric::gauge("pulsar_subscription_msg_throughput_out", "Bytes delivered per second.", |s| {
        s.msg_throughput_out
    }),
    Metric::gauge("pulsar_subscription_msg_rate_redeliver", "Messages redelivered per second.", |s| {
        s.msg_rate_redeliver
    }),
    Metric::gauge("pulsar_subscription_msg_ack_rate", "Messages acknowledged per second.", |s| {
        s.message_ack_rate
    }),
    Metric::gauge("pulsar_subscription_unacked_messages", "Messages delivered and not acknowledged.", |s| {
        s.unacked_messages as f64
    }),
    Metric::gauge(
        "pulsar_subscription_blocked_on_unacked_messages",
        "1 while the limit on unacknowledged messages stops delivery.",
        |s| f64::from(s.blocked_subscription_on_unacked_msgs),
    ),
    Metric::gauge("pulsar_subscription_consumers_count", "Connected consumers.", |s| {
        s.consumers.len() as f64
    }),
    Metric::gauge(
        "pulsar_subscription_last_consumed_timestamp",
        "Last delivery, in Unix milliseconds.",
        |s| s.last_consumed_timestamp as f64,
    ),
    Metric::gauge(
        "pulsar_subscription_last_acked_timestamp",
        "Last acknowledgement, in Unix milliseconds.",
        |s| s.last_acked_timestamp as f64,
    ),
    Metric::gauge(
        "pulsar_subscription_last_consumed_flow_timestamp",
        "Last flow command, in Unix milliseconds.",
        |s| s.last_consumed_flow_timestamp as f64,
    ),
    Metric::gauge(
        "pulsar_subscription_last_mark_delete_advanced_timestamp",
        "Last advance of the mark-delete position, in Unix milliseconds.",
        |s| s.last_mark_delete_advanced_timestamp as f64,
    ),
    Metric::gauge(
        "pulsar_subscription_last_expire_timestamp",
        "Last message expiry, in Unix milliseconds.",
        |s| s.last_expire_timestamp as f64,
    ),
    Metric::counter("pulsar_subscription_total_msg_expired", "Messages expired.", |s| {
        s.total_msg_expired as f64
    }),
];

pub(super) fn add(page: &mut Page, cluster: &Labels, topics: &[(TopicName, TopicStats)]) {
    let mut per_namespace: BTreeMap<String, u32> = BTreeMap::new();
    for (topic, stats) in topics {
        *per_namespace.entry(topic.namespace().to_string()).or_default() += 1;
        let labels = cluster.with("namespace", topic.namespace()).with("topic", topic.as_str());
        page.add_all(TOPIC, &labels, stats);
        for (name, subscription) in &stats.subscriptions {
            let labels = labels.with("subscription", name);
            page.add_all(SUBSCRIPTION, &labels, subscription);
            if let Some(lost) = subscription.lost_entries {
                let help = "Permanently lost entries that were skipped.";
                page.counter("geminga_subscription_lost_entries_total", help, &labels, lost as f64);
            }
        }
        offload::add_topic(page, &labels, stats);
    }
    for (namespace, count) in per_namespace {
        let labels = cluster.with("namespace", namespace);
        page.gauge("pulsar_topics_count", "Topics loaded on this broker.", &labels, count.into());
    }
    let reasons = topics.iter().filter_map(|(_, stats)| stats.offload_wait_reason.as_deref());
    offload::add_waiting(page, cluster, reasons);
}
