//! Sends admin requests to topics, and maps their errors to [`ApiError`].

use crate::api::{ApiError, ApiFuture};
use futures::FutureExt as _;
use geminga_broker_gateway::session::Admin;
use geminga_broker_node::Node;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::{LedgerStats, LedgerWindow, ReadEntry};
use geminga_broker_topic::snapshot::Snapshot;
use geminga_broker_topic::{AdminRequest as Request, TopicHandle};
use geminga_common::error::Code;
use geminga_common::ids::{LedgerId, Position};
use geminga_common::names::{SubscriptionName, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for one topic to report its stats.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The operations of an authorized admin session on this broker.
///
/// A topic is a non-partitioned topic or one partition. An operation loads it if necessary, and fails with
/// [`ApiError::TopicNotFound`] if it does not exist.
#[derive(Clone)]
pub struct Backend(pub Admin, pub Arc<Node>);

const LEDGERS_PER_REQUEST: u64 = 1024;

impl Backend {
    /// Loads the topic. The future is large and has many callers, so it is boxed.
    pub(crate) fn topic<'a>(&'a self, name: &'a TopicName) -> ApiFuture<'a, TopicHandle> {
        Box::pin(async { self.0.topic(name).await.map_err(|error| api_error(name, None, error)) })
    }

    /// Loads the topic and sends it a request. `subscription` is used only in error messages.
    pub(crate) fn request<'a, T: Send + 'static>(
        &'a self,
        name: &'a TopicName,
        subscription: Option<&'a SubscriptionName>,
        request: impl FnOnce(Reply<T>) -> Request + Send + 'a,
    ) -> ApiFuture<'a, T> {
        self.send(name, subscription, Box::new(request))
    }

    /// The part of [`Self::request`] that the callers with the same result type share.
    fn send<'a, T: Send + 'static>(
        &'a self,
        name: &'a TopicName,
        subscription: Option<&'a SubscriptionName>,
        request: Box<dyn FnOnce(Reply<T>) -> Request + Send + 'a>,
    ) -> ApiFuture<'a, T> {
        Box::pin(async move {
            let handle = self.topic(name).await?;
            let answer = handle.admin(request).boxed();
            answer.await.map_err(|error| api_error(name, subscription, error))
        })
    }

    pub(crate) async fn snapshot_of(&self, name: &TopicName) -> Result<Snapshot, ApiError> {
        let snapshot = self.topic(name).await?.admin(Request::Snapshot);
        let Ok(result) = tokio::time::timeout(SNAPSHOT_TIMEOUT, snapshot).await else {
            let code = Code::TIMED_OUT;
            return Err(ApiError::Unavailable(format!(
                "{code}: topic {name} did not report its stats in time; try again"
            )));
        };
        result.map_err(|error| api_error(name, None, error))
    }

    pub(crate) async fn entry(&self, name: &TopicName, at: Position) -> Result<Option<ReadEntry>, ApiError> {
        self.request(name, None, |reply| Request::Entry(at, reply)).await
    }

    /// Reads an entry in order to show it. Fails if consumers cannot receive it.
    pub(super) async fn committed_entry(
        &self,
        name: &TopicName,
        at: Position,
    ) -> Result<Option<ReadEntry>, ApiError> {
        let entry = self.entry(name, at).await?;
        if entry.is_some() && !self.request(name, None, |reply| Request::IsCommitted(at, reply)).await? {
            return Err(ApiError::MessageNotFound(format!(
                "Message {at} is aborted, or waits for the end of a transaction"
            )));
        }
        Ok(entry)
    }

    pub(crate) async fn ledgers(
        &self,
        name: &TopicName,
        window: LedgerWindow,
    ) -> Result<Vec<LedgerStats>, ApiError> {
        self.request(name, None, |reply| Request::Ledgers(window, reply)).await
    }

    /// A snapshot that lists all ledgers. The topic holds only a part of them in memory at a time.
    pub(super) async fn full_snapshot(&self, name: &TopicName) -> Result<Snapshot, ApiError> {
        let mut snapshot = self.snapshot_of(name).await?;
        let count = snapshot.ledger.ledger_count;
        let ledgers = &mut snapshot.ledger.ledgers;
        if (ledgers.len() as u64) < count {
            ledgers.drain(..ledgers.len() - 1);
            while let Some(through) =
                ledgers.last().and_then(|oldest| oldest.id.0.checked_sub(1)).map(LedgerId)
            {
                match self
                    .ledgers(name, LedgerWindow { through, skip: 0, count: LEDGERS_PER_REQUEST })
                    .await?
                {
                    older if older.is_empty() => break,
                    older => ledgers.extend(older.into_iter().rev()),
                }
            }
            ledgers.reverse();
        }
        Ok(snapshot)
    }

    /// The position of the n-th entry (from 1) from the start or the end, clamped to the stored range.
    pub(super) async fn nth(
        &self,
        name: &TopicName,
        from_start: bool,
        nth: u64,
    ) -> Result<Option<Position>, ApiError> {
        Ok(self.request(name, None, |reply| Request::NthEntry(from_start, nth, reply)).await?.0)
    }
}

