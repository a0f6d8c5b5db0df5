//! The permission that a route requires, in the terms of Pulsar's authorization model.

use crate::rest::request::Request;
use crate::rest::response::RestError;
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use serde::Serialize;
use std::fmt;

/// An action and the kind of resource that it applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "kind", content = "action", rename_all = "snake_case")]
pub(in crate::rest) enum Permission {
    /// Needs no credentials.
    Public,
    /// Any authenticated principal.
    Authenticated,
    SuperUser,
    /// An administrator of the tenant in the path.
    TenantAdmin,
    Namespace(NamespaceOperation),
    Topic(TopicOperation),
    NamespacePolicy(PolicyOperation),
    TopicPolicy(PolicyOperation),
}

/// An operation on a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::rest) enum NamespaceOperation {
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

/// An operation on a topic, or on the subscription in the path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::rest) enum TopicOperation {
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

/// Access to one policy, named as in its path, or to [`ALL_POLICIES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::rest) enum PolicyOperation {
    Read(&'static str),
    Write(&'static str),
}

/// The policy name that stands for all policies of a resource.
pub(in crate::rest) const ALL_POLICIES: &str = "all";

/// The resource that a permission is checked against.
pub(in crate::rest) enum Resource {
    Cluster,
    Tenant(TenantName),
    Namespace(NamespaceName),
    Topic(TopicName),
}

impl Permission {
    /// Parses the resource from the path. Fails with 412 if a name is invalid, and reads no metadata.
    pub(in crate::rest) fn resource(self, req: &Request) -> Result<Resource, RestError> {
        Ok(match self {
            Self::Public | Self::Authenticated | Self::SuperUser => Resource::Cluster,
            Self::TenantAdmin if req.has_param("namespace") => {
                Resource::Tenant(req.namespace()?.tenant().clone())
            }
            Self::TenantAdmin => Resource::Tenant(req.tenant()?),
            Self::Namespace(_) | Self::NamespacePolicy(_) => Resource::Namespace(req.namespace()?),
            Self::Topic(_) | Self::TopicPolicy(_) => Resource::Topic(req.topic()?),
        })
    }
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
