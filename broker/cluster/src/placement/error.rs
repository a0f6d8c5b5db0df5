//! Why a bundle could not be assigned, moved or split. Brokers also send these errors to each other.

use crate::ownership::{Member, OwnershipError};
use geminga_broker_catalog::NamespaceError;
use geminga_common::error::{Code, Coded};
use serde::{Deserialize, Serialize};

/// Why a bundle could not be assigned, moved or split.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum BundleError {
    /// The namespace has no such bundle, for example because it was split.
    #[error("the namespace has no such bundle; list its bundles again")]
    NoSuchBundle,
    /// No running broker that supports hand-over has this id.
    #[error("broker {0} is not running or is too old for a hand-over; choose another broker")]
    UnknownBroker(String),
    /// The request cannot be carried out, and nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// Another broker owns the bundle.
    #[error("the bundle is served by broker {}", .0.id)]
    NotOwner(Box<Member>),
    /// This broker's lease is in doubt or lost.
    #[error("{}", OwnershipError::NoSession)]
    NoSession,
    /// A broker, the metadata store or the bookies failed. The request may be repeated.
    #[error("{0}")]
    Unavailable(String),
}

impl BundleError {
    /// A failure after which the request may be repeated.
    pub fn unavailable(error: impl std::fmt::Display) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl Coded for BundleError {
    fn code(&self) -> Code {
        match self {
            Self::NoSuchBundle | Self::Refused(_) => Code::PRECONDITION_FAILED,
            Self::UnknownBroker(_) => Code::NOT_FOUND,
            Self::NotOwner(_) => Code::NOT_OWNER,
            Self::NoSession | Self::Unavailable(_) => Code::SERVICE_NOT_READY,
        }
    }
}

impl From<OwnershipError> for BundleError {
    fn from(error: OwnershipError) -> Self {
        match error {
            OwnershipError::NoSession => Self::NoSession,
            OwnershipError::NoSuchBundle => Self::NoSuchBundle,
            OwnershipError::Metadata(reason) => Self::Unavailable(reason),
        }
    }
}

impl From<NamespaceError> for BundleError {
    fn from(error: NamespaceError) -> Self {
        match error {
            NamespaceError::NamespaceNotFound(_) => Self::NoSuchBundle,
            other => Self::unavailable(other),
        }
    }
}
