//! The errors of the crate's operations. Each protocol maps them to its own codes.

use geminga_broker_rules::TopicError;
use geminga_broker_topic::BatchRefusal;
use serde::{Deserialize, Serialize};

/// Why an operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum GatewayError {
    /// The session lacks a permission.
    #[error("{0}")]
    Forbidden(String),
    /// The topic or its namespace does not exist.
    #[error("{0}")]
    TopicNotFound(String),
    /// The subscription does not exist.
    #[error("{0}")]
    SubscriptionNotFound(String),
    /// A publish exceeds a size limit.
    #[error("{0}")]
    TooLarge(String),
    /// A quota or limit is reached.
    #[error("{0}")]
    Quota(String),
    /// A filter is invalid.
    #[error("{0}")]
    InvalidFilter(String),
    /// The request is invalid, or a policy forbids it.
    #[error("{0}")]
    Refused(String),
    /// A deduplicated publish has the wrong sequence number.
    #[error("expected sequence number {0}")]
    OutOfOrder(u32),
    /// The receipt's lease has ended.
    #[error("the message is no longer leased under this receipt")]
    NotLeased,
    /// An entry is encrypted or malformed.
    #[error("{0}")]
    Unreadable(String),
    /// The owner or the storage did not answer despite retries. The operation may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

pub(crate) type Result<T> = std::result::Result<T, GatewayError>;

impl GatewayError {
    pub(crate) fn not_ready() -> Self {
        TopicError::NotReady.into()
    }

    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

impl From<TopicError> for GatewayError {
    fn from(error: TopicError) -> Self {
        use TopicError as E;
        let kind = match error {
            E::Forbidden(_) => Self::Forbidden,
            E::NotFound(_) | E::NamespaceNotFound(_) | E::Deleting(_) => Self::TopicNotFound,
            E::SubscriptionNotFound(_) => Self::SubscriptionNotFound,
            E::QuotaExceeded(_) | E::TenantLimit(_) | E::Limit(_) | E::DiskFull(_) => Self::Quota,
            E::InvalidFilter(_) => Self::InvalidFilter,
            E::NotReady | E::NotOwner(_) | E::Persistence(..) | E::Metadata(..) | E::Lost(_) => {
                Self::Unavailable
            }
            _ => Self::Refused,
        };
        kind(error.to_string())
    }
}

impl From<BatchRefusal> for GatewayError {
    fn from(refusal: BatchRefusal) -> Self {
        match refusal {
            BatchRefusal::OutOfOrder(expected) => Self::OutOfOrder(expected),
            BatchRefusal::TooLarge(_) => Self::TooLarge(refusal.to_string()),
            _ => Self::Refused(refusal.to_string()),
        }
    }
}
