//! The errors of a tenant's quotas.

use geminga_common::error::Code;
use geminga_common::names::TenantName;

/// A tenant's quota that refuses a request. Each variant holds the tenant and its limit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TenantLimit {
    /// The tenant stores too many bytes, so its producers are refused.
    #[error(
        "{code}: tenant {0} has reached its storage quota of {1} bytes. Consume or delete messages, or raise \
         maxStorageBytes.",
        code = Code::TENANT_STORAGE_QUOTA
    )]
    Storage(TenantName, u64),
    /// The tenant would have too many topics.
    #[error(
        "{code}: tenant {0} would exceed its quota of {1} topics. Delete unused topics, or raise maxTopics.",
        code = Code::TENANT_TOPIC_QUOTA
    )]
    Topics(TenantName, u64),
    /// The tenant would have too many connections.
    #[error(
        "{code}: tenant {0} has reached its quota of {1} connections. Close unused clients, or raise \
         maxConnections.",
        code = Code::TENANT_CONNECTION_QUOTA
    )]
    Connections(TenantName, u64),
    /// The tenant would have too many namespaces.
    #[error(
        "{code}: tenant {0} has reached its quota of {1} namespaces. Delete unused namespaces, or raise maxNamespaces.",
        code = Code::TENANT_NAMESPACE_QUOTA
    )]
    Namespaces(TenantName, u64),
    /// The tenant would have too many bytes of schemas, ACLs, users, policies and declarations.
    #[error(
        "{code}: tenant {0} would exceed its quota of {1} bytes of metadata. Delete unused schemas, ACLs, users or \
         declarations, or raise maxMetadataBytes.",
        code = Code::TENANT_METADATA_QUOTA
    )]
    Metadata(TenantName, u64),
}
