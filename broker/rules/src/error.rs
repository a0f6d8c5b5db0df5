//! The errors of topic operations. Each protocol maps them to its own codes.

use crate::filter::FilterError;
use crate::policies::Exceeded;
use crate::transaction::TransactionError;
use geminga_broker_catalog::{NamespaceError, ResolveError, TenantLimit};
use geminga_broker_cluster::ownership::Member;
use geminga_broker_cluster::placement::BundleError;
use geminga_broker_rpc::RouteError;
use geminga_broker_schema::SchemaError;
use geminga_broker_storage::managed_ledger::ReadError;
use geminga_common::error::{Code, Coded};
use geminga_common::metadata::MetaError;
use geminga_common::names::TopicName;
use std::time::Duration;

/// Why an operation on a topic failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TopicError {
    /// The topic is being unloaded, or the broker is stopping. Retryable.
    #[error("topic is not loaded on this broker right now; try again")]
    NotReady,
    /// Another broker owns the topic.
    #[error("topic is served by {}; look it up again", .0.pulsar_url)]
    NotOwner(Box<Member>),
    /// The authorizer refused the operation.
    #[error("{0}")]
    Forbidden(String),
    /// The topic does not exist and may not be created.
    #[error("topic {0} does not exist")]
    NotFound(TopicName),
    /// The partitioned topic is being deleted.
    #[error("partitioned topic {0} is being deleted; try again when it is gone")]
    Deleting(TopicName),
    /// The namespace does not exist.
    #[error("namespace of {0} does not exist")]
    NamespaceNotFound(TopicName),
    /// The subscription does not exist and may not be created.
    #[error("subscription {0} does not exist")]
    SubscriptionNotFound(String),
    /// A connected producer has the same name.
    #[error("producer {0} is already connected to the topic")]
    ProducerBusy(String),
    /// An exclusive producer is connected or waiting.
    #[error("topic has an exclusive producer; no other producer can connect until it leaves")]
    ProducerExclusive,
    /// A newer exclusive producer took over.
    #[error("producer is fenced: it lost exclusive access, or cannot get it while others use the topic")]
    ProducerFenced,
    /// The subscription has an exclusive consumer or consumers of another type, or a limit is reached.
    #[error("{0}")]
    ConsumerBusy(&'static str),
    /// Key hash ranges are invalid or overlap.
    #[error("{0}")]
    ConsumerAssign(&'static str),
    /// The topic accepts no more messages.
    #[error("topic was terminated and accepts no more messages")]
    Terminated,
    /// The operation is not possible on this kind of topic or subscription.
    #[error("{0}")]
    NotAllowed(String),
    /// A precondition failed, for example because clients are connected.
    #[error("{0}")]
    Precondition(String),
    /// The resource already exists, or the request conflicts with the topic's state.
    #[error("{0}")]
    Conflict(String),
    /// Entries could not be written or read.
    #[error("{0}: storage: {1}")]
    Persistence(Code, String),
    /// The entries are permanently lost, and an operator has accepted the loss.
    #[error("{0}")]
    Lost(String),
    /// The disk is full. Producers are refused for this long.
    #[error("{}: the store's disk is full; free disk space and try again in {} ms", Code::DISK_FULL, .0.as_millis())]
    DiskFull(Duration),
    /// Metadata could not be read or written.
    #[error("{0}: metadata: {1}")]
    Metadata(Code, String),
    /// The schema is not compatible with the topic's.
    #[error("{0}")]
    IncompatibleSchema(String),
    /// A subscription's filter is invalid.
    #[error(transparent)]
    InvalidFilter(FilterError),
    /// The topic name is invalid.
    #[error("{0}")]
    InvalidName(String),
    /// The backlog exceeds a quota that blocks producers.
    #[error("Cannot create producer on topic with backlog quota exceeded ({})", .0.name())]
    QuotaExceeded(Exceeded),
    /// The tenant has reached one of its quotas.
    #[error(transparent)]
    TenantLimit(#[from] TenantLimit),
    /// The topic has reached its producer limit.
    #[error("{0}")]
    Limit(String),
    /// An operation on a transaction failed.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

impl TopicError {
    /// The refusal of a second consumer of an Exclusive subscription.
    pub const EXCLUSIVE_CONSUMER: Self = Self::ConsumerBusy("Exclusive consumer is already connected");

    /// A failure of a ledger or cursor log.
    pub fn storage(error: &impl Coded) -> Self {
        Self::Persistence(error.code(), error.to_string())
    }

    /// Converts a read error. Entries whose loss an operator has accepted become `Lost`, not a storage
    /// failure; that message already has an error code.
    pub fn read(error: &ReadError) -> Self {
        match error {
            ReadError::Lost(..) => Self::Lost(error.to_string()),
            error => Self::storage(error),
        }
    }

    /// A failure of the metadata store.
    pub fn metadata(error: &MetaError) -> Self {
        Self::Metadata(error.code(), error.to_string())
    }

    /// Converts the error of an operation on a topic's metadata.
    #[must_use]
    pub fn namespace(name: &TopicName, error: NamespaceError) -> Self {
        match error {
            NamespaceError::NamespaceNotFound(_)
            | NamespaceError::TenantNotFound(_)
            | NamespaceError::NamespaceDeleting(_) => Self::NamespaceNotFound(name.clone()),
            NamespaceError::TopicDeleting(topic) => Self::Deleting(topic),
            NamespaceError::Resolve(ResolveError::NotFound(_)) => Self::NotFound(name.clone()),
            NamespaceError::Resolve(error) => Self::NotAllowed(error.to_string()),
            NamespaceError::TooManyTopics(_) => Self::NotAllowed(error.to_string()),
            NamespaceError::TenantLimit(limit) => Self::TenantLimit(limit),
            NamespaceError::Metadata(error) => Self::metadata(&error),
            NamespaceError::Decode(_) => Self::Metadata(Code::RECORD_UNREADABLE, error.to_string()),
            other => Self::Metadata(Code::CONFLICT, other.to_string()),
        }
    }

    /// A failure of the schema registry.
    pub fn schema(error: SchemaError) -> Self {
        match error {
            SchemaError::NotFound => Self::IncompatibleSchema("the topic has no schema".to_owned()),
            SchemaError::Incompatible(_)
            | SchemaError::Invalid(..)
            | SchemaError::TooComplex
            | SchemaError::TooLarge(_)
            | SchemaError::UnknownType(_)
            | SchemaError::NotCopied(_)
            | SchemaError::TooManyVersions => Self::IncompatibleSchema(error.to_string()),
            SchemaError::TenantLimit(limit) => Self::TenantLimit(limit),
            SchemaError::Metadata(error) => Self::metadata(&error),
            SchemaError::Decode(_) => Self::Metadata(Code::RECORD_UNREADABLE, error.to_string()),
            SchemaError::Interrupted => Self::NotReady,
            SchemaError::Conflict => Self::Metadata(Code::CONFLICT, error.to_string()),
        }
    }
}

impl From<BundleError> for TopicError {
    fn from(error: BundleError) -> Self {
        match error {
            BundleError::NotOwner(member) => Self::NotOwner(member),
            BundleError::NoSession | BundleError::NoSuchBundle => Self::NotReady,
            BundleError::Unavailable(reason) => Self::Metadata(Code::METADATA_UNAVAILABLE, reason),
            BundleError::Refused(_) | BundleError::UnknownBroker(_) => {
                Self::Metadata(Code::SERVICE_NOT_READY, error.to_string())
            }
        }
    }
}

impl From<RouteError<Self>> for TopicError {
    fn from(error: RouteError<Self>) -> Self {
        if let RouteError::NoOwner(error) = error { error } else { Self::NotReady }
    }
}
