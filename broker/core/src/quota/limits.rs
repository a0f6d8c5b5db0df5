//! The names of the limits that slow or refuse a client, as stats and errors show them.

use geminga_common::error::Code;
use geminga_common::names::TenantName;

/// The level at which a rate limit is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RateScope {
    /// One subscription.
    Subscription,
    /// One topic or partition.
    Topic,
    /// The namespaces of a resource group.
    ResourceGroup,
    /// All topics of a tenant.
    Tenant,
}

impl RateScope {
    /// The stable name of the publish rate limit at this level.
    #[must_use]
    pub fn publish_limit(self) -> &'static str {
        match self {
            Self::Subscription | Self::Topic => "publish_rate",
            Self::ResourceGroup => "resource_group_publish_rate",
            Self::Tenant => "tenant_publish_rate",
        }
    }

    /// The stable name of the dispatch rate limit at this level.
    #[must_use]
    pub fn dispatch_limit(self) -> &'static str {
        match self {
            Self::Subscription => "subscription_dispatch_rate",
            Self::Topic => "dispatch_rate",
            Self::ResourceGroup => "resource_group_dispatch_rate",
            Self::Tenant => "tenant_dispatch_rate",
        }
    }
}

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
}
