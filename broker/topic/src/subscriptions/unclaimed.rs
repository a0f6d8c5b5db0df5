//! The placeholder subscription of a topic that NSQ or RocketMQ clients write before anyone consumes it.

use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::QUEUE_SUBSCRIPTIONS;
use geminga_common::names::SubscriptionName;
use std::sync::LazyLock;

/// The placeholder that keeps a topic's messages for its first subscription.
pub static UNCLAIMED_SUBSCRIPTION: LazyLock<SubscriptionName> =
    LazyLock::new(|| SubscriptionName::parse("geminga:unclaimed").expect("a valid subscription name"));

/// A placeholder with this property releases the messages that Kafka's groups have committed. Those of 0.3 lack it.
pub(crate) const RELEASED_PROPERTY: &str = "geminga.releasedByGroups";

/// Whether a new durable subscription replaces the placeholder. The broker's internal subscriptions do not.
pub(super) fn is_replaced_by(name: &SubscriptionName) -> bool {
    let is_internal = name.as_str().starts_with("__") && !QUEUE_SUBSCRIPTIONS.contains(&name.as_str());
    !is_internal && !is_replicator(name.as_str()) && *name != *UNCLAIMED_SUBSCRIPTION
}
