//! The requests to coordinators and topics, and their answers. Between brokers they travel as JSON.

use futures::future::BoxFuture;
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_storage::cursor::transactions::Change;
use geminga_common::error::Code;
use geminga_common::ids::{LedgerId, Position, TransactionId};
use geminga_common::names::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The topic that hosts a coordinator.
pub fn coordinator_topic(coordinator: u64) -> Result<TopicName, TransactionError> {
    let index = u16::try_from(coordinator).map_err(|_| TransactionError::NoCoordinator(coordinator))?;
    Ok(COORDINATOR_TOPIC.partition(index.into()))
}

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// All of its messages and acknowledgements take effect.
    Commit,
    /// None of them does.
    Abort,
}

/// Pulsar's name for the state of a transaction with this decision.
#[must_use]
pub fn status_name(decision: Option<Outcome>) -> &'static str {
    match decision {
        None => "OPEN",
        Some(Outcome::Commit) => "COMMITTING",
        Some(Outcome::Abort) => "ABORTING",
    }
}

/// Why an operation on a transaction failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum TransactionError {
    /// There is no coordinator with this id.
    #[error("{code}: transaction coordinator {0} does not exist", code = Code::TRANSACTION_COORDINATOR_NOT_FOUND)]
    NoCoordinator(u64),
    /// The id is unknown or belongs to another role. The two cases look alike on purpose.
    #[error("{code}: transaction {0} is unknown, has ended or timed out, or belongs to another role", code = Code::TRANSACTION_NOT_FOUND)]
    NotFound(TransactionId),
    /// The transaction is already decided.
    #[error("{code}: transaction {0} is {status}", code = Code::INVALID_TRANSACTION_STATUS, status = status_name(Some(*.1)))]
    Decided(TransactionId, Outcome),
    /// The message cannot be acknowledged in this transaction.
    #[error(
        "{code}: message {0} is already acknowledged, possibly in an open transaction, or does not exist. Abort the transaction",
        code = Code::TRANSACTION_CONFLICT
    )]
    Conflict(Position),
    /// A limit is exceeded, or the topic cannot take part.
    #[error("{code}: {0}", code = Code::NOT_ALLOWED)]
    NotAllowed(String),
    /// The topic or subscription does not exist.
    #[error("{code}: {0}", code = Code::NOT_FOUND)]
    Missing(String),
    /// The request may or may not have had its effect. Retryable.
    #[error("{code}: {0}", code = Code::SERVICE_NOT_READY)]
    Unavailable(String),
}

/// A topic that a transaction writes to, or a subscription on which it acknowledges.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Participant {
    /// The topic as the client named it, because stats repeat that spelling.
    pub topic: String,
    /// `None` for writes.
    pub subscription: Option<SubscriptionName>,
}

/// A request to a coordinator. An owner is a role, and empty if authentication is off.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CoordinatorRequest {
    /// Opens a transaction.
    Begin {
        /// The role that opens it.
        owner: String,
        /// The time after which it is aborted.
        timeout_ms: u64,
    },
    /// Adds a participant.
    Add {
        /// The transaction's number.
        number: u64,
        /// The caller's role.
        owner: String,
        /// The participant.
        participant: Participant,
    },
    /// Without an owner, the request comes from a super user.
    End {
        /// The transaction's number.
        number: u64,
        /// The caller's role.
        owner: Option<String>,
        /// Commit or abort.
        outcome: Outcome,
    },
    /// Asks which of these transactions the coordinator will send no more decisions for.
    Finished(Vec<u64>),
    /// Describes the transaction with this number.
    Describe(u64),
    /// Lists the oldest transactions that are at least this old.
    List {
        /// The lowest age.
        age_ms: u64,
    },
    /// Asks for the coordinator's stats.
    Stats,
}

/// A request to a topic that takes part in a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BufferRequest {
    /// Lets a transaction use the topic.
    Enrol {
        /// The transaction.
        id: TransactionId,
        /// The role that owns it.
        owner: String,
        /// Whether it publishes.
        writes: bool,
    },
    /// Applies a durable decision. It succeeds for an unknown transaction too, so that it can be repeated.
    End(TransactionId, Outcome),
}

/// A request to a topic about transactions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// For the coordinator that the topic hosts.
    Coordinator(CoordinatorRequest),
    /// For the topic as a participant.
    Buffer(BufferRequest),
    /// Describes the topic's open transactions, or just one of them.
    BufferStats(Option<TransactionId>),
    /// Asks about an entry, or about one message of a batch.
    AckStatus(SubscriptionName, Position, Option<u32>),
    /// Lists the ledgers that store the topic's transaction state.
    Ledgers,
    /// Asks for the topic's first, stable and end index.
    Bounds,
}

