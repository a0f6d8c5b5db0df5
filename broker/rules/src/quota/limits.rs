//! The names of the limits that slow a client, as stats show them.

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

/// How a message reaches a topic. The storage quota refuses a message only when it first arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Arrival {
    /// From a client.
    #[default]
    New,
    /// From another place in the tenant: it is a dead letter, is due, or has been committed.
    Moved,
}
