//! The errors of write-ahead logs.

use geminga_bookie_client::ledgers::StoreFailure;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::MetaError;

/// The writer accepts no more entries for the ledger. Recovery decides about those that are not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the write-ahead log is fenced")]
pub(crate) struct Fenced;

/// Why a ledger's appends have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stopped {
    /// The ledger is drained, or the log is fenced or closed.
    Fenced,
    /// The log has stored nothing for too long.
    Stalled,
}

/// Why a read, a recovery or a collection failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WalError {
    /// A store did not answer. Retry later.
    #[error("{0}")]
    Unavailable(String),
    /// The metadata refers to this object, but the store lacks it. The metadata may come from a backup.
    #[error("object {0} of the write-ahead log is missing")]
    Missing(String),
    /// The object or metadata record with this key cannot be decoded.
    #[error("{0} is corrupt, or was written by a newer version")]
    Corrupt(String),
    /// The current manifest lacks the entry. Its writer has not flushed it, or its ledger is deleted or ends earlier.
    #[error("entry {1} of ledger {0} is in no segment of the write-ahead log")]
    NotFlushed(LedgerId, EntryId),
    /// The log has no metadata record. It was deleted after its last ledger.
    #[error("the write-ahead log does not exist")]
    NoRecord,
}

impl Coded for WalError {
    fn code(&self) -> Code {
        match self {
            Self::Unavailable(_) => Code::OBJECT_STORE_UNAVAILABLE,
            Self::Missing(_) => Code::OBJECT_MISSING,
            Self::Corrupt(_) => Code::OBJECT_DAMAGED,
            Self::NotFlushed(..) | Self::NoRecord => Code::DATA_LOSS,
        }
    }
}

impl From<MetaError> for WalError {
    fn from(error: MetaError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

pub(crate) fn failure(error: impl Coded + ToString) -> StoreFailure {
    let code = error.code();
    let text = error.to_string();
    StoreFailure { code, reason: text.strip_prefix(&format!("{code}: ")).unwrap_or(&text).to_owned() }
}