pub(crate) fn api_error(
    topic: &TopicName,
    subscription: Option<&SubscriptionName>,
    error: TopicError,
) -> ApiError {
    let text = error.to_string();
    match (error, subscription) {
        (TopicError::NotFound(_) | TopicError::NamespaceNotFound(_), _) => {
            ApiError::TopicNotFound(topic.clone())
        }
        (TopicError::SubscriptionNotFound(_), Some(subscription)) => {
            ApiError::SubscriptionNotFound { topic: topic.clone(), subscription: subscription.clone() }
        }
        (TopicError::NotReady, _) => ApiError::Moving(format!("{}: {text}", Code::TOPIC_FENCED)),
        (TopicError::Deleting(_), _) => ApiError::Unavailable(format!("{}: {text}", Code::TOPIC_FENCED)),
        (
            TopicError::Persistence(Code::TOO_LARGE_TO_STORE, _)
            | TopicError::Metadata(Code::TOO_LARGE_TO_STORE, _),
            _,
        ) => ApiError::TooLarge(text),
        // The topic was closed while the request was in progress.
        (TopicError::Metadata(Code::TOPIC_FENCED, _), _) => ApiError::Moving(text),
        (TopicError::NotOwner(member), _) => ApiError::NotOwner(member),
        (TopicError::Conflict(_), _) => ApiError::Conflict(text),
        (TopicError::TenantLimit(_), _) => ApiError::TenantLimit(text),
        (TopicError::Precondition(_), _) => ApiError::Busy(text),
        (TopicError::Forbidden(_), _) => ApiError::Forbidden(text),
        (TopicError::InvalidFilter(_), _) => ApiError::Invalid(text),
        (TopicError::NotAllowed(_), _) => ApiError::NotAllowed(text),
        (
            TopicError::Terminated
            | TopicError::Limit(_)
            | TopicError::Transaction(_)
            | TopicError::QuotaExceeded(_)
            | TopicError::InvalidName(_)
            | TopicError::ConsumerBusy(_)
            | TopicError::ConsumerAssign(_)
            | TopicError::ProducerBusy(_)
            | TopicError::ProducerExclusive
            | TopicError::ProducerFenced
            | TopicError::IncompatibleSchema(_),
            _,
        ) => ApiError::Precondition(text),
        (
            TopicError::SubscriptionNotFound(_)
            | TopicError::Persistence(..)
            | TopicError::Lost(_)
            | TopicError::DiskFull(_)
            | TopicError::Metadata(..),
            _,
        ) => ApiError::Internal(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::RestError;

    #[test]
    fn a_refusal_by_the_authorizer_is_403() {
        let topic = TopicName::parse("persistent://public/default/t").unwrap();
        let error = RestError::from(api_error(&topic, None, TopicError::Forbidden("denied".into())));
        assert_eq!((error.status.as_u16(), error.reason.as_str()), (403, "denied"));
    }
}
