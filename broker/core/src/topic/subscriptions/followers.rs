//! Subscriptions that keep no entry beyond the topic's retention, as Kafka's share groups.

use super::acks;
use super::table::Subscriptions;
use crate::policies::TopicPolicies;
use crate::topic::state::TopicState;
use geminga_broker_storage::cursor::CursorId;
use geminga_broker_storage::managed_ledger::Retention;
use geminga_common::ids::Position;
use std::collections::BTreeMap;

/// A subscription gets this property when it is created, so an upgrade shortens nothing.
pub(super) const PROPERTY: &str = "geminga.followsRetention";

/// Whether a subscription with these properties follows the retention. Without one, and on a compacted topic, it would lose
/// messages that other readers still get.
pub(crate) fn follows_retention(properties: &BTreeMap<String, String>, policies: &TopicPolicies) -> bool {
    properties.contains_key(PROPERTY)
        && policies.backlog.retention != Retention::NONE
        && policies.compaction_threshold.is_none()
        && policies.timed_compaction().is_none()
}

/// A Pulsar consumer that has joined the subscription expects all its messages.
fn is_follower(subs: &Subscriptions, topic: &TopicState, cursor: CursorId) -> bool {
    let sub = subs.followers.get(&cursor).and_then(|name| subs.get(name));
    sub.is_some_and(|sub| sub.consumers.is_empty() && follows_retention(&sub.properties, &topic.policies))
}

/// The lowest stored floor of the subscriptions that keep their entries.
pub(super) fn lowest_hold(subs: &Subscriptions, topic: &TopicState) -> Option<Position> {
    if subs.followers.is_empty() {
        return subs.durable.minimum();
    }
    subs.durable.minimum_without(|cursor| is_follower(subs, topic, cursor))
}

/// Acknowledges the entries that retention has removed from under a subscription.
pub(in crate::topic) fn follow_retention(subs: &mut Subscriptions, topic: &TopicState) {
    if subs.followers.is_empty() {
        return;
    }
    let first = topic.positions(false).first();
    if subs.followed_to.replace(first) == Some(first) {
        return;
    }
    let followers = subs.followers.iter().filter(|(cursor, _)| is_follower(subs, topic, **cursor));
    for name in Vec::from_iter(followers.map(|(_, name)| name.clone())) {
        if let Some(sub) = subs.by_name.get_mut(&name).filter(|sub| !sub.fenced) {
            acks::expire(sub, &mut subs.durable, topic, first);
        }
    }
}
