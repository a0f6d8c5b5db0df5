//! The errors of AMQP 1.0, and the condition of each reply code.

use super::descriptor::ERROR;
use super::put::composite;
use super::value::Value;
use crate::error::{Exception, ReplyCode, name_vhost};
use bytes::BytesMut;

/// The smallest frame has 512 bytes, and a description can quote a client's text.
const DESCRIPTION_MAX: usize = 380;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    ConnectionForced,
    DecodeError,
    FramingError,
    HandleInUse,
    IllegalState,
    InternalError,
    InvalidField,
    MessageSizeExceeded,
    NotAllowed,
    NotFound,
    NotImplemented,
    PreconditionFailed,
    ResourceDeleted,
    ResourceLimitExceeded,
    ResourceLocked,
    TransferLimitExceeded,
    UnattachedHandle,
    UnauthorizedAccess,
}

impl Condition {
    pub(crate) fn with(self, description: impl ToString) -> Refusal {
        Refusal { condition: self, description: description.to_string() }
    }

    fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "amqp:connection:forced",
            Self::DecodeError => "amqp:decode-error",
            Self::FramingError => "amqp:connection:framing-error",
            Self::HandleInUse => "amqp:session:handle-in-use",
            Self::IllegalState => "amqp:illegal-state",
            Self::InternalError => "amqp:internal-error",
            Self::InvalidField => "amqp:invalid-field",
            Self::MessageSizeExceeded => "amqp:link:message-size-exceeded",
            Self::NotAllowed => "amqp:not-allowed",
            Self::NotFound => "amqp:not-found",
            Self::NotImplemented => "amqp:not-implemented",
            Self::PreconditionFailed => "amqp:precondition-failed",
            Self::ResourceDeleted => "amqp:resource-deleted",
            Self::ResourceLimitExceeded => "amqp:resource-limit-exceeded",
            Self::ResourceLocked => "amqp:resource-locked",
            Self::TransferLimitExceeded => "amqp:link:transfer-limit-exceeded",
            Self::UnattachedHandle => "amqp:session:unattached-handle",
            Self::UnauthorizedAccess => "amqp:unauthorized-access",
        }
    }
}

/// Why a message is rejected, or a link, a session or a connection ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Refusal {
    pub(crate) condition: Condition,
    pub(crate) description: String,
}

impl Refusal {
    /// Names the virtual host as the client has named it.
    pub(crate) fn in_vhost(self, name: &str) -> Self {
        Self { description: name_vhost(&self.description, name), ..self }
    }

    /// The bytes for a [`Value::Described`].
    pub(crate) fn encode(&self) -> BytesMut {
        let description = &self.description[..self.description.floor_char_boundary(DESCRIPTION_MAX)];
        composite(ERROR, &[Value::Symbol(self.condition.name()), Value::String(description)])
    }
}

impl From<Exception> for Refusal {
    fn from(mut exception: Exception) -> Self {
        if exception.code == ReplyCode::ConnectionForced {
            exception.text.insert_str(0, "Connection forced: ");
        }
        let condition = match exception.code {
            ReplyCode::ConnectionForced => Condition::ConnectionForced,
            ReplyCode::AccessRefused => Condition::UnauthorizedAccess,
            ReplyCode::NoRoute | ReplyCode::NotFound => Condition::NotFound,
            ReplyCode::ResourceLocked => Condition::ResourceLocked,
            ReplyCode::PreconditionFailed => Condition::PreconditionFailed,
            ReplyCode::FrameError => Condition::FramingError,
            ReplyCode::CommandInvalid => Condition::DecodeError,
            ReplyCode::ChannelError | ReplyCode::UnexpectedFrame => Condition::IllegalState,
            ReplyCode::ResourceError => Condition::ResourceLimitExceeded,
            ReplyCode::NotAllowed => Condition::NotAllowed,
            ReplyCode::NotImplemented => Condition::NotImplemented,
            ReplyCode::InternalError => Condition::InternalError,
        };
        Self { condition, description: exception.text }
    }
}
