//! The authorization rules, which are Pulsar's. Everything that no rule allows is denied.

use crate::permission::{NamespaceOperation, Permission, Resource, TopicOperation};
use crate::principal::Principal;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::{
    AMQP_SUBSCRIPTION, COMPACTION_SUBSCRIPTION, COORDINATOR_TOPIC, HOLD_SUBSCRIPTION,
};
use geminga_broker_catalog::{AuthAction, Namespaces, Policies, SubscriptionAuthMode};
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::{BTreeMap, BTreeSet};

/// The roles that the broker's configuration gives special rights.
#[derive(Clone, Debug, Default)]
pub struct Roles {
    /// May do everything.
    pub super_users: BTreeSet<String>,
    /// Must name the client for which they act.
    pub proxies: BTreeSet<String>,
    /// May read the metrics of all tenants.
    pub metrics: BTreeSet<String>,
}

/// Decides from the configured roles and the cached tenant and namespace records. It never blocks, and a
/// missing resource is denied like an existing one.
pub(crate) struct Authorizer {
    pub(crate) roles: Roles,
    pub(crate) namespaces: Namespaces,
}

/// The grant that allows an operation to a role that is not an administrator.
#[derive(Clone, Copy)]
enum Grant {
    ProduceOrConsume,
    Produce,
    /// `consume`, and access to the subscription if the resource names one.
    Consume,
    /// `consume`, and access to the named subscription, or to all subscriptions if none is named.
    ChangeCursors,
    /// `produce` on the namespace or on any of its topics.
    ProduceAny,
    /// Like `ChangeCursors`, but `consume` on any topic of the namespace is enough.
    ConsumeAny,
}

impl Authorizer {
    pub(crate) fn allows(&self, principal: &Principal, permission: Permission, resource: &Resource) -> bool {
        let allows = |role: &str| self.allows_role(role, permission, resource);
        match principal {
            _ if permission == Permission::Public => true,
            Principal::Unauthenticated => false,
            Principal::Role(role) => allows(role),
            Principal::Proxied { proxy, original } => allows(proxy) && allows(original),
        }
    }

    fn allows_role(&self, role: &str, permission: Permission, resource: &Resource) -> bool {
        if self.roles.super_users.contains(role) {
            return true;
        }
        let is_tenant_admin = || {
            let tenant = resource.tenant().and_then(|name| self.namespaces.tenant(name));
            tenant.is_some_and(|tenant| tenant.admin_roles.contains(role))
        };
        let has = |grant: Option<Grant>| grant.is_some_and(|grant| self.has_grant(role, grant, resource));
        match permission {
            Permission::Public | Permission::Authenticated => true,
            Permission::SuperUser => false,
            Permission::Metrics => self.roles.metrics.contains(role) || is_tenant_admin(),
            Permission::TenantAdmin | Permission::NamespacePolicy(_) | Permission::TopicPolicy(_) => {
                is_tenant_admin()
            }
            Permission::Namespace(operation) => has(grant_for_namespace(operation)) || is_tenant_admin(),
            // Every role may open transactions, and must find their coordinators.
            Permission::Topic(TopicOperation::Lookup)
                if resource.topic().is_some_and(|it| it.base() == *COORDINATOR_TOPIC) =>
            {
                true
            }
            Permission::Topic(operation) => has(grant_for_topic(operation)) || is_tenant_admin(),
        }
    }

