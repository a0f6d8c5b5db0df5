//! Combines the grants and the ACLs of one namespace. Grants follow Pulsar's rules, and ACLs follow Kafka's.
//!
//! A denial overrides everything. Otherwise an ACL or a grant allows an operation. Grants also open every group to
//! consumers and every transactional id to producers, but only until an ACL covers that name.

use crate::subject::Subject;
use geminga_api::acls::{Acl, CLUSTER_NAME, Operation, PatternType, ResourceType, WILDCARD};
use geminga_broker_catalog::acls::{Acls, Verdict, leave_out_names};
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::{
    AMQP_SUBSCRIPTION, COMPACTION_SUBSCRIPTION, HOLD_SUBSCRIPTION, MQTT_TOPIC,
};
use geminga_broker_catalog::{AuthAction, Policies, SubscriptionAuthMode};
use geminga_common::names::TopicName;
use std::collections::{BTreeMap, BTreeSet};

/// What one role may do in one namespace.
#[derive(Clone, Copy)]
pub(crate) struct NamespaceAccess<'a> {
    pub(crate) policies: &'a Policies,
    pub(crate) all_acls: &'a Acls,
    pub(crate) subject: Subject<'a>,
}

/// The grants of which one allows an operation on a topic.
fn actions_for(operation: Operation) -> &'static [AuthAction] {
    match operation {
        Operation::Read => &[AuthAction::Consume],
        Operation::Write => &[AuthAction::Produce],
        Operation::Describe | Operation::DescribeConfigs => &[AuthAction::Produce, AuthAction::Consume],
        _ => &[],
    }
}

/// The ACLs' decision, or else that of `is_granted`.
fn or_granted(verdict: Verdict, is_granted: impl FnOnce() -> bool) -> bool {
    match verdict {
        Verdict::Denied => false,
        Verdict::Allowed => true,
        Verdict::Unmatched | Verdict::Uncovered => is_granted(),
    }
}

impl<'a> NamespaceAccess<'a> {
    pub(crate) fn verdict(self, resource: ResourceType, name: &str, operation: Operation) -> Verdict {
        self.all_acls.decide(resource, name, operation, &|acl| self.subject.is_named_by(acl))
    }

