//! Authorization, in the terms of Pulsar's model: may this principal use this permission on this resource?
#![allow(missing_docs)] // the operations have Pulsar's names

use geminga_common::names::{NamespaceName, TenantName, TopicName};
use serde::Serialize;
use std::fmt;
use std::sync::Arc;

/// The identity on whose behalf a session acts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Principal {
    /// A client that has not authenticated.
    Anonymous,
    /// An authenticated role.
    Role(Arc<str>),
}

/// Decides every request of every session.
pub trait Authorizer: Send + Sync {
    /// Checks whether `principal` has `permission` on the resource. The error is the reason for a refusal.
    /// This method must not block.
    fn check(&self, principal: &Principal, permission: Permission, resource: &Resource)
    -> Result<(), String>;
}

/// The authorizer of a broker without authentication.
pub struct AllowAll;

impl Authorizer for AllowAll {
    fn check(&self, _: &Principal, _: Permission, _: &Resource) -> Result<(), String> {
        Ok(())
    }
}

/// An action and the kind of resource that it applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "kind", content = "action", rename_all = "snake_case")]
pub enum Permission {
    /// The action needs no credentials.
    Public,
    /// The action is open to any authenticated principal.
    Authenticated,
    SuperUser,
    /// The action needs an administrator of the tenant that the resource names.
    TenantAdmin,
    Namespace(NamespaceOperation),
    Topic(TopicOperation),
    NamespacePolicy(PolicyOperation),
    TopicPolicy(PolicyOperation),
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
}

/// An operation on a topic or on one of its subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicOperation {
    Lookup,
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
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Tenant(name) => write!(f, "tenant {name}"),
            Self::Namespace(name) => write!(f, "namespace {name}"),
            Self::Topic(name) => write!(f, "topic {name}"),
        }
    }
}
