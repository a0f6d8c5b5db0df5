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

impl Subscriptions {
    /// A Pulsar consumer that has joined the subscription expects all its messages.
    fn is_follower(&self, topic: &TopicState, cursor: CursorId) -> bool {
        let sub = self.followers.get(&cursor).and_then(|name| self.get(name));
        sub.is_some_and(|sub| sub.consumers.is_empty() && follows_retention(&sub.properties, &topic.policies))
    }

    /// The lowest stored floor of the subscriptions that keep their entries.
    pub(super) fn lowest_hold(&self, topic: &TopicState) -> Option<Position> {
        if self.followers.is_empty() {
            return self.durable.minimum();
        }
        self.durable.minimum_without(|cursor| self.is_follower(topic, cursor))
    }

    /// Acknowledges the entries that retention has removed from under a subscription.
    pub(in crate::topic) fn follow_retention(&mut self, topic: &TopicState) {
        if self.followers.is_empty() {
            return;
        }
        let first = topic.positions(false).first();
        if std::mem::replace(&mut self.followed_to, Some(first)) == Some(first) {
            return;
        }
        let followers = self.followers.iter().filter(|(cursor, _)| self.is_follower(topic, **cursor));
        for name in Vec::from_iter(followers.map(|(_, name)| name.clone())) {
            if let Some(sub) = self.by_name.get_mut(&name).filter(|sub| !sub.fenced) {
                acks::expire(sub, &mut self.durable, topic, first);
            }
        }
    }
}
