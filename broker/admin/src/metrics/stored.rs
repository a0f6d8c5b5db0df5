//! Sizes and backlogs, which a topic has whether or not it is loaded.

use crate::state::Rest;
use crate::stats::TopicStats;
use geminga_api::stats::SubscriptionStats;
use geminga_broker_rules::MetricsLevel;
use geminga_broker_topic::unloaded_stats::{UnloadedTopic, UnloadedTopics};
use geminga_common::metrics::{Labels, Metric, Page};
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::BTreeMap;

const TOPIC: &[Metric<Stored>] = &[
    Metric::gauge("pulsar_storage_size", "Stored bytes, without replicas.", |s| s.bytes as f64),
    Metric::gauge("pulsar_storage_logical_size", "Stored bytes, without replicas.", |s| s.bytes as f64),
    Metric::gauge("pulsar_storage_backlog_size", "Backlog in bytes.", |s| s.backlog_bytes as f64),
    Metric::gauge("pulsar_storage_offloaded_size", "Bytes in the object store.", |s| s.offloaded as f64),
    Metric::gauge("pulsar_msg_backlog", "Backlog, summed over all subscriptions.", |s| s.backlog as f64),
    Metric::gauge("pulsar_storage_backlog_age_seconds", "Age of the oldest backlog message, or -1.", |s| {
        s.age_seconds.map_or(-1.0, |age| age as f64)
    }),
];

const SUBSCRIPTION: &[Metric<Stored>] = &[
    Metric::gauge("pulsar_subscription_back_log", "Backlog.", |s| s.backlog as f64),
    Metric::gauge("pulsar_subscription_back_log_no_delayed", "Backlog without delayed messages.", |s| {
        s.backlog.saturating_sub(s.delayed) as f64
    }),
    Metric::gauge("pulsar_subscription_consumers_count", "Connected consumers.", |s| s.consumers as f64),
];

const BROKER: &[Metric<Stored>] = &[
    Metric::gauge("pulsar_broker_storage_size", "Stored bytes, without replicas.", |s| s.bytes as f64),
    Metric::gauge("pulsar_broker_msg_backlog", "Backlog, summed over all subscriptions.", |s| {
        s.backlog as f64
    }),
];

/// The sum over some topics or subscriptions, with the age of the oldest backlog.
#[derive(Clone, Copy, Default)]
struct Stored {
    bytes: u64,
    offloaded: u64,
    backlog_bytes: u64,
    age_seconds: Option<u64>,
    backlog: u64,
    delayed: u64,
    consumers: usize,
}

impl Stored {
    fn subscription(sub: &SubscriptionStats) -> Self {
        let backlog = sub.msg_backlog;
        let consumers = sub.consumers.len();
        Self { backlog, delayed: sub.msg_delayed.min(backlog), consumers, ..Self::default() }
    }

    fn loaded(topic: &TopicStats) -> Self {
        Self {
            bytes: topic.storage_size,
            offloaded: topic.offloaded_storage_size,
            backlog_bytes: topic.backlog_size,
            age_seconds: topic.oldest_backlog_message_age_seconds.try_into().ok(),
            ..topic.subscriptions.values().map(Self::subscription).fold(Self::default(), Self::plus)
        }
    }

    fn unloaded(topic: &UnloadedTopic) -> Self {
        Self {
            bytes: topic.storage_bytes,
            offloaded: topic.offloaded_bytes,
            backlog_bytes: topic.backlog_bytes(),
            backlog: topic.subscriptions.iter().map(|sub| sub.entries).sum(),
            ..Self::default()
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            offloaded: self.offloaded + other.offloaded,
            backlog_bytes: self.backlog_bytes + other.backlog_bytes,
            age_seconds: self.age_seconds.max(other.age_seconds),
            backlog: self.backlog + other.backlog,
            delayed: self.delayed + other.delayed,
            consumers: self.consumers + other.consumers,
        }
    }
}

pub(super) fn add(
    page: &mut Page,
    cluster: &Labels,
    rest: &Rest,
    loaded: &[(TopicName, TopicStats)],
    unloaded: &UnloadedTopics,
) {
    let now_ms = rest.clock.wall_ms();
    let with_age = |topic: &UnloadedTopic| Stored {
        age_seconds: topic.oldest_ms().map(|ms| now_ms.saturating_sub(ms) / 1000),
        ..Stored::unloaded(topic)
    };
    if rest.metrics_level == MetricsLevel::Namespace {
        let loaded = loaded.iter().map(|(name, stats)| (name, Stored::loaded(stats)));
        return add_namespaces(
            page,
            cluster,
            loaded.chain(unloaded.topics.iter().map(|it| (&it.name, with_age(it)))),
        );
    }
    for (name, stats) in loaded {
        let labels =
            add_topic(page, cluster, name, Stored::loaded(stats), stats.backlog_quota_limit_size as f64);
        for (name, sub) in &stats.subscriptions {
            page.add_all(SUBSCRIPTION, &labels.with("subscription", name), &Stored::subscription(sub));
        }
    }
    // Without a backlog there is nothing to alert on, and the page must not grow with every quiet topic.
    for topic in unloaded.topics.iter().filter(|topic| topic.oldest_ms().is_some()) {
        let quota = rest.backend.0.backlog_quota(&topic.name).map_or(-1.0, |limit| limit as f64);
        let labels = add_topic(page, cluster, &topic.name, with_age(topic), quota);
        for sub in &topic.subscriptions {
            let stored = Stored { backlog: sub.entries, ..Stored::default() };
            page.add_all(SUBSCRIPTION, &labels.with("subscription", &sub.name), &stored);
        }
    }
}

/// Returns the topic's labels.
fn add_topic(page: &mut Page, cluster: &Labels, name: &TopicName, stored: Stored, quota: f64) -> Labels {
    let labels = cluster.with("namespace", name.namespace()).with("topic", name.as_str());
    page.add_all(TOPIC, &labels, &stored);
    page.gauge("pulsar_storage_backlog_quota_limit", "Backlog quota in bytes, or -1.", &labels, quota);
    labels
}

fn add_namespaces<'a>(
    page: &mut Page,
    cluster: &Labels,
    topics: impl Iterator<Item = (&'a TopicName, Stored)>,
) {
    let mut sums = BTreeMap::<&NamespaceName, Stored>::new();
    for (name, stored) in topics {
        sums.entry(name.namespace()).and_modify(|sum| *sum = sum.plus(stored)).or_insert(stored);
    }
    for (namespace, sum) in sums {
        let labels = cluster.with("namespace", namespace);
        page.add_all(TOPIC, &labels, &sum);
        page.add_all(SUBSCRIPTION, &labels, &sum);
    }
}

/// Adds the sums over all topics. They span tenants, so a tenant's page must not have them.
pub(super) fn add_broker(
    page: &mut Page,
    cluster: &Labels,
    loaded: &[(TopicName, TopicStats)],
    unloaded: &UnloadedTopics,
) {
    let loaded = loaded.iter().map(|(_, stats)| Stored::loaded(stats));
    let all = loaded.chain(unloaded.topics.iter().map(|topic| Stored::unloaded(topic)));
    page.add_all(BROKER, cluster, &all.fold(Stored::default(), Stored::plus));
    let help = "1 while the size and backlog of some unloaded topics are missing or outdated.";
    page.gauge("geminga_unloaded_topics_incomplete", help, cluster, unloaded.incomplete.is_some().into());
}
