//! Metrics of loaded topics and their subscriptions. Sizes and backlogs are in `stored`.

use super::super::stats::TopicStats;
use super::{offload, replication, storage};
use geminga_api::stats::SubscriptionStats;
use geminga_broker_rules::MetricsLevel;
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::BTreeMap;

const TOPIC: &[Metric<TopicStats>] = &[
    Metric::gauge("pulsar_subscriptions_count", "Subscriptions.", |s| s.subscriptions.len() as f64),
    Metric::gauge("pulsar_producers_count", "Connected producers.", |s| s.publishers.len() as f64),
    Metric::gauge("pulsar_consumers_count", "Connected consumers.", consumers),
    Metric::gauge("pulsar_rate_in", "Messages published per second.", |s| s.msg_rate_in),
    Metric::gauge("pulsar_rate_out", "Messages delivered per second.", |s| s.msg_rate_out),
    Metric::gauge("pulsar_throughput_in", "Bytes published per second.", |s| s.msg_throughput_in),
    Metric::gauge("pulsar_throughput_out", "Bytes delivered per second.", |s| s.msg_throughput_out),
    Metric::counter("pulsar_in_bytes_total", "Bytes published.", |s| s.bytes_in_counter as f64),
    Metric::counter("pulsar_in_messages_total", "Messages published.", |s| s.msg_in_counter as f64),
    Metric::counter("pulsar_out_bytes_total", "Bytes delivered.", |s| s.bytes_out_counter as f64),
    Metric::counter("pulsar_out_messages_total", "Messages delivered.", |s| s.msg_out_counter as f64),
    Metric::counter("pulsar_publish_rate_limit_times", "Times that publishing was rate limited.", |s| {
        s.publish_rate_limited_times as f64
    }),
];

const BROKER: &[Metric<TopicStats>] = &[
    Metric::gauge("pulsar_broker_topics_count", "Loaded topics.", |_| 1.0),
    Metric::gauge("pulsar_broker_subscriptions_count", "Subscriptions.", |s| s.subscriptions.len() as f64),
    Metric::gauge("pulsar_broker_producers_count", "Connected producers.", |s| s.publishers.len() as f64),
    Metric::gauge("pulsar_broker_consumers_count", "Connected consumers.", consumers),
    Metric::gauge("pulsar_broker_rate_in", "Messages published per second.", |s| s.msg_rate_in),
    Metric::gauge("pulsar_broker_rate_out", "Messages delivered per second.", |s| s.msg_rate_out),
    Metric::gauge("pulsar_broker_throughput_in", "Bytes published per second.", |s| s.msg_throughput_in),
    Metric::gauge("pulsar_broker_throughput_out", "Bytes delivered per second.", |s| s.msg_throughput_out),
];

const NAMESPACE: &[Metric<TopicStats>] = &[
    Metric::gauge("pulsar_topics_count", "Topics loaded on this broker.", |_| 1.0),
    Metric::gauge(
        "geminga_topics_refusing_producers",
        "Topics that refuse producers because of a full disk or a quota.",
        |s| f64::from(s.publish_wait_reason.as_ref().is_some_and(|reason| !reason.ends_with("publish_rate"))),
    ),
    Metric::gauge("geminga_topics_offload_waiting", "Topics whose offload is waiting.", |s| {
        f64::from(s.offload_wait_reason.is_some())
    }),
];

/// Values whose sum over topics means nothing.
const SINGLE_TOPIC: &[Metric<TopicStats>] =
    &[Metric::gauge("pulsar_average_msg_size", "Average message size in bytes.", |s| s.average_msg_size)];

const SUBSCRIPTION: &[Metric<SubscriptionStats>] = &[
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
    Metric::counter("pulsar_subscription_total_msg_expired", "Messages expired.", |s| {
        s.total_msg_expired as f64
    }),
];

const SUBSCRIPTION_TIMES: &[Metric<SubscriptionStats>] = &[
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
];

pub(super) fn add(
    page: &mut Page,
    cluster: &Labels,
    topics: &[(TopicName, TopicStats)],
    level: MetricsLevel,
) {
    let mut namespaces = BTreeMap::<&NamespaceName, Vec<&TopicStats>>::new();
    for (topic, stats) in topics {
        namespaces.entry(topic.namespace()).or_default().push(stats);
        if level == MetricsLevel::Topic {
            add_topic(
                page,
                &cluster.with("namespace", topic.namespace()).with("topic", topic.as_str()),
                stats,
            );
        }
    }
    for (namespace, topics) in namespaces {
        let labels = cluster.with("namespace", namespace);
        page.add_sums(NAMESPACE, &labels, &topics);
        if level == MetricsLevel::Namespace {
            add_topics(page, &labels, &topics);
            let subscriptions: Vec<_> =
                topics.iter().flat_map(|topic| topic.subscriptions.values()).collect();
            add_subscriptions(page, &labels, &subscriptions);
        }
    }
    let reasons = topics.iter().filter_map(|(_, stats)| stats.offload_wait_reason.as_deref());
    offload::add_waiting(page, cluster, reasons);
}

/// Adds the sums over all topics of the broker. They span tenants, so a tenant's page must not have them.
pub(super) fn add_broker(page: &mut Page, cluster: &Labels, topics: &[(TopicName, TopicStats)]) {
    let topics: Vec<_> = topics.iter().map(|(_, stats)| stats).collect();
    page.add_sums(BROKER, cluster, &topics);
    storage::add_broker(page, cluster, &topics);
}

fn consumers(topic: &TopicStats) -> f64 {
    topic.subscriptions.values().map(|s| s.consumers.len()).sum::<usize>() as f64
}

fn add_topic(page: &mut Page, labels: &Labels, stats: &TopicStats) {
    add_topics(page, labels, &[stats]);
    page.add_all(SINGLE_TOPIC, labels, stats);
    for (name, subscription) in &stats.subscriptions {
        let labels = labels.with("subscription", name);
        add_subscriptions(page, &labels, &[subscription]);
        page.add_all(SUBSCRIPTION_TIMES, &labels, subscription);
    }
}

/// Adds the sums over topics.
fn add_topics(page: &mut Page, labels: &Labels, topics: &[&TopicStats]) {
    page.add_sums(TOPIC, labels, topics);
    storage::add_topics(page, labels, topics);
    replication::add_topics(page, labels, topics);
    offload::add_topics(page, labels, topics);
    super::tables::add_lag(page, labels, topics);
}

fn add_subscriptions(page: &mut Page, labels: &Labels, subscriptions: &[&SubscriptionStats]) {
    page.add_sums(SUBSCRIPTION, labels, subscriptions);
    if let Some(lost) = subscriptions.iter().filter_map(|one| one.lost_entries).reduce(|sum, lost| sum + lost)
    {
        let help = "Permanently lost entries that were skipped.";
        page.counter("geminga_subscription_lost_entries_total", help, labels, lost as f64);
    }
}
