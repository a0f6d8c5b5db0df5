//! Failures, and the mapping of the core's errors to HTTP status codes.

use axum::http::StatusCode;
use geminga_broker_auth::AuthError;
use geminga_broker_catalog::QuotaPolicy;
use geminga_broker_rpc::RouteError;
use geminga_broker_rules::TopicError;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use serde::{Deserialize, Serialize};

/// Why a handshake, a producer, a consumer or a send has failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failure {
    status: u16,
    /// The error message for the client.
    pub reason: String,
    /// Another attempt may succeed.
    pub(crate) is_temporary: bool,
}

impl Failure {
    /// A failure that another attempt would repeat.
    pub fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self { status: status.as_u16(), reason: reason.into(), is_temporary: false }
    }

    /// A failure after which the client may try again.
    pub fn temporary(reason: impl Into<String>) -> Self {
        Self { is_temporary: true, ..Self::new(StatusCode::SERVICE_UNAVAILABLE, reason) }
    }

    pub(crate) fn unreachable(error: impl std::fmt::Display) -> Self {
        Self::temporary(format!("{}: cannot reach the topic's broker: {error}", Code::BROKER_UNREACHABLE))
    }

    pub(crate) fn of_route(topic: &TopicName, error: RouteError<TopicError>) -> Self {
        match error {
            RouteError::NoOwner(error) => Self::of(topic, error),
            RouteError::Unreachable(error) => Self::unreachable(error),
        }
    }

    pub(crate) fn not_ready_in_time(topic: &TopicName) -> Self {
        Self::temporary(format!("{}: {topic} was not ready in time", Code::TIMED_OUT))
    }

    /// Whether another client holds the producer name or the subscription.
    pub(crate) fn is_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT
    }

    /// The HTTP status that reports the failure.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.status.try_into().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// Converts an error of `topic`.
    #[must_use]
    pub fn of(topic: &TopicName, error: TopicError) -> Self {
        use TopicError as E;
        let status = match &error {
            E::NotFound(_) | E::NamespaceNotFound(_) => {
                return Self::new(StatusCode::NOT_FOUND, format!("Topic {topic} not found"));
            }
            E::NotOwner(_) => return Self::of(topic, E::NotReady),
            E::NotReady | E::Deleting(_) => {
                return Self::temporary(format!("{}: {error}", Code::TOPIC_FENCED));
            }
            E::QuotaExceeded(exceeded) if exceeded.policy() == QuotaPolicy::ProducerRequestHold => {
                return Self::temporary(error.to_string());
            }
            E::Persistence(Code::TOO_LARGE_TO_STORE, _) | E::Metadata(Code::TOO_LARGE_TO_STORE, _) => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            E::Persistence(..) | E::Metadata(..) | E::Lost(_) | E::DiskFull(_) => {
                return Self::temporary(error.to_string());
            }
            E::InvalidFilter(_) => StatusCode::BAD_REQUEST,
            E::Forbidden(_) => StatusCode::FORBIDDEN,
            E::SubscriptionNotFound(_) => StatusCode::NOT_FOUND,
            E::NotAllowed(_) => StatusCode::METHOD_NOT_ALLOWED,
            E::ProducerBusy(_)
            | E::ProducerExclusive
            | E::ProducerFenced
            | E::ConsumerBusy(_)
            | E::Conflict(_)
            | E::TenantLimit(_) => StatusCode::CONFLICT,
            E::Precondition(_)
            | E::Terminated
            | E::Limit(_)
            | E::Transaction(_)
            | E::QuotaExceeded(_)
            | E::InvalidName(_)
            | E::ConsumerAssign(_)
            | E::IncompatibleSchema(_) => StatusCode::PRECONDITION_FAILED,
        };
        Self::new(status, error.to_string())
    }
}

impl From<AuthError> for Failure {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Refused(_) => Self::new(StatusCode::UNAUTHORIZED, error.to_string()),
            AuthError::Unavailable(_) => Self::temporary(error.to_string()),
        }
    }
}
