//! Maps the errors of a topic to the codes that Kafka's clients expect for a partition.

use crate::batch::BatchError;
use crate::context::Context;
use geminga_broker_catalog::QuotaPolicy;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::BatchRefusal;
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use std::sync::LazyLock;

static READ_WARNINGS: LazyLock<LogLimiter> = LazyLock::new(LogLimiter::default);

pub(crate) fn of(error: &TopicError) -> ResponseError {
    use TopicError::*;
    match error {
        NotReady | NotOwner(_) => ResponseError::NotLeaderOrFollower,
        Forbidden(_) => ResponseError::TopicAuthorizationFailed,
        // A load is not allowed if the name contradicts the partition count that this broker knows.
        NotFound(_) | Deleting(_) | NamespaceNotFound(_) | NotAllowed(_) => {
            ResponseError::UnknownTopicOrPartition
        }
        InvalidName(_) => ResponseError::InvalidTopicException,
        Persistence(..) | Metadata(..) | DiskFull(_) | Lost(_) => ResponseError::KafkaStorageError,
        QuotaExceeded(quota) if quota.policy() == QuotaPolicy::ProducerRequestHold => {
            ResponseError::KafkaStorageError
        }
        _ => ResponseError::PolicyViolation,
    }
}

/// Consumers treat most codes as fatal, and their responses have no room for a text, so the reason is logged.
pub(crate) fn of_read(cx: &Context, topic: &TopicName, error: &TopicError) -> ResponseError {
    let code = match of(error) {
        ResponseError::PolicyViolation => ResponseError::KafkaStorageError,
        code => code,
    };
    if code == ResponseError::KafkaStorageError
        && let Some(suppressed) = READ_WARNINGS.admit(cx.shared.core.clock().mono())
    {
        tracing::warn!(%topic, %error, suppressed, "a Kafka consumer cannot read");
    }
    code
}

pub(crate) fn of_batch(error: BatchError) -> ResponseError {
    match error {
        BatchError::Checksum => ResponseError::CorruptMessage,
        BatchError::TooLarge(_) => ResponseError::MessageTooLarge,
        BatchError::UnknownCodec => ResponseError::UnsupportedCompressionType,
        BatchError::Timestamp(_) => ResponseError::InvalidTimestamp,
        BatchError::Invalid(_) => ResponseError::InvalidRecord,
    }
}

pub(crate) fn of_refusal(refusal: &BatchRefusal) -> ResponseError {
    match refusal {
        BatchRefusal::OutOfOrder(_) => ResponseError::OutOfOrderSequenceNumber,
        // Every end of a transaction that its producer did not ask for raises the epoch.
        BatchRefusal::StaleEpoch | BatchRefusal::NoTransaction => ResponseError::InvalidProducerEpoch,
        BatchRefusal::DelayTooLong(_) | BatchRefusal::TooManyProducers => ResponseError::PolicyViolation,
        BatchRefusal::TooLarge(_) => ResponseError::MessageTooLarge,
    }
}
