//! Shows the grants of a namespace as ACLs, and its simple ACLs as grants, so that the tools of either kind see and
//! can remove what the others have allowed.

use crate::acls::Acls;
use crate::policies::{AuthAction, AuthPolicies};
use geminga_api::acls::{Acl, Operation, PatternType, ResourceType, WILDCARD};
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};
use std::collections::{BTreeMap, BTreeSet};

type Roles = BTreeMap<String, BTreeSet<AuthAction>>;

/// The ACL for one action of a grant.
fn acl_of(resource: ResourceType, name: &str, role: &str, action: AuthAction) -> Option<Acl> {
    let operation = match action {
        AuthAction::Consume => Operation::Read,
        AuthAction::Produce => Operation::Write,
        _ => return None,
    };
    let name = name.to_owned();
    let role = role.to_owned();
    Some(Acl { resource, pattern: PatternType::Literal, name, role, operation, deny: false })
}

impl AuthPolicies {
    /// Adds the grant that is closest to an ACL. Returns whether there is one.
    pub fn add(&mut self, namespace: &NamespaceName, acl: &Acl) -> bool {
        let roles = match (acl.resource, acl.name.as_str()) {
            _ if granted_actions(acl).is_empty() => return false,
            (ResourceType::Topic, WILDCARD) => &mut self.namespace_auth,
            (ResourceType::Topic, name) => {
                match TopicName::new(Domain::Persistent, namespace.clone(), name) {
                    Ok(topic) => self.destination_auth.entry(topic.to_string()).or_default(),
                    Err(_) => return false,
                }
            }
            (_, name) if SubscriptionName::parse(name).is_err() => return false,
            (_, name) => {
                self.subscription_auth_roles.entry(name.to_owned()).or_default().insert(acl.role.clone());
                return true;
            }
        };
        roles.entry(acl.role.clone()).or_default().extend(granted_actions(acl));
        true
    }

    /// Removes the grants whose ACLs are selected, and returns these ACLs.
    pub fn remove(&mut self, is_selected: impl Fn(&Acl) -> bool) -> Vec<Acl> {
        let mut removed = Vec::new();
        let mut keeps = |acl: Option<Acl>| acl.filter(&is_selected).map(|acl| removed.push(acl)).is_none();
        let mut revoke = |name: &str, roles: &mut Roles| {
            roles.retain(|role, actions| {
                let was_empty = actions.is_empty();
                actions.retain(|action| keeps(acl_of(ResourceType::Topic, name, role, *action)));
                was_empty || !actions.is_empty()
            });
            !roles.is_empty()
        };
        revoke(WILDCARD, &mut self.namespace_auth);
        self.destination_auth.retain(|name, roles| {
            TopicName::parse(name)
                .ok()
                .filter(TopicName::is_persistent)
                .is_none_or(|it| revoke(it.local(), roles))
        });
        self.subscription_auth_roles.retain(|name, roles| {
            roles.retain(|role| keeps(acl_of(ResourceType::Group, name, role, AuthAction::Consume)));
            !roles.is_empty()
        });
        removed
    }

    /// The grants on persistent topics and on subscriptions, as ACLs.
    #[must_use]
    pub fn as_acls(&self) -> Vec<Acl> {
        self.clone().remove(|_| true)
    }
}

impl Acls {
    /// These ACLs, and those that stand for `grants`.
    #[must_use]
    pub fn with_grants(&self, grants: &AuthPolicies) -> BTreeSet<Acl> {
        self.all().iter().cloned().chain(grants.as_acls()).collect()
    }
}

impl AuthPolicies {
    /// These grants, and those that stand for `acls`.
    #[must_use]
    pub fn with_acls(&self, namespace: &NamespaceName, acls: &Acls) -> Self {
        let mut grants = self.clone();
        for acl in acls.all() {
            grants.add(namespace, acl);
        }
        grants
    }
}

/// The actions of the grant that is closest to this ACL; none if no grant is.
#[must_use]
pub fn granted_actions(acl: &Acl) -> &'static [AuthAction] {
    use AuthAction::{Consume, Produce};
    match (acl.resource, acl.operation) {
        _ if acl.deny || acl.pattern != PatternType::Literal || !acl.is_for_one_role() => &[],
        (ResourceType::Topic, Operation::Read) => &[Consume],
        (ResourceType::Topic, Operation::Write) => &[Produce],
        (ResourceType::Topic, Operation::All) => &[Consume, Produce],
        (ResourceType::Group, Operation::Read | Operation::All) if acl.name != WILDCARD => &[Consume],
        _ => &[],
    }
}
