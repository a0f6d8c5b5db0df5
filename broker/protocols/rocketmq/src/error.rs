//! Maps the broker's errors to the codes of RocketMQ and gRPC.

use crate::grpc::GrpcStatus;
use crate::wire::{Code, Status};
use geminga_broker_auth::AuthError;
use geminga_broker_gateway::GatewayError;
use geminga_broker_rules::TopicError;

impl From<GatewayError> for Status {
    fn from(error: GatewayError) -> Self {
        let code = match error {
            GatewayError::Forbidden(_) => Code::Forbidden,
            GatewayError::TopicNotFound(_) => Code::TopicNotFound,
            GatewayError::SubscriptionNotFound(_) => Code::ConsumerGroupNotFound,
            GatewayError::TooLarge(_) => Code::MessageBodyTooLarge,
            GatewayError::Quota(_) => Code::TooManyRequests,
            GatewayError::InvalidFilter(_) => Code::IllegalFilterExpression,
            GatewayError::Refused(_) => Code::BadRequest,
            GatewayError::NotLeased => Code::InvalidReceiptHandle,
            GatewayError::OutOfOrder(_) | GatewayError::Unreadable(_) | GatewayError::Unavailable(_) => {
                Code::InternalServerError
            }
        };
        code.with(error.to_string())
    }
}

impl From<TopicError> for Status {
    fn from(error: TopicError) -> Self {
        GatewayError::from(error).into()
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