    fn has_grant(&self, role: &str, grant: Grant, resource: &Resource) -> bool {
        let Some(policies) = resource.namespace().and_then(|name| self.namespaces.policies(name)) else {
            return false;
        };
        let may = |action| has_action(&policies, role, action, resource.topic());
        let may_anywhere = |action| policies.auth_policies.grants_anywhere(role, action);
        match (grant, resource.subscription()) {
            (Grant::ProduceAny, _) => may_anywhere(AuthAction::Produce),
            (Grant::ConsumeAny, Some(subscription)) => {
                may_anywhere(AuthAction::Consume) && may_use_subscription(&policies, role, subscription)
            }
            (Grant::ConsumeAny, None) => {
                may_anywhere(AuthAction::Consume) && may_use_all_subscriptions(&policies, role)
            }
            (Grant::ProduceOrConsume, _) => may(AuthAction::Produce) || may(AuthAction::Consume),
            (Grant::Produce, _) => may(AuthAction::Produce),
            (Grant::Consume | Grant::ChangeCursors, Some(subscription)) => {
                may(AuthAction::Consume) && may_use_subscription(&policies, role, subscription)
            }
            (Grant::Consume, None) => may(AuthAction::Consume),
            (Grant::ChangeCursors, None) => {
                may(AuthAction::Consume) && may_use_all_subscriptions(&policies, role)
            }
        }
    }
}

fn grant_for_namespace(operation: NamespaceOperation) -> Option<Grant> {
    use NamespaceOperation::*;
    match operation {
        GetTopics | GetBundle => Some(Grant::ProduceOrConsume),
        ClearBacklog | Unsubscribe => Some(Grant::ChangeCursors),
        ProduceAny => Some(Grant::ProduceAny),
        ConsumeAny => Some(Grant::ConsumeAny),
        CreateTopic | DeleteBundle | GetPermission | GrantPermission | RevokePermission => None,
    }
}

fn grant_for_topic(operation: TopicOperation) -> Option<Grant> {
    use TopicOperation::*;
    match operation {
        Lookup | GetStats | GetMetadata => Some(Grant::ProduceOrConsume),
        Produce => Some(Grant::Produce),
        Consume | GetSubscriptions | GetBacklogSize | PeekMessages => Some(Grant::Consume),
        Subscribe | Unsubscribe | Skip | ExpireMessages | ResetCursor => Some(Grant::ChangeCursors),
        Delete | Compact | Offload | Terminate | Trim | Unload | UpdateMetadata | DeleteMetadata
        | GetPermission | GrantPermission | RevokePermission => None,
    }
}

/// Whether a role has an action on the namespace, on the topic, or on the partitioned topic of a partition.
fn has_action(policies: &Policies, role: &str, action: AuthAction, topic: Option<&TopicName>) -> bool {
    let grants = &policies.auth_policies;
    let lists = |roles: &BTreeMap<String, BTreeSet<AuthAction>>| {
        roles.get(role).is_some_and(|actions| actions.contains(&action))
    };
    let on_topic = |topic: &TopicName| grants.destination_auth.get(topic.as_str()).is_some_and(lists);
    lists(&grants.namespace_auth) || topic.is_some_and(|topic| on_topic(topic) || on_topic(&topic.base()))
}

/// A subscription without a list of roles is open to every consumer of the topic.
fn admits(roles: &BTreeSet<String>, role: &str) -> bool {
    roles.is_empty() || roles.contains(role)
}

fn may_use_subscription(policies: &Policies, role: &str, subscription: &SubscriptionName) -> bool {
    let listed = policies.auth_policies.subscription_auth_roles.get(subscription.as_str());
    // The compacted view may be the only copy of its messages, so only administrators may delete it.
    subscription.as_str() != COMPACTION_SUBSCRIPTION
        && subscription.as_str() != HOLD_SUBSCRIPTION
        && !is_replicator(subscription.as_str())
        && listed.is_none_or(|roles| admits(roles, role))
        && match policies.subscription_auth_mode {
            SubscriptionAuthMode::None => true,
            // AMQP clients cannot choose the name, so a grant of the subscription replaces the prefix.
            SubscriptionAuthMode::Prefix if subscription.as_str() == AMQP_SUBSCRIPTION => {
                listed.is_some_and(|roles| roles.contains(role))
            }
            SubscriptionAuthMode::Prefix => subscription.as_str().starts_with(role),
        }
}

fn may_use_all_subscriptions(policies: &Policies, role: &str) -> bool {
    policies.subscription_auth_mode == SubscriptionAuthMode::None
        && policies.auth_policies.subscription_auth_roles.values().all(|roles| admits(roles, role))
}
