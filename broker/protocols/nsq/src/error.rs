//! The errors of the TCP protocol and of the HTTP routes, and the mapping of other errors to them.

use geminga_broker_auth::AuthError;
use geminga_broker_gateway::GatewayError;
use geminga_broker_rules::TopicError;
use hyper::StatusCode;
use std::fmt::Display;

/// The first word of an error frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Code(&'static str);

impl Code {
    pub(crate) const INVALID: Self = Self("INVALID");
    pub(crate) const BAD_PROTOCOL: Self = Self("BAD_PROTOCOL");
    pub(crate) const BAD_BODY: Self = Self("BAD_BODY");
    pub(crate) const BAD_TOPIC: Self = Self("BAD_TOPIC");
    pub(crate) const BAD_CHANNEL: Self = Self("BAD_CHANNEL");
    pub(crate) const BAD_MESSAGE: Self = Self("BAD_MESSAGE");
    pub(crate) const IDENTIFY_FAILED: Self = Self("IDENTIFY_FAILED");
    pub(crate) const AUTH_DISABLED: Self = Self("AUTH_DISABLED");
    pub(crate) const AUTH_FAILED: Self = Self("AUTH_FAILED");
    pub(crate) const AUTH_FIRST: Self = Self("AUTH_FIRST");
    pub(crate) const UNAUTHORIZED: Self = Self("UNAUTHORIZED");
    pub(crate) const PUB_FAILED: Self = Self("PUB_FAILED");
    pub(crate) const MPUB_FAILED: Self = Self("MPUB_FAILED");
    pub(crate) const DPUB_FAILED: Self = Self("DPUB_FAILED");
    pub(crate) const SUB_FAILED: Self = Self("SUB_FAILED");
    pub(crate) const FIN_FAILED: Self = Self("FIN_FAILED");
    pub(crate) const REQ_FAILED: Self = Self("REQ_FAILED");
    pub(crate) const TOUCH_FAILED: Self = Self("TOUCH_FAILED");

    pub(crate) fn with(self, text: impl Display) -> ProtocolError {
        ProtocolError { code: self, text: text.to_string() }
    }

    /// Uses this code unless the cause has a more specific one.
    pub(crate) fn because(self, cause: GatewayError) -> ProtocolError {
        match cause {
            GatewayError::Forbidden(_) => Self::UNAUTHORIZED.with(cause),
            GatewayError::TooLarge(_) => Self::BAD_MESSAGE.with(cause),
            _ => self.with(cause),
        }
    }
}

/// The contents of an error frame.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("E_{} {text}", code.0)]
pub(crate) struct ProtocolError {
    pub(crate) code: Code,
    text: String,
}

/// Why a TCP connection ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Closed {
    #[error("the client ended its stream")]
    ByClient,
    #[error(transparent)]
    Lost(#[from] std::io::Error),
    #[error(transparent)]
    Failed(#[from] ProtocolError),
}

/// The answer to a failed HTTP request.
#[derive(Debug, serde::Serialize)]
pub(crate) struct HttpError {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    /// The constant that clients match on.
    message: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
}

impl HttpError {
    pub(crate) fn new(status: StatusCode, message: &'static str) -> Self {
        Self { status, message, reason: String::new() }
    }

    pub(crate) fn bad_request(message: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn with(self, reason: impl Display) -> Self {
        Self { reason: reason.to_string(), ..self }
    }

    /// A malformed binary batch has this status in nsqd, whatever its size.
    pub(crate) fn of_batch(error: ProtocolError) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.code.0).with(error.text)
    }

    /// Converts a failure of the REST API.
    pub(crate) fn of_rest((status, reason): (u16, String)) -> Self {
        Self::from(match status {
            401 | 403 => GatewayError::Forbidden(reason),
            404 => GatewayError::TopicNotFound(reason),
            400..500 => GatewayError::Refused(reason),
            _ => GatewayError::Unavailable(reason),
        })
    }
}

impl From<GatewayError> for HttpError {
    fn from(error: GatewayError) -> Self {
        let (status, message) = match error {
            GatewayError::Forbidden(_) => (StatusCode::FORBIDDEN, "FORBIDDEN"),
            GatewayError::TopicNotFound(_) => (StatusCode::NOT_FOUND, "TOPIC_NOT_FOUND"),
            GatewayError::SubscriptionNotFound(_) => (StatusCode::NOT_FOUND, "CHANNEL_NOT_FOUND"),
            GatewayError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "MSG_TOO_BIG"),
            GatewayError::Quota(_) => (StatusCode::TOO_MANY_REQUESTS, "QUOTA_EXCEEDED"),
            GatewayError::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE"),
            _ => (StatusCode::BAD_REQUEST, "INVALID_REQUEST"),
        };
        Self::new(status, message).with(error)
    }
}

impl From<TopicError> for HttpError {
    fn from(error: TopicError) -> Self {
        GatewayError::from(error).into()
    }
}

impl From<AuthError> for HttpError {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Refused(_) => Self::new(StatusCode::UNAUTHORIZED, "AUTH_FAILED").with(error),
            AuthError::Unavailable(_) => GatewayError::Unavailable(error.to_string()).into(),
        }
    }
}
