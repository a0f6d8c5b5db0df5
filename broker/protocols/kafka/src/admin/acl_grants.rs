//! Maps Kafka ACLs onto the grants of a namespace. `docs/protocols/kafka.md` has the table.

use super::{TOPIC_RESOURCE, invalid_request};
use crate::acl_operations::{ALL, CREATE, DESCRIBE, DESCRIBE_CONFIGS, IDEMPOTENT_WRITE, READ, WRITE};
use crate::catalog::topic_name;
use crate::refusal::Refusal;
use geminga_broker_auth::check_role_name;
use geminga_broker_catalog::{AuthAction, AuthPolicies};
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const GROUP_RESOURCE: i8 = 3;
const CLUSTER_RESOURCE: i8 = 4;
const TRANSACTION_RESOURCE: i8 = 5;
/// The value of every enum in a filter that matches anything.
const ANY: i8 = 1;
/// The pattern type of a filter that matches all ACLs that apply to a name.
const MATCH: i8 = 2;
pub(super) const LITERAL: i8 = 3;
pub(super) const ALLOW: i8 = 3;
pub(super) const WILDCARD: &str = "*";
const USER_PREFIX: &str = "User:";

type Roles = BTreeMap<String, BTreeSet<AuthAction>>;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Scope {
    Namespace,
    Topic(TopicName),
    Subscription(String),
}

/// One action of one role, which is shown as one ACL.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Grant {
    scope: Scope,
    role: String,
    action: AuthAction,
}

impl Grant {
    /// All grants that concern Kafka clients. Those on the same resource are adjacent.
    pub(super) fn list(stored: &AuthPolicies) -> Vec<Self> {
        let topics = stored.destination_auth.iter().filter_map(|(name, roles)| {
            Some((Scope::Topic(TopicName::parse(name).ok().filter(TopicName::is_persistent)?), roles))
        });
        let mut all = Vec::new();
        for (scope, roles) in std::iter::once((Scope::Namespace, &stored.namespace_auth)).chain(topics) {
            for (role, actions) in roles {
                let granted =
                    [AuthAction::Consume, AuthAction::Produce].into_iter().filter(|it| actions.contains(it));
                all.extend(granted.map(|action| Self { scope: scope.clone(), role: role.clone(), action }));
            }
        }
        for (name, roles) in &stored.subscription_auth_roles {
            let (scope, action) = (Scope::Subscription(name.clone()), AuthAction::Consume);
            all.extend(roles.iter().map(|role| Self { scope: scope.clone(), role: role.clone(), action }));
        }
        all
    }

    /// The ACL's resource type and name.
    pub(super) fn resource(&self) -> (i8, &str) {
        match &self.scope {
            Scope::Namespace => (TOPIC_RESOURCE, WILDCARD),
            Scope::Topic(topic) => (TOPIC_RESOURCE, topic.local()),
            Scope::Subscription(name) => (GROUP_RESOURCE, name),
        }
    }

    pub(super) fn principal(&self) -> StrBytes {
        format!("{USER_PREFIX}{}", self.role).into()
    }

    pub(super) fn operation(&self) -> i8 {
        if self.action == AuthAction::Produce { WRITE } else { READ }
    }

    pub(super) fn matches(&self, filter: &DeleteAclsFilter) -> bool {
        let (resource_type, name) = self.resource();
        let covers_any_name = filter.pattern_type_filter == MATCH && self.scope == Scope::Namespace;
        [ANY, resource_type].contains(&filter.resource_type_filter)
            && [ANY, MATCH, LITERAL].contains(&filter.pattern_type_filter)
            && [ANY, ALLOW].contains(&filter.permission_type)
            // `All` is stored as `Read` and `Write`, so deleting it must remove both.
            && [ANY, ALL, self.operation()].contains(&filter.operation)
            && filter.resource_name_filter.as_deref().is_none_or(|wanted| wanted == name || covers_any_name)
            && filter.principal_filter.as_deref().is_none_or(|it| it.strip_prefix(USER_PREFIX) == Some(&self.role))
            && filter.host_filter.as_deref().is_none_or(|host| host == WILDCARD)
    }

    fn add(self, stored: &mut AuthPolicies) {
        let roles = match self.scope {
            Scope::Namespace => &mut stored.namespace_auth,
            Scope::Topic(topic) => stored.destination_auth.entry(topic.to_string()).or_default(),
            Scope::Subscription(name) => {
                stored.subscription_auth_roles.entry(name).or_default().insert(self.role);
                return;
            }
        };
        roles.entry(self.role).or_default().insert(self.action);
    }