/// The result of a [`Request`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// Success without a value.
    Done,
    /// The new transaction.
    Begun(TransactionId),
    /// The numbers of finished transactions.
    Finished(Vec<u64>),
    /// Descriptions of transactions.
    Transactions(Vec<TransactionInfo>),
    /// A coordinator's stats.
    Coordinator(CoordinatorStats),
    /// A buffer's stats.
    Buffer(BufferStats),
    /// The state of an acknowledgement.
    AckStatus(AckStatus),
    /// The topic's indexes.
    Bounds(crate::bounds::Bounds),
    /// The id, entry count and size in bytes of each ledger.
    Ledgers(Vec<(LedgerId, u64, u64)>),
}

/// The answer to a [`Request`].
pub type Answer = Result<Response, TransactionError>;

/// Delivers requests to topics on any broker.
pub trait Transport: Send + Sync {
    /// Sends a request, and repeats it for a limited time while the topic is unavailable.
    fn send(&self, topic: TopicName, request: Request) -> BoxFuture<'_, Answer>;
}

/// What a state machine asks of its driver.
pub struct Output<E> {
    /// To be stored in this order. A crash may keep any prefix.
    pub changes: Vec<Change>,
    /// To be carried out at once, before `changes` are queued.
    pub now: Vec<E>,
    /// To be carried out when these and all earlier changes are durable.
    pub when_durable: Vec<E>,
}

impl<E> Default for Output<E> {
    fn default() -> Self {
        Self { changes: Vec::new(), now: Vec::new(), when_durable: Vec::new() }
    }
}

/// A transaction as its coordinator knows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TransactionInfo {
    /// Its id.
    pub id: TransactionId,
    /// The role that opened it; empty if authentication is off.
    pub owner: String,
    /// When it was opened, in milliseconds since 1970.
    pub opened_ms: u64,
    /// When it times out, in milliseconds since 1970.
    pub deadline_ms: u64,
    /// `None` while it is open.
    pub decision: Option<Outcome>,
    /// Its topics and subscriptions.
    pub participants: Vec<Participant>,
}

/// The state of a coordinator, and its counts since it was loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CoordinatorStats {
    /// When it was loaded, in milliseconds since 1970.
    pub loaded_ms: u64,
    /// No transaction has a higher number.
    pub last_number: u64,
    /// All transactions up to this number have ended.
    pub low_water_mark: u64,
    /// Transactions that have not ended.
    pub active: u64,
    /// Transactions opened.
    pub created: u64,
    /// Decisions to commit.
    pub committed: u64,
    /// Decisions to abort, including timeouts.
    pub aborted: u64,
    /// Transactions that timed out.
    pub timed_out: u64,
}

/// An open transaction as one topic knows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// Its id.
    pub id: TransactionId,
    /// The role that opened it; empty if authentication is off.
    pub owner: String,
    /// When it first used the topic, in milliseconds since 1970.
    pub enrolled_ms: u64,
    /// The position at which it stops readers.
    pub first: Option<Position>,
}

/// A topic's open transactions, and its counts since it was loaded. Only transactions that write count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BufferCounts {
    /// Open transactions.
    pub open: u64,
    /// Commits.
    pub committed: u64,
    /// Aborts.
    pub aborted: u64,
}

/// The transaction state of a topic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BufferStats {
    /// The last entry before the first open transaction.
    pub last_stable: Option<Position>,
    /// The counts of transactions.
    pub counts: BufferCounts,
    /// The open transactions that were asked for, by ascending id.
    pub open: Vec<OpenTransaction>,
    /// Whether the one transaction that was asked for is among the recently aborted ones.
    pub is_aborted: bool,
    /// For each durable subscription, those of `open` that have acknowledged on it, each with the position of
    /// its cumulative acknowledgement.
    pub acks: BTreeMap<SubscriptionName, Vec<(TransactionId, Option<Position>)>>,
}

/// Whether a message is acknowledged, in Pulsar's terms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub enum AckStatus {
    /// An open transaction has acknowledged it.
    PendingAck,
    /// It is at or before the mark-delete position.
    MarkDelete,
    /// No open transaction has acknowledged it.
    NotInPendingAck,
    /// It does not exist.
    InvalidPosition,
}
