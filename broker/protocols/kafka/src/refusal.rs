//! The error of one item of an admin request, and its mapping from the core's errors.

use geminga_broker_catalog::NamespaceError;
use geminga_broker_rules::TopicError;
use geminga_common::metadata::MetaError;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

/// The error while the metadata store cannot be read. Producers and consumers retry after it.
pub(crate) const UNAVAILABLE: ResponseError = ResponseError::KafkaStorageError;
/// The longest message in characters. Messages quote the client's input.
const MESSAGE_MAX: usize = 500;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Refusal {
    pub(crate) error: ResponseError,
    pub(crate) message: Option<StrBytes>,
}

impl Refusal {
    pub(crate) fn new(error: ResponseError, message: impl ToString) -> Self {
        Self {
            error,
            message: Some(message.to_string().chars().take(MESSAGE_MAX).collect::<String>().into()),
        }
    }

    /// The error code and message of a response.
    pub(crate) fn fields<T>(result: &Result<T, Self>) -> (i16, Option<StrBytes>) {
        result.as_ref().err().map_or((0, None), |refusal| (refusal.error.code(), refusal.message.clone()))
    }

    /// Converts the HTTP status and reason of a REST operation.
    pub(crate) fn of_status((status, reason): (u16, String)) -> Self {
        let error = match status {
            403 => ResponseError::TopicAuthorizationFailed,
            404 => ResponseError::UnknownTopicOrPartition,
            400..500 => ResponseError::PolicyViolation,
            _ => UNAVAILABLE,
        };
        Self::new(error, reason)
    }

    /// The HTTP status under which the audit log records a result.
    pub(crate) fn status<T>(result: &Result<T, Self>) -> u16 {
        match result.as_ref().map_err(|refusal| refusal.error) {
            Ok(_) => 204,
            Err(ResponseError::UnknownTopicOrPartition) => 404,
            Err(ResponseError::TopicAlreadyExists) => 409,
            Err(error) if error == UNAVAILABLE => 503,
            Err(_) => 412,
        }
    }
}

impl From<ResponseError> for Refusal {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::InvalidTopicException => Self::new(
                error,
                "a topic name has 1 to 249 letters, digits, '.', '_' or '-', and does not end in -partition-N",
            ),
            _ if error == UNAVAILABLE => Self::new(error, "the metadata store is unavailable; try again"),
            _ => Self { error, message: None },
        }
    }
}

impl From<NamespaceError> for Refusal {
    fn from(error: NamespaceError) -> Self {
        use NamespaceError::*;
        let code = match &error {
            TopicExists(_) => ResponseError::TopicAlreadyExists,
            PartitionCount(_) | PartitionsFewer { .. } => ResponseError::InvalidPartitions,
            Metadata(MetaError::TooLarge(_)) => ResponseError::PolicyViolation,
            Metadata(_) | Conflict | Sweep(_) => UNAVAILABLE,
            Decode(_) => ResponseError::UnknownServerError,
            _ => ResponseError::PolicyViolation,
        };
        Self::new(code, error)
    }
}

impl From<TopicError> for Refusal {
    fn from(error: TopicError) -> Self {
        let code = match &error {
            TopicError::Forbidden(_) => ResponseError::TopicAuthorizationFailed,
            TopicError::Precondition(_) => ResponseError::PolicyViolation,
            _ => UNAVAILABLE,
        };
        Self::new(code, error)
    }
}
