//! The arguments, results and errors of a log.

use crate::message::Message;
use bytestring::ByteString;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_catalog::NamespaceError;
use geminga_broker_rules::TopicError;
use serde::{Deserialize, Serialize};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// Why an operation on a log failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum LogError {
    /// The log must be opened again.
    #[error("the topic or its namespace does not exist")]
    Deleted,
    /// An open log retries by itself, and returns this only when the broker stops, an append's shard has ended, or the
    /// routing has changed.
    #[error("the topic is not available; try again")]
    Unavailable,
    #[error("the message exceeds the size limit")]
    TooLarge,
    #[error("{0}")]
    QuotaExceeded(String),
    #[error("{0}")]
    Refused(String),
}

impl From<TopicError> for LogError {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::QuotaExceeded(_)
            | TopicError::TenantLimit(_)
            | TopicError::Limit(_)
            | TopicError::DiskFull(_) => Self::QuotaExceeded(error.to_string()),
            TopicError::Terminated
            | TopicError::ProducerExclusive
            | TopicError::NotAllowed(_)
            | TopicError::Precondition(_)
            | TopicError::IncompatibleSchema(_) => Self::Refused(error.to_string()),
            _ => {
                tracing::debug!(%error, "an operation on an MQTT log failed");
                Self::Unavailable
            }
        }
    }
}

impl From<NamespaceError> for LogError {
    fn from(error: NamespaceError) -> Self {
        match error {
            NamespaceError::NamespaceNotFound(_)
            | NamespaceError::TenantNotFound(_)
            | NamespaceError::NamespaceDeleting(_) => Self::Deleted,
            NamespaceError::TooManyTopics(_) | NamespaceError::TenantLimit(_) => {
                Self::QuotaExceeded(error.to_string())
            }
            NamespaceError::Metadata(_)
            | NamespaceError::Conflict
            | NamespaceError::Sweep(_)
            | NamespaceError::TopicDeleting(_) => Self::Unavailable,
            _ => Self::Refused(error.to_string()),
        }
    }
}

/// A message with its index in its partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Stored {
    pub(crate) index: u64,
    pub(crate) message: Message,
}

impl Stored {
    /// Set in the index of a retained message that has come from another partition. The other bits are its index there.
    pub(crate) const IMPORTED: u64 = 1 << 63;

    /// If so, it precedes all messages of the generation.
    pub(crate) fn is_imported(&self) -> bool {
        self.index & Self::IMPORTED != 0
    }
}

/// The result of a read.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    /// In ascending order. Trimmed and aborted messages leave gaps, as do those without a topic name.
    pub(crate) messages: Vec<Arc<Stored>>,
    /// The index at which to continue.
    pub(crate) next: u64,
}

/// Where the queued messages of a partition start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Floor {
    /// The first index that the log keeps for sessions. Only a policy or an administrator moves it past a hold.
    pub(crate) index: u64,
    /// Messages that arrived before this time have expired.
    pub(crate) time_ms: u64,
    /// The average size of the messages from `index` on.
    pub(crate) message_bytes: u64,
}

/// Some of the retained messages that match a filter, in the order of their names.
#[derive(Debug)]
pub(crate) struct RetainedPage {
    pub(crate) messages: Vec<Arc<Stored>>,
    /// The name after which the next page starts, unless this is the last.
    pub(crate) resume: Option<ByteString>,
}

/// The messages of a partition that a session shard needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Hold {
    From(u64),
    /// Those that it holds already, and all from the current end on.
    End,
    Release,
}

pub(super) type Outcome = Result<(), LogError>;
/// With an index after the message, or 0 from a broker that does not tell it.
pub(super) type Answer = Result<u64, LogError>;

/// Completes when a message and its copies are durable. Dropping it does not cancel the append.
pub(crate) struct Receipt {
    pub(super) original: oneshot::Receiver<Outcome>,
    pub(super) copies: Vec<BoxFuture<'static, Outcome>>,
}

impl Receipt {
    pub(super) fn failed(error: LogError) -> Self {
        let (reply, original) = oneshot::channel();
        drop(reply.send(Err(error)));
        Self { original, copies: Vec::new() }
    }
}

impl Future for Receipt {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        while let Some(copy) = self.copies.last_mut() {
            match ready!(copy.poll_unpin(cx)) {
                // The copy is deleted together with its topic.
                Ok(()) | Err(LogError::Deleted) => drop(self.copies.pop()),
                refused => return Poll::Ready(refused),
            }
        }
        self.original.poll_unpin(cx).map(|outcome| outcome.unwrap_or(Err(LogError::Unavailable)))
    }
}
