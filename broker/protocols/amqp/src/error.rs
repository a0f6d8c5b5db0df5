//! AMQP's exceptions, and the reply code of each error of the core and of queues.

use amq_protocol::protocol::{channel, connection};
use amq_protocol::types::ShortString;
use geminga_broker_auth::AuthError;
use geminga_broker_rules::TopicError;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum ReplyCode {
    NoRoute = 312,
    ConnectionForced = 320,
    AccessRefused = 403,
    NotFound = 404,
    ResourceLocked = 405,
    PreconditionFailed = 406,
    FrameError = 501,
    CommandInvalid = 503,
    ChannelError = 504,
    UnexpectedFrame = 505,
    ResourceError = 506,
    NotAllowed = 530,
    NotImplemented = 540,
    InternalError = 541,
}

impl ReplyCode {
    pub(crate) fn with(self, text: impl ToString) -> Exception {
        Exception { code: self, text: text.to_string() }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::NoRoute => "NO_ROUTE",
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }
}

const THIS_VHOST: &str = " in this vhost";

/// A queue or an exchange in the text of an [`Exception`].
pub(crate) fn described(kind: &str, name: &str) -> String {
    format!("{kind} '{name}'{THIS_VHOST}")
}

/// Names the virtual host in the text of an error.
pub(crate) fn name_vhost(text: &str, name: &str) -> String {
    text.replacen(THIS_VHOST, &format!(" in vhost '{name}'"), 1)
}

/// An error that closes a channel or a connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Exception {
    pub(crate) code: ReplyCode,
    pub(crate) text: String,
}

impl Exception {
    pub(crate) fn precondition(text: impl ToString) -> Self {
        ReplyCode::PreconditionFailed.with(text)
    }

    pub(crate) fn not_found(kind: &str, name: &str) -> Self {
        let subject = if matches!(kind, "queue" | "exchange") {
            described(kind, name)
        } else {
            format!("{kind} '{name}'")
        };
        ReplyCode::NotFound.with(format!("no {subject}"))
    }

    pub(crate) fn locked(queue: &str) -> Self {
        ReplyCode::ResourceLocked.with(format!(
            "cannot obtain exclusive access to locked {}. It could be originally declared on another connection or \
             the exclusive property value does not match that of the original declaration.",
            described("queue", queue)
        ))
    }

    /// Names the virtual host as the client has named it.
    pub(crate) fn in_vhost(&self, name: &str) -> Self {
        self.code.with(name_vhost(&self.text, name))
    }

    /// Clients react to this code by reconnecting.
    pub(crate) fn unavailable() -> Self {
        ReplyCode::ConnectionForced.with("the virtual host or queue is not available; connect again")
    }

    pub(crate) fn closes_connection(&self) -> bool {
        !(400..500).contains(&(self.code as u16))
    }

    fn reply_text(&self) -> ShortString {
        ShortString::truncated(format!("{} - {}", self.code.name(), self.text.replace('\0', " ")))
    }

    pub(crate) fn channel_close(&self, (class_id, method_id): (u16, u16)) -> channel::AMQPMethod {
        let reply_code = self.code as u16;
        let reply_text = self.reply_text();
        channel::AMQPMethod::Close(channel::Close { reply_code, reply_text, class_id, method_id })
    }

    pub(crate) fn connection_close(&self, (class_id, method_id): (u16, u16)) -> connection::AMQPMethod {
        let reply_code = self.code as u16;
        let reply_text = self.reply_text();
        connection::AMQPMethod::Close(connection::Close { reply_code, reply_text, class_id, method_id })
    }
}

impl From<AuthError> for Exception {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Refused(_) => ReplyCode::AccessRefused.with(error),
            AuthError::Unavailable(_) => ReplyCode::ConnectionForced.with(error),
        }
    }
}

impl From<TopicError> for Exception {
    fn from(error: TopicError) -> Self {
        let code = match error {
            TopicError::Forbidden(_) => ReplyCode::AccessRefused,
            TopicError::NotFound(_) => ReplyCode::NotFound,
            TopicError::NotReady | TopicError::NotOwner(_) | TopicError::NamespaceNotFound(_) => {
                ReplyCode::ConnectionForced
            }
            TopicError::Persistence(..) | TopicError::Metadata(..) => ReplyCode::InternalError,
            _ => ReplyCode::PreconditionFailed,
        };
        code.with(error)
    }
}

/// For the admin API.
impl From<Exception> for TopicError {
    fn from(exception: Exception) -> Self {
        if exception.closes_connection() { Self::NotReady } else { Self::Precondition(exception.text) }
    }
}