    pub(super) fn remove(&self, stored: &mut AuthPolicies) {
        // Returns whether no role is left.
        let revoke = |roles: &mut Roles| {
            if roles
                .get_mut(&self.role)
                .is_some_and(|actions| actions.remove(&self.action) && actions.is_empty())
            {
                roles.remove(&self.role);
            }
            roles.is_empty()
        };
        let AuthPolicies { namespace_auth, destination_auth: topics, subscription_auth_roles: subscriptions } =
            stored;
        match &self.scope {
            Scope::Namespace => {
                revoke(namespace_auth);
            }
            Scope::Topic(topic) => {
                if topics.get_mut(topic.as_str()).is_some_and(revoke) {
                    topics.remove(topic.as_str());
                }
            }
            Scope::Subscription(name) => {
                if subscriptions
                    .get_mut(name)
                    .is_some_and(|roles| roles.remove(&self.role) && roles.is_empty())
                {
                    subscriptions.remove(name);
                }
            }
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if matches!(self.scope, Scope::Subscription(_)) { "group" } else { "topic" };
        write!(f, "{:?} on {kind} {} for {}", self.action, self.resource().1, self.role)
    }
}

/// Adds the grants for an ACL. An ACL that a grant on a topic implies succeeds, but is not stored.
pub(super) fn create(
    stored: &mut AuthPolicies,
    namespace: &NamespaceName,
    acl: &AclCreation,
) -> Result<(), Refusal> {
    use AuthAction::{Consume, Produce};
    if (acl.permission_type, acl.resource_pattern_type, acl.host.as_str()) != (ALLOW, LITERAL, WILDCARD) {
        return Err(invalid_request("only Allow ACLs with a literal name and the host * are supported"));
    }
    let role = acl.principal.strip_prefix(USER_PREFIX).filter(|role| *role != WILDCARD);
    let role = role.ok_or_else(|| invalid_request("the principal must be User: followed by one role"))?;
    check_role_name(role).map_err(invalid_request)?;
    let scope = match (acl.resource_type, acl.resource_name.as_str()) {
        (TOPIC_RESOURCE, name) if name != WILDCARD => Scope::Topic(topic_name(namespace, name)?),
        (GROUP_RESOURCE, name) if name != WILDCARD => {
            Scope::Subscription(SubscriptionName::parse(name).map_err(invalid_request)?.to_string())
        }
        _ => Scope::Namespace,
    };
    let actions: &[AuthAction] = match (acl.resource_type, acl.operation) {
        (TOPIC_RESOURCE, READ) => &[Consume],
        (TOPIC_RESOURCE, WRITE) => &[Produce],
        (TOPIC_RESOURCE, ALL) => &[Consume, Produce],
        (GROUP_RESOURCE, READ | ALL) if scope != Scope::Namespace => &[Consume],
        _ if is_implied(stored, &scope, role, acl) => &[],
        _ => {
            return Err(invalid_request(
                "no grant matches this ACL. Allow Read or Write on a topic, or make the role a tenant admin",
            ));
        }
    };
    actions
        .iter()
        .for_each(|&action| Grant { scope: scope.clone(), role: role.to_owned(), action }.add(stored));
    Ok(())
}

fn is_implied(stored: &AuthPolicies, scope: &Scope, role: &str, acl: &AclCreation) -> bool {
    let is_client = |roles: &Roles| {
        roles
            .get(role)
            .is_some_and(|it| it.contains(&AuthAction::Consume) || it.contains(&AuthAction::Produce))
    };
    match (acl.resource_type, acl.operation) {
        (TOPIC_RESOURCE, DESCRIBE | DESCRIBE_CONFIGS | CREATE) => {
            is_client(&stored.namespace_auth)
                || matches!(scope, Scope::Topic(topic) if stored.destination_auth.get(topic.as_str()).is_some_and(is_client))
        }
        // Tools send these in separate requests, before or after the topic's ACL that implies them.
        (GROUP_RESOURCE, READ | DESCRIBE | ALL)
        | (TRANSACTION_RESOURCE, WRITE | DESCRIBE | ALL)
        | (CLUSTER_RESOURCE, IDEMPOTENT_WRITE) => true,
        _ => false,
    }
}
