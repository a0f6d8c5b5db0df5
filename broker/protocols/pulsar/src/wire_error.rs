//! Maps the core's errors to Pulsar's error codes.

use crate::client_detection::ClientLibrary;
use geminga_broker_catalog::{QuotaPolicy, TenantLimit};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::TransactionError;
use geminga_common::error::Code;
use geminga_proto::pulsar::ServerError;

/// Returns the error code that a Pulsar broker sends for the same failure.
pub(crate) fn server_error(error: &TopicError) -> ServerError {
    match error {
        TopicError::NotReady | TopicError::Deleting(_) | TopicError::NotOwner(_) => {
            ServerError::ServiceNotReady
        }
        TopicError::Forbidden(_) => ServerError::AuthorizationError,
        TopicError::NotFound(_) => ServerError::TopicNotFound,
        // This is the code for PRODUCER and SUBSCRIBE. LOOKUP and PARTITIONED_METADATA use TopicNotFound.
        TopicError::NamespaceNotFound(_) => ServerError::ServiceNotReady,
        TopicError::SubscriptionNotFound(_) => ServerError::SubscriptionNotFound,
        TopicError::ProducerBusy(_) | TopicError::ProducerExclusive => ServerError::ProducerBusy,
        TopicError::ProducerFenced => ServerError::ProducerFenced,
        TopicError::ConsumerBusy(_) => ServerError::ConsumerBusy,
        TopicError::ConsumerAssign(_) => ServerError::ConsumerAssignError,
        TopicError::Terminated => ServerError::TopicTerminatedError,
        TopicError::NotAllowed(_)
        | TopicError::InvalidFilter(_)
        | TopicError::Persistence(Code::TOO_LARGE_TO_STORE, _)
        | TopicError::Metadata(Code::TOO_LARGE_TO_STORE, _) => ServerError::NotAllowedError,
        TopicError::Precondition(_) | TopicError::Conflict(_) | TopicError::Metadata(..) => {
            ServerError::MetadataError
        }
        TopicError::Persistence(..) | TopicError::Lost(_) | TopicError::DiskFull(_) => {
            ServerError::PersistenceError
        }
        TopicError::IncompatibleSchema(_) => ServerError::IncompatibleSchema,
        TopicError::InvalidName(_) => ServerError::InvalidTopicName,
        TopicError::Transaction(error) => match error {
            TransactionError::NoCoordinator(_) => ServerError::TransactionCoordinatorNotFound,
            TransactionError::NotFound(_) => ServerError::TransactionNotFound,
            TransactionError::Decided(..) => ServerError::InvalidTxnStatus,
            TransactionError::Conflict(_) => ServerError::TransactionConflict,
            TransactionError::NotAllowed(_) => ServerError::NotAllowedError,
            TransactionError::Missing(_) => ServerError::TopicNotFound,
            TransactionError::Unavailable(_) => ServerError::ServiceNotReady,
        },
        TopicError::Limit(_) => ServerError::ProducerBusy,
        TopicError::TenantLimit(TenantLimit::Storage(..)) => {
            ServerError::ProducerBlockedQuotaExceededException
        }
        TopicError::TenantLimit(
            TenantLimit::Topics(..)
            | TenantLimit::Connections(..)
            | TenantLimit::Namespaces(..)
            | TenantLimit::Metadata(..),
        ) => ServerError::NotAllowedError,
        TopicError::QuotaExceeded(exceeded) => match exceeded.policy() {
            QuotaPolicy::ProducerException => ServerError::ProducerBlockedQuotaExceededException,
            QuotaPolicy::ProducerRequestHold | QuotaPolicy::ConsumerBacklogEviction => {
                ServerError::ProducerBlockedQuotaExceededError
            }
        },
    }
}

/// The code for ERROR. A passing condition must not get a code after which this client stops reconnecting.
pub(crate) fn request_error(error: &TopicError, library: ClientLibrary) -> ServerError {
    match (error, library) {
        (TopicError::TenantLimit(TenantLimit::Storage(..)), _)
            if library.may_stop_after_quota_exception() =>
        {
            ServerError::ProducerBlockedQuotaExceededError
        }
        (TopicError::TenantLimit(TenantLimit::Connections(..)), ClientLibrary::Go(_)) => {
            ServerError::TooManyRequests
        }
        (
            TopicError::TenantLimit(TenantLimit::Connections(..))
            | TopicError::DiskFull(_)
            | TopicError::Metadata(Code::SERVICE_NOT_READY | Code::METADATA_UNAVAILABLE, _),
            ClientLibrary::Rust,
        ) => ServerError::ServiceNotReady,
        _ => server_error(error),
    }
}

/// The code for commands to a coordinator, where the Java client retries only after one code.
pub(crate) fn coordinator_error(error: &TopicError) -> ServerError {
    match server_error(error) {
        ServerError::ServiceNotReady => ServerError::TransactionCoordinatorNotFound,
        other => other,
    }
}

/// The code for LOOKUP and PARTITIONED_METADATA, where a missing namespace is a missing topic.
pub(crate) fn lookup_error(error: &TopicError) -> ServerError {
    match error {
        TopicError::NamespaceNotFound(_) => ServerError::TopicNotFound,
        other => server_error(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::names::TenantName;

    #[test]
    fn a_tenant_quota_gets_a_code_after_which_the_client_reconnects() {
        let tenant = TenantName::parse("t").unwrap();
        let limits = [TenantLimit::Storage(tenant.clone(), 1), TenantLimit::Connections(tenant, 1)];
        let fails = ServerError::ProducerBlockedQuotaExceededException;
        let holds = ServerError::ProducerBlockedQuotaExceededError;
        for (version, codes) in [
            ("Pulsar-Java-v4.0.8", [fails, ServerError::NotAllowedError]),
            ("Pulsar-Go-v0.18.0", [holds, ServerError::TooManyRequests]),
            ("Pulsar-Go-v0.21.0", [fails, ServerError::TooManyRequests]),
            ("pulsar-rs-v6.9.1", [fails, ServerError::ServiceNotReady]),
        ] {
            let code = |limit: TenantLimit| request_error(&limit.into(), ClientLibrary::parse(version));
            assert_eq!(limits.clone().map(code), codes, "{version}");
        }
    }
}
