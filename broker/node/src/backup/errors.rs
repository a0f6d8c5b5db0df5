//! The errors of backups and restores.

use geminga_broker_catalog::NamespaceError;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::import::ImportError;
use geminga_common::error::Code;
use geminga_common::metadata::MetaError;
use std::fmt::Display;

pub(super) fn of_metadata(error: MetaError) -> TopicError {
    TopicError::metadata(&error)
}

pub(super) fn of_catalog(error: NamespaceError) -> TopicError {
    match error {
        NamespaceError::Metadata(error) => of_metadata(error),
        NamespaceError::Conflict | NamespaceError::Sweep(_) => {
            TopicError::Metadata(Code::SERVICE_NOT_READY, error.to_string())
        }
        error => TopicError::Precondition(error.to_string()),
    }
}

/// A stored record of this cluster cannot be decoded.
pub(super) fn unreadable(error: impl Display) -> TopicError {
    TopicError::Metadata(Code::RECORD_UNREADABLE, error.to_string())
}

/// A part of the backup that is restored cannot be decoded.
pub(super) fn invalid(error: impl Display) -> TopicError {
    TopicError::Precondition(format!("{}: the backup has invalid contents: {error}", Code::BACKUP_DAMAGED))
}

/// The backup must take its snapshot again.
pub(super) fn outdated(reason: impl Display) -> TopicError {
    TopicError::Conflict(reason.to_string())
}

pub(super) fn of_import(error: ImportError) -> TopicError {
    TopicError::storage(&error)
}
