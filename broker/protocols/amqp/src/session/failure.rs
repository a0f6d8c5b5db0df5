//! What an error ends.

use crate::encoding::Refusal;
use crate::error::{Exception, ReplyCode};

pub(super) enum Failure {
    Link(Refusal),
    Session(Refusal),
    Connection(Exception),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Link(refusal)
    }
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Self {
        match exception.code {
            // Clients recover from these by connecting again.
            ReplyCode::ConnectionForced | ReplyCode::InternalError => Self::Connection(exception),
            _ => Self::Link(exception.into()),
        }
    }
}