    /// The role's ACLs that decide an operation on some resource of a kind.
    fn acls(self, resource: ResourceType, operation: Operation) -> impl Iterator<Item = &'a Acl> {
        let is_relevant = move |acl: &&Acl| acl.applies_to(operation) && self.subject.is_named_by(acl);
        self.all_acls.of(resource).iter().filter(is_relevant)
    }

    /// The verdict on all resources of a kind together.
    fn verdict_on_all(self, resource: ResourceType, operation: Operation) -> Verdict {
        let of_each = self.acls(resource, operation).map(|acl| match (acl.deny, acl.pattern) {
            (true, _) => Verdict::Denied,
            (false, PatternType::Literal) if acl.name == WILDCARD => Verdict::Allowed,
            (false, _) => Verdict::Unmatched,
        });
        let is_covered = !self.all_acls.of(resource).is_empty();
        of_each.max().unwrap_or(if is_covered { Verdict::Unmatched } else { Verdict::Uncovered })
    }

    fn is_granted_in(self, grants: &BTreeMap<String, BTreeSet<AuthAction>>, operation: Operation) -> bool {
        let mut granted = self.subject.names().filter_map(|name| grants.get(name));
        granted.any(|actions| actions_for(operation).iter().any(|action| actions.contains(action)))
    }

    /// Whether there is a grant on the namespace, on the topic, or on the partitioned topic of a partition.
    fn has_grant(self, operation: Operation, topic: &TopicName) -> bool {
        let grants = &self.policies.auth_policies;
        let on_topic = |topic: &TopicName| {
            grants.destination_auth.get(topic.as_str()).is_some_and(|it| self.is_granted_in(it, operation))
        };
        self.is_granted_in(&grants.namespace_auth, operation) || on_topic(topic) || on_topic(&topic.base())
    }

    pub(crate) fn topic(self, operation: Operation, topic: &TopicName) -> bool {
        let verdict = self.verdict(ResourceType::Topic, topic.base_local(), operation);
        or_granted(verdict, || self.has_grant(operation, topic))
            && !(topic.base_local() == MQTT_TOPIC && self.is_limited_to_filters(operation))
    }

    /// Whether the role has ACLs for MQTT that leave out some topic names. No other protocol could apply them.
    fn is_limited_to_filters(self, operation: Operation) -> bool {
        let kind = ResourceType::MqttTopic;
        matches!(operation, Operation::Read | Operation::Write)
            && self.all_acls.of(kind).iter().any(|acl| self.subject.is_named_by(acl))
            && leave_out_names(self.acls(kind, operation))
    }

    /// A grant allows the automatic creation of its topics. With ACLs, that is an operation of its own.
    pub(crate) fn auto_creation(self, topic: &TopicName) -> bool {
        let verdict = self.verdict(ResourceType::Topic, topic.base_local(), Operation::Create);
        or_granted(verdict, || self.has_grant(Operation::Describe, topic))
    }

    /// Whether an operation is allowed on every topic, including future ones.
    pub(crate) fn all_topics(self, operation: Operation) -> bool {
        let is_granted = || self.is_granted_in(&self.policies.auth_policies.namespace_auth, operation);
        or_granted(self.verdict_on_all(ResourceType::Topic, operation), is_granted)
    }

    /// Whether some grant or ACL allows an operation on a topic, and it is not denied on all topics.
    pub(crate) fn any_topic(self, operation: Operation) -> bool {
        let grants = &self.policies.auth_policies;
        let mut levels = std::iter::once(&grants.namespace_auth).chain(grants.destination_auth.values());
        // Only the wildcard covers the empty name.
        or_granted(self.verdict(ResourceType::Topic, "", operation), || {
            levels.any(|it| self.is_granted_in(it, operation))
                || self.acls(ResourceType::Topic, operation).any(|acl| !acl.deny)
        })
    }

    pub(crate) fn cluster(self, operation: Operation) -> bool {
        self.verdict(ResourceType::Cluster, CLUSTER_NAME, operation) == Verdict::Allowed
    }

    pub(crate) fn transactional_id(self, operation: Operation, name: &str) -> bool {
        match self.verdict(ResourceType::TransactionalId, name, operation) {
            Verdict::Uncovered => self.any_topic(Operation::Write),
            verdict => verdict == Verdict::Allowed,
        }
    }

    /// Decides an operation on a group or subscription. Without an ACL that allows it, the role must be a consumer.
    pub(crate) fn group(self, operation: Operation, name: &str, is_consumer: impl FnOnce() -> bool) -> bool {
        // The compacted view may be the only copy of its messages, so only administrators may delete it.
        if name == COMPACTION_SUBSCRIPTION || name == HOLD_SUBSCRIPTION || is_replicator(name) {
            return false;
        }
        let listed = self.policies.auth_policies.subscription_auth_roles.get(name);
        let verdict = self.verdict(ResourceType::Group, name, operation);
        or_granted(verdict, || {
            let is_listed = listed.is_some_and(|roles| self.subject.is_in(roles));
            let is_open = verdict == Verdict::Uncovered && listed.is_none_or(BTreeSet::is_empty);
            let fits_mode = match self.policies.subscription_auth_mode {
                SubscriptionAuthMode::None => true,
                // AMQP clients cannot choose the name, so a grant of the subscription replaces the prefix.
                SubscriptionAuthMode::Prefix if name == AMQP_SUBSCRIPTION => is_listed,
                SubscriptionAuthMode::Prefix => self.subject.names().any(|role| name.starts_with(role)),
            };
            (is_listed || is_open) && fits_mode && is_consumer()
        })
    }

    /// Whether a consumer may do an operation on every group and subscription.
    pub(crate) fn all_groups(self, operation: Operation) -> bool {
        let verdict = self.verdict_on_all(ResourceType::Group, operation);
        let mut lists = self.policies.auth_policies.subscription_auth_roles.values();
        or_granted(verdict, || {
            verdict == Verdict::Uncovered
                && self.policies.subscription_auth_mode == SubscriptionAuthMode::None
                && lists.all(|roles| roles.is_empty() || self.subject.is_in(roles))
        })
    }
}
