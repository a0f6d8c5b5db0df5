//! Permissions and resources, in the terms of Pulsar's authorization model.
#![allow(missing_docs)] // the operations have Pulsar's names

use geminga_api::acls::Operation;
use geminga_common::names::{NamespaceName, SubscriptionName, TenantName, TopicName};
use serde::Serialize;
use std::fmt;

/// An action and the kind of resource that it applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "kind", content = "action", rename_all = "snake_case")]
pub enum Permission {
    /// The action needs no credentials.
    Public,
    /// The action is open to any authenticated principal.
    Authenticated,
    SuperUser,
    /// Reading the metrics of the resource: a tenant, or the whole cluster.
    Metrics,
    /// The action needs an administrator of the tenant that the resource names.
    TenantAdmin,
    /// Running code on the function workers: an administrator of a tenant that the operator trusts with them.
    Deploy,
    Namespace(NamespaceOperation),
    Topic(TopicOperation),
    NamespacePolicy(PolicyOperation),
    TopicPolicy(PolicyOperation),
    /// An operation of Kafka's ACLs on a topic, group, transactional id or namespace. Grants allow some of them.
    Acl(Operation),
    /// The same, but only an ACL allows it, and no grant.
    ExplicitAcl(Operation),
    /// No ACL denies the operation on the topic or its subscription. For roles that [`crate::Gate::rules`] authorizes.
    Undenied(Operation),
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Namespace(operation) => write!(f, "{operation:?}"),
            Self::Topic(operation) => write!(f, "{operation:?}"),
            Self::Acl(operation) | Self::ExplicitAcl(operation) | Self::Undenied(operation) => {
                write!(f, "{operation:?}")
            }
            Self::NamespacePolicy(access) | Self::TopicPolicy(access) => match access {
                PolicyOperation::Read(policy) => write!(f, "ReadPolicy({policy})"),
                PolicyOperation::Write(policy) => write!(f, "WritePolicy({policy})"),
            },
            other => write!(f, "{other:?}"),
        }
    }
}

/// An operation on a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NamespaceOperation {
    CreateTopic,
    GetTopics,
    GetBundle,
    DeleteBundle,
    GetPermission,
    GrantPermission,
    RevokePermission,
    ClearBacklog,
    Unsubscribe,
    /// Looking up at least one topic of the namespace.
    DescribeAny,
    /// Producing to at least one topic of the namespace.
    ProduceAny,
    /// Consuming from at least one topic of the namespace, under the resource's subscription name.
    ConsumeAny,
}

/// An operation on a topic or on one of its subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicOperation {
    Lookup,
    /// Creating the topic by using it, if its namespace allows that.
    AutoCreate,
    Produce,
    Consume,
    Delete,
    Compact,
    Offload,
    Terminate,
    Trim,
    Unload,
    GetStats,
    GetBacklogSize,
    GetMetadata,
    UpdateMetadata,
    DeleteMetadata,
    GetPermission,
    GrantPermission,
    RevokePermission,
    GetSubscriptions,
    Subscribe,
    Unsubscribe,
    Skip,
    ExpireMessages,
    ResetCursor,
    PeekMessages,
}

/// Access to one policy, named as in its REST path, or to [`ALL_POLICIES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PolicyOperation {
    Read(&'static str),
    Write(&'static str),
}

/// The policy name that stands for all policies of a resource.
pub const ALL_POLICIES: &str = "all";

/// The resource that a permission is checked against.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Resource {
    Cluster,
    Tenant(TenantName),
    Namespace(NamespaceName),
    Topic(TopicName),
    /// The subscriptions of this name on all topics of a namespace.
    NamespaceSubscription(NamespaceName, SubscriptionName),
    Subscription(TopicName, SubscriptionName),
    /// A Kafka consumer group, whose name need not be valid for a subscription.
    Group(NamespaceName, String),
    TransactionalId(NamespaceName, String),
}

impl Resource {
    pub(crate) fn tenant(&self) -> Option<&TenantName> {
        match self {
            Self::Tenant(tenant) => Some(tenant),
            other => other.namespace().map(NamespaceName::tenant),
        }
    }

    /// The namespace that the resource is or belongs to.
    pub fn namespace(&self) -> Option<&NamespaceName> {
        match self {
            Self::Namespace(namespace)
            | Self::NamespaceSubscription(namespace, _)
            | Self::Group(namespace, _)
            | Self::TransactionalId(namespace, _) => Some(namespace),
            other => other.topic().map(TopicName::namespace),
        }
    }

    pub(crate) fn topic(&self) -> Option<&TopicName> {
        match self {
            Self::Topic(topic) | Self::Subscription(topic, _) => Some(topic),
            _ => None,
        }
    }

    pub(crate) fn subscription(&self) -> Option<&SubscriptionName> {
        match self {
            Self::NamespaceSubscription(_, subscription) | Self::Subscription(_, subscription) => {
                Some(subscription)
            }
            _ => None,
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            Self::Tenant(name) => write!(f, "tenant {name}"),
            Self::Namespace(name) => write!(f, "namespace {name}"),
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::NamespaceSubscription(namespace, name) => {
                write!(f, "subscription {name} of namespace {namespace}")
            }
            Self::Group(namespace, name) => write!(f, "group {name:.200} of namespace {namespace}"),
            Self::TransactionalId(namespace, name) => {
                write!(f, "transactional id {name:.200} of namespace {namespace}")
            }
            Self::Subscription(topic, name) => write!(f, "subscription {name} of topic {topic}"),
        }
    }
}
