//! Remoting's response codes, and the mapping of the broker's errors to them.

use crate::wire::{Code, Status};
use geminga_broker_gateway::GatewayError;
use geminga_broker_rules::TopicError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResponseCode {
    Success = 0,
    SystemError = 1,
    SystemBusy = 2,
    NotSupported = 3,
    MessageIllegal = 13,
    NoPermission = 16,
    TopicNotFound = 17,
    NoNewMessage = 19,
    NoMatchingMessage = 20,
    OffsetMoved = 21,
    QueryNotFound = 22,
    InvalidFilter = 23,
    SubscriptionNotFound = 24,
    SubscriptionOutdated = 25,
    GroupNotFound = 26,
    InvalidParameter = 29,
    ConsumerNotOnline = 206,
}

/// The code and the remark of a failed request.
#[derive(PartialEq, Debug)]
pub(crate) struct Refusal(pub(crate) ResponseCode, pub(crate) String);

pub(crate) type Result<T, E = Refusal> = std::result::Result<T, E>;

impl ResponseCode {
    pub(super) fn with(self, remark: impl Into<String>) -> Refusal {
        Refusal(self, remark.into())
    }

    /// Fails with this code unless the condition holds.
    pub(super) fn unless(self, condition: bool, remark: &str) -> Result<()> {
        if condition { Ok(()) } else { Err(self.with(remark)) }
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        let code = match status.code() {
            Code::Unauthorized | Code::Forbidden => ResponseCode::NoPermission,
            Code::TopicNotFound => ResponseCode::TopicNotFound,
            Code::ConsumerGroupNotFound => ResponseCode::GroupNotFound,
            Code::MessageBodyTooLarge => ResponseCode::MessageIllegal,
            Code::TooManyRequests => ResponseCode::SystemBusy,
            Code::IllegalFilterExpression => ResponseCode::InvalidFilter,
            Code::BadRequest | Code::IllegalTopic | Code::IllegalConsumerGroup => {
                ResponseCode::InvalidParameter
            }
            _ => ResponseCode::SystemError,
        };
        Self(code, status.message)
    }
}

impl From<GatewayError> for Refusal {
    fn from(error: GatewayError) -> Self {
        Status::from(error).into()
    }
}

impl From<TopicError> for Refusal {
    fn from(error: TopicError) -> Self {
        Status::from(error).into()
    }
}
