//! The arguments, results and errors of the operations of [`crate::Backend`].

use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_rules::TopicError;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::{SubscriptionName, TopicName};

/// Why a broker operation failed. The variant determines the HTTP status.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApiError {
    /// The request has an invalid value (400).
    #[error("{0}")]
    Invalid(String),
    /// No such topic (404).
    #[error("Topic {0} not found")]
    TopicNotFound(TopicName),
    /// No such subscription (404).
    #[error("Subscription {subscription} not found for topic {topic}")]
    SubscriptionNotFound {
        /// The topic that lacks the subscription.
        topic: TopicName,
        /// The name of the missing subscription.
        subscription: SubscriptionName,
    },
    /// No such message (404).
    #[error("{0}")]
    MessageNotFound(String),
    /// The resource already exists, or the request conflicts with the state of the topic (409).
    #[error("{0}")]
    Conflict(String),
    /// Connected producers or consumers, or another operation, prevent the request (412).
    #[error("{0}")]
    Busy(String),
    /// The request would have no effect, and Pulsar reports that as a conflict (409).
    #[error("{0}")]
    NothingToDo(String),
    /// The tenant has reached one of its quotas (409).
    #[error("{0}")]
    TenantLimit(String),
    /// The authorizer refused the operation (403).
    #[error("{0}")]
    Forbidden(String),
    /// The operation is not allowed on this kind of topic (405).
    #[error("{0}")]
    NotAllowed(String),
    /// The state of the topic does not allow the request (412).
    #[error("{0}")]
    Precondition(String),
    /// The feature is not implemented (501).
    #[error("{0}")]
    NotSupported(String),
    /// Another broker owns the topic. The client is redirected to it (307).
    #[error("the topic is served by {}; send the request to that broker", .0.http_url)]
    NotOwner(Box<Member>),
    /// The data exceeds a storage limit, so retrying does not help (413).
    #[error("{0}")]
    TooLarge(String),
    /// The topic is being unloaded or handed over. The request may have had its effect, and is retried (503).
    #[error("{0}")]
    Moving(String),
    /// A temporary failure; the client should retry (503).
    #[error("{0}")]
    Unavailable(String),
    /// Storage or metadata failed (500).
    #[error("{0}")]
    Internal(String),
}

/// The result of an asynchronous broker operation.
pub type ApiFuture<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// A position whose parts may be missing: `entry` is `None` in an empty ledger, and `ledger` is `None` in a
/// topic that never had a ledger. REST returns a missing part as -1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartialPosition {
    /// The ledger id; `None` if the topic never had a ledger.
    pub ledger: Option<LedgerId>,
    /// The entry id; `None` if the ledger is empty.
    pub entry: Option<EntryId>,
}

impl From<Position> for PartialPosition {
    fn from(at: Position) -> Self {
        Self { ledger: Some(at.ledger), entry: Some(at.entry) }
    }
}

/// The position at which a cursor is created or to which it is moved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// Before the oldest message.
    Earliest,
    /// After the newest message.
    Latest,
    /// At a message, or after it if `exclusive`. In a batch, messages before `batch_index` are skipped.
    At {
        /// The position of the message's entry, clamped to the range that the topic stores.
        position: Position,
        /// The index of the message within its batch, if given.
        batch_index: Option<u32>,
        /// Whether the cursor starts after the message instead of at it.
        exclusive: bool,
    },
    /// At the first message published at or after this time, in milliseconds since 1970.
    Time(u64),
}

/// A stored entry as consumers receive it: optional broker entry metadata, magic, checksum, metadata,
/// payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredEntry {
    /// The position of the entry.
    pub position: Position,
    /// The encoded entry.
    pub bytes: Bytes,
}

/// What to include in a topic's stats. Backlogs are always counted exactly, so Pulsar's `getPreciseBacklog`
/// query parameter needs no option.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatsOptions {
    /// Leave the list of publishers empty.
    pub exclude_publishers: bool,
    /// Leave the lists of consumers empty.
    pub exclude_consumers: bool,
    /// Fill `backlogSize` per subscription.
    pub subscription_backlog_size: bool,
    /// Fill `earliestMsgPublishTimeInBacklog`, which reads an entry per subscription.
    pub earliest_time_in_backlog: bool,
    /// Add the fields that count messages and the consumers of every protocol.
    pub extended: bool,
}

/// The result of scanning a backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BacklogAnalysis {
    /// The number of scanned entries that are not fully acknowledged.
    pub entries: u64,
    /// The number of messages in the backlog entries that were scanned.
    pub messages: u64,
    /// The entries of which the subscription's filter accepts no message.
    pub rejected_entries: u64,
    /// The messages that the filter rejects.
    pub rejected_messages: u64,
    /// The messages that the filter accepts, and that are not acknowledged.
    pub unacked: u64,
    /// The number of Pulsar marker messages (internal control messages) in the scanned backlog.
    pub markers: u64,
    /// Whether the backlog scan stopped at its entry limit, so that the counts are incomplete.
    pub aborted: bool,
    /// First and last entry of the backlog.
    pub span: Option<(Position, Position)>,
}

/// The id and service URLs of a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokerAddresses {
    /// The broker's id, `host:port` of its HTTP address.
    pub broker_id: String,
    /// The broker's URL for the binary protocol, `pulsar://…`.
    pub broker_url: String,
    /// The broker's URL for the binary protocol over TLS, `pulsar+ssl://…`, if it has one.
    pub broker_url_tls: Option<String>,
    /// The broker's URL for the admin API, `http://…`.
    pub http_url: String,
    /// The broker's URL for the admin API over TLS, `https://…`, if it has one.
    pub http_url_tls: Option<String>,
}

/// The error for a failed request about consumer groups.
pub(crate) fn groups_unavailable(error: TopicError) -> ApiError {
    match error {
        TopicError::NotReady => ApiError::Moving("a group coordinator is unavailable; try again".to_owned()),
        error => ApiError::Unavailable(format!("cannot load consumer groups: {error}")),
    }
}
