//! Maps each permission onto the roles, grants and ACLs that decide it. Everything that none of them allows is denied.

use crate::namespace_access::NamespaceAccess;
use crate::permission::{NamespaceOperation, Permission, PolicyOperation, Resource, TopicOperation};
use crate::principal::Principal;
use crate::subject::Subject;
use geminga_api::acls::{Acl, CLUSTER_NAME, Operation, ResourceType};
use geminga_broker_catalog::Namespaces;
use geminga_broker_catalog::acls::Verdict;
use geminga_broker_catalog::reserved::{COORDINATOR_TOPIC, is_system_topic};
use geminga_common::names::NamespaceName;
use std::collections::BTreeSet;

/// The roles that the broker's configuration gives special rights.
#[derive(Clone, Debug, Default)]
pub struct Roles {
    /// May do everything.
    pub super_users: BTreeSet<String>,
    /// Must name the client for which they act.
    pub proxies: BTreeSet<String>,
    /// May read the metrics of all tenants.
    pub metrics: BTreeSet<String>,
    /// The tenants whose administrators may deploy functions.
    pub function_tenants: BTreeSet<String>,
}

/// Decides from the configured roles and the cached tenant and namespace records. It never blocks, and a
/// missing resource is denied like an existing one.
pub(crate) struct Authorizer {
    pub(crate) roles: Roles,
    pub(crate) namespaces: Namespaces,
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

    pub(crate) fn rules(
        &self,
        principal: &Principal,
        namespace: &NamespaceName,
        kind: ResourceType,
    ) -> Option<Vec<Acl>> {
        let Principal::Role(role) = principal else { return None };
        self.namespaces.policies(namespace)?;
        let acls = self.namespaces.acls().of(namespace);
        let subject = Subject::new(role, Some(namespace.tenant()));
        let rules: Vec<_> = acls.of(kind).iter().filter(|acl| subject.is_named_by(acl)).cloned().collect();
        let is_admin =
            || self.allows_role(role, Permission::TenantAdmin, &Resource::Tenant(namespace.tenant().clone()));
        (!rules.is_empty() && !is_admin()).then_some(rules)
    }

    fn allows_role(&self, role: &str, permission: Permission, resource: &Resource) -> bool {
        if self.roles.super_users.contains(role) {
            return true;
        }
        let subject = Subject::new(role, resource.tenant());
        let is_tenant_admin = || {
            let tenant = resource.tenant().and_then(|name| self.namespaces.tenant(name));
            tenant.is_some_and(|tenant| subject.is_in(&tenant.admin_roles))
        };
        match permission {
            Permission::Public | Permission::Authenticated => true,
            Permission::SuperUser => false,
            Permission::Metrics => self.roles.metrics.contains(role) || is_tenant_admin(),
            Permission::Deploy => {
                resource.tenant().is_some_and(|it| self.roles.function_tenants.contains(it.as_str()))
                    && is_tenant_admin()
            }
            // Every role may open transactions, and must find their coordinators.
            Permission::Topic(TopicOperation::Lookup | TopicOperation::AutoCreate)
                if resource.topic().is_some_and(|it| it.base() == *COORDINATOR_TOPIC) =>
            {
                true
            }
            _ => {
                let is_granted = resource.namespace().is_some_and(|name| {
                    let Some(policies) = self.namespaces.policies(name) else { return false };
                    let all_acls = &self.namespaces.acls().of(name);
                    is_granted(
                        NamespaceAccess { policies: &policies, all_acls, subject },
                        permission,
                        resource,
                    )
                });
                is_granted || is_tenant_admin()
            }
        }
    }
}

