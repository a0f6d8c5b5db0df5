//! Errors of an open cursor log.

use crate::cursor::id::CursorId;
use crate::cursor::record::PROPERTIES_MAX;
use geminga_bookie_client::ledgers::{AppendError, CreateError};

/// Why a log is poisoned, that is, permanently failed. A request that gets this error has an unknown outcome
/// until the log is opened again.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failed {
    /// The writer of the cursor log's open ledger failed.
    #[error("cursor log cannot be written: {0}")]
    Writer(#[from] AppendError),
    /// Another owner of the bundle has changed the cursor log's metadata record.
    #[error("cursor log has another owner")]
    Lost,
    /// The metadata store or the bookies could not be reached when the cursor log needed a new ledger.
    #[error("cannot create a cursor log ledger: bookies or the metadata store are unavailable")]
    Unavailable,
    /// The cursor log's first ledger could not be created.
    #[error("cursor log cannot be written: {0}")]
    NoLedger(CreateError),
    /// The log was closed or its process is stopping.
    #[error("cursor log is closed")]
    Closed,
}

/// Why a write failed or has an unknown outcome.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriteError {
    /// The subscription has a cursor already.
    #[error("the subscription already exists")]
    AlreadyExists,
    /// There is no such cursor.
    #[error("cursor {0} does not exist")]
    NoSuchCursor(CursorId),
    /// The cursor's properties exceed the size limit.
    #[error("properties of {size} bytes are above the limit of {PROPERTIES_MAX}")]
    TooLarge {
        /// The size of the rejected properties in bytes.
        size: usize,
    },
    /// Too much is queued; try again later. Nothing was done.
    #[error("the cursor log's write queue is full; try again later")]
    Busy,
    /// The log has failed permanently and must be opened again.
    #[error(transparent)]
    Failed(#[from] Failed),
}
