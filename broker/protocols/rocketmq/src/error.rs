//! Maps the broker's errors to the codes of RocketMQ and gRPC.

use crate::grpc::GrpcStatus;
use crate::wire::{Code, Status};
use geminga_broker_auth::AuthError;
use geminga_broker_core::TopicError;
use geminga_broker_lease::LeaseError;

impl From<LeaseError> for Status {
    fn from(error: LeaseError) -> Self {
        let code = match error {
            LeaseError::Forbidden(_) => Code::Forbidden,
            LeaseError::TopicNotFound(_) => Code::TopicNotFound,
            LeaseError::SubscriptionNotFound(_) => Code::ConsumerGroupNotFound,
            LeaseError::TooLarge(_) => Code::MessageBodyTooLarge,
            LeaseError::Quota(_) => Code::TooManyRequests,
            LeaseError::InvalidFilter(_) => Code::IllegalFilterExpression,
            LeaseError::Refused(_) => Code::BadRequest,
            LeaseError::NotLeased => Code::InvalidReceiptHandle,
            LeaseError::OutOfOrder(_) | LeaseError::Unreadable(_) | LeaseError::Unavailable(_) => {
                Code::InternalServerError
            }
        };
        code.with(error.to_string())
    }
}

impl From<TopicError> for Status {
    fn from(error: TopicError) -> Self {
        LeaseError::from(error).into()
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Refused(_) => Code::Unauthorized.with(error.to_string()),
            AuthError::Unavailable(_) => Code::InternalServerError.with(error.to_string()),
        }
    }
}

impl From<Code> for GrpcStatus {
    fn from(code: Code) -> Self {
        match code {
            Code::Unauthorized => Self::Unauthenticated,
            Code::Forbidden => Self::PermissionDenied,
            Code::NotImplemented => Self::Unimplemented,
            Code::InternalServerError | Code::TooManyRequests => Self::Unavailable,
            _ => Self::InvalidArgument,
        }
    }
}
