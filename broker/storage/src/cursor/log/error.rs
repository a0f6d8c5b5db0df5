//! Errors of an open cursor log.

use crate::cursor::record::{CursorId, PROPERTIES_MAX};
use geminga_bookie_client::ledgers::AppendError;

/// Why a log is poisoned, that is, permanently failed. A request that gets this error has an unknown outcome
/// until the log is opened again.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failed {
    /// The writer failed.
    #[error("cursor log cannot be written: {0}")]
    Writer(#[from] AppendError),
    /// Another owner has changed the log's record.
    #[error("cursor log has another owner")]
    Lost,
    /// Metadata or bookies could not be reached when a ledger was needed.
    #[error("cannot create a cursor log ledger: bookies or the metadata store are unavailable")]
    Unavailable,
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
    /// Properties are too long.
    #[error("properties of {size} bytes are above the limit of {PROPERTIES_MAX}")]
    TooLarge {
        /// Their size in bytes.
        size: usize,
    },
    /// Too much is queued; try again later. Nothing was done.
    #[error("the cursor log's write queue is full; try again later")]
    Busy,
    /// The log has failed permanently and must be opened again.
    #[error(transparent)]
    Failed(#[from] Failed),
}