/// Decides for a role that is not an administrator.
fn is_granted(access: NamespaceAccess<'_>, permission: Permission, resource: &Resource) -> bool {
    match (permission, resource.topic()) {
        (_, Some(topic)) if is_system_topic(topic) => false,
        (Permission::Undenied(operation), Some(topic)) => {
            let group = resource
                .subscription()
                .map(|it| access.verdict(ResourceType::Group, it.as_str(), Operation::Read));
            let verdict = access.verdict(ResourceType::Topic, topic.base_local(), operation);
            verdict != Verdict::Denied && (operation != Operation::Read || group != Some(Verdict::Denied))
        }
        (Permission::Namespace(operation), _) => on_namespace(access, operation, resource),
        (Permission::Topic(operation), _) => on_topic(access, operation, resource),
        (Permission::TopicPolicy(PolicyOperation::Write("partitions")), Some(topic)) => {
            access.topic(Operation::Alter, topic)
        }
        (Permission::Acl(Operation::Create), Some(topic)) => {
            access.cluster(Operation::Create) || access.topic(Operation::Create, topic)
        }
        (Permission::Acl(operation), Some(topic)) => access.topic(operation, topic),
        (Permission::Acl(operation), None) => match resource {
            Resource::Group(_, name) => access.group(operation, name, || access.any_topic(Operation::Read)),
            Resource::TransactionalId(_, name) => access.transactional_id(operation, name),
            _ => access.cluster(operation),
        },
        (Permission::ExplicitAcl(operation), _) => {
            let (kind, name) = match resource {
                Resource::Topic(topic) => (ResourceType::Topic, topic.base_local()),
                Resource::Group(_, name) => (ResourceType::Group, name.as_str()),
                Resource::TransactionalId(_, name) => (ResourceType::TransactionalId, name.as_str()),
                _ => (ResourceType::Cluster, CLUSTER_NAME),
            };
            access.verdict(kind, name, operation) == Verdict::Allowed
        }
        _ => false,
    }
}

/// Whether the resource's subscription may be used, or all subscriptions if it names none.
fn on_subscriptions(access: NamespaceAccess<'_>, operation: Operation, resource: &Resource) -> bool {
    match resource.subscription() {
        Some(name) => access.group(operation, name.as_str(), || true),
        None => access.all_groups(operation),
    }
}

fn on_namespace(access: NamespaceAccess<'_>, operation: NamespaceOperation, resource: &Resource) -> bool {
    use NamespaceOperation::*;
    let subscriptions = |operation| on_subscriptions(access, operation, resource);
    match operation {
        GetTopics | GetBundle => access.all_topics(Operation::Describe),
        ClearBacklog => access.all_topics(Operation::Read) && subscriptions(Operation::Read),
        Unsubscribe => access.all_topics(Operation::Read) && subscriptions(Operation::Delete),
        DescribeAny => access.any_topic(Operation::Describe),
        ProduceAny => access.any_topic(Operation::Write),
        ConsumeAny => access.any_topic(Operation::Read) && subscriptions(Operation::Read),
        CreateTopic => access.cluster(Operation::Create),
        GetPermission => access.cluster(Operation::Describe),
        GrantPermission | RevokePermission => access.cluster(Operation::Alter),
        DeleteBundle => false,
    }
}

/// Decides on the resource's topic, or on all topics of the namespace if it names none.
fn on_topic(access: NamespaceAccess<'_>, operation: TopicOperation, resource: &Resource) -> bool {
    use TopicOperation::*;
    let topic = resource.topic();
    let may =
        |operation| topic.map_or_else(|| access.all_topics(operation), |it| access.topic(operation, it));
    let moves = |operation| may(Operation::Read) && on_subscriptions(access, operation, resource);
    let reads =
        || if resource.subscription().is_some() { moves(Operation::Read) } else { may(Operation::Read) };
    match operation {
        Lookup | GetStats | GetMetadata => may(Operation::Describe),
        AutoCreate => access.cluster(Operation::Create) || topic.is_some_and(|it| access.auto_creation(it)),
        Produce => may(Operation::Write),
        Consume | GetBacklogSize | PeekMessages => reads(),
        // Adding partitions copies the topic's subscriptions to them.
        GetSubscriptions => reads() || may(Operation::Alter),
        Subscribe => moves(Operation::Read) || may(Operation::Alter),
        Skip | ExpireMessages | ResetCursor => moves(Operation::Read),
        Unsubscribe => moves(Operation::Delete),
        Delete | Trim => may(Operation::Delete),
        Compact | Offload | Terminate | Unload | UpdateMetadata | DeleteMetadata | GetPermission
        | GrantPermission | RevokePermission => false,
    }
}
