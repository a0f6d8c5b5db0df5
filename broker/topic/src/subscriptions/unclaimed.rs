//! The placeholder subscription, which keeps the messages that must wait for a topic's first subscription: those of NSQ and
//! RocketMQ clients, dead letters, and those of `geminga produce` and the console.

use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::QUEUE_SUBSCRIPTIONS;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The placeholder that keeps a topic's messages for its first subscription.
pub static UNCLAIMED_SUBSCRIPTION: LazyLock<SubscriptionName> =
    LazyLock::new(|| SubscriptionName::parse("geminga:unclaimed").expect("a valid subscription name"));

/// A placeholder with this property releases the messages that Kafka's groups have committed. Those of 0.3 lack it.
pub(crate) const RELEASED_PROPERTY: &str = "geminga.releasedByGroups";

/// The placeholder has this property if no entry precedes its start.
pub(crate) const COMPLETE_PROPERTY: &str = "geminga.complete";

/// The time at which the placeholder is deleted, in milliseconds since 1970.
pub(super) const END_PROPERTY: &str = "geminga.endsAt";

/// Whether a new durable subscription replaces the placeholder. The broker's internal subscriptions do not.
pub(super) fn is_replaced_by(name: &SubscriptionName) -> bool {
    let is_internal = name.as_str().starts_with("__") && !QUEUE_SUBSCRIPTIONS.contains(&name.as_str());
    !is_internal && !is_replicator(name.as_str()) && *name != *UNCLAIMED_SUBSCRIPTION
}

/// When a subscription with these properties is deleted, if it is a placeholder that ends.
pub(crate) fn end_ms(name: &SubscriptionName, properties: &BTreeMap<String, String>) -> Option<u64> {
    properties.get(END_PROPERTY).filter(|_| *name == *UNCLAIMED_SUBSCRIPTION)?.parse().ok()
}
