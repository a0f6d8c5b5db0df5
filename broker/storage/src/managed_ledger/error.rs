//! Errors of an open managed ledger.

use geminga_bookie_client::ledgers::{AppendError, CreateError};
use geminga_bookie_client::record as ledger_record;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, Position};
use geminga_offload::state_encoding::StoredError;

/// Why a read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// The entries were trimmed during the read. Holds the topic's new first position.
    #[error("the entry was trimmed; the topic now starts at {0}")]
    Trimmed(Position),
    /// No bookie that holds the entry is reachable. Retry later.
    #[error("entry {0} cannot be read now")]
    Unavailable(Position),
    /// The only copy of the entry is corrupt. The text gives the location and the remedy.
    #[error("cannot read entry {0}: {1}")]
    Corrupt(Position, String),
    /// The entry cannot be converted for a reader of another protocol.
    #[error("entry {0} cannot be converted for this protocol: {1}. Move the reader past it")]
    Unconvertible(Position, String),
    /// Bookies cannot serve the entry, and the read from the object store failed. Retry later.
    #[error("entry {0} cannot be read from the object store now: {2}")]
    ObjectStore(Position, Code, String),
    /// The entry is only in an object store, and this broker has none configured.
    #[error(
        "entry {0} was offloaded, but no object store is configured. Set offload.url to the store that \
         holds it"
    )]
    NoObjectStore(Position),
    /// A page or archive node cannot be read. Retry later.
    #[error("cannot read the list of the topic's older ledgers: {1}")]
    Unlisted(Code, String),
    /// A quorum of bookies reports that a confirmed entry does not exist. This is data loss; never skip it.
    #[error(
        "entry {0} was acknowledged but is missing. If the metadata was restored from a backup, stop the brokers and run \
         `geminga admin accept-metadata --yes`. On a standalone server, `geminga admin accept-loss` \
         lists the missing data and continues without it"
    )]
    Missing(Position),
    /// The only copy of these entries was lost, and an operator accepted the loss. Readers skip them.
    #[error("GM-4019: entries {0} to {1} are permanently lost")]
    Lost(Position, EntryId),
}

/// Why a call to append was rejected. None of its entries was queued.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendRefused {
    /// An entry exceeds the size limit.
    #[error("entry of {size} bytes is above the limit of {limit}")]
    TooLarge {
        /// Index of the oversized entry among those passed to `append`, from 0.
        nth: usize,
        /// The size of the oversized entry in bytes.
        size: usize,
        /// The largest allowed entry size in bytes.
        limit: usize,
    },
    /// The entry at this index holds no message.
    #[error("entry {0} of the append holds no message")]
    NoMessages(usize),
    /// Too many bytes are unacknowledged. Try again once earlier appends have completed.
    #[error("too many bytes are waiting for acknowledgement from bookies")]
    Busy,
    /// The topic is terminated.
    #[error("topic is terminated")]
    Terminated,
    /// The topic is being closed, terminated or deleted.
    #[error("managed ledger is closing")]
    Closing,
    /// The managed ledger has failed permanently or is closed. Open it again.
    #[error("managed ledger is closed or has failed")]
    Dead,
}

/// Why a queued append failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendFailure {
    /// The ledger writer failed. Whether the entries were stored is unknown until the topic is opened again.
    #[error(transparent)]
    Writer(#[from] AppendError),
    /// No ledger could be created. Nothing was sent, and the managed ledger stays usable.
    #[error(transparent)]
    NoLedger(CreateError),
    /// The metadata store timed out. Nothing was sent, and the managed ledger stays usable.
    #[error("metadata store is unavailable")]
    MetadataUnavailable,
    /// The managed ledger has failed permanently.
    #[error("managed ledger has failed and must be reopened")]
    Poisoned,
    /// The topic was deleted.
    #[error("topic was deleted")]
    Deleted,
}

/// Why a change of the topic record failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// The metadata store timed out. Nothing was written.
    #[error("metadata store is unavailable")]
    MetadataUnavailable,
    /// The topic is already terminated.
    #[error("topic is terminated")]
    Terminated,
    /// The ledger's offload state does not allow the change.
    #[error(transparent)]
    Offload(#[from] geminga_offload::state::Refused),
    /// The managed ledger was closed or failed permanently, possibly before the outcome was known.
    #[error("managed ledger is closed or has failed")]
    Dead,
}

/// Why a managed ledger is poisoned, that is, permanently failed. Drop it and open the topic again.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PoisonReason {
    /// Another owner wrote the topic record.
    #[error("another owner has taken over the topic and changed its metadata")]
    RecordLost,
    /// The ledger writer failed.
    #[error("cannot write to the open ledger: {0}")]
    Writer(AppendError),
    /// The metadata store did not confirm before the deadline whether a change of the topic record committed.
    #[error("the metadata store did not confirm in time whether a change of the topic was stored")]
    OutcomeUnknown,
}

/// Why a record cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// Invalid protobuf.
    #[error("cannot decode the topic record: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A closed ledger in the record cannot be decoded.
    #[error(transparent)]
    Ledger(#[from] ledger_record::DecodeError),
    /// The record has a format version that this build does not know.
    #[error("unsupported topic record version {0}")]
    Version(u32),
    /// A ledger's offload state cannot be decoded.
    #[error(transparent)]
    Offload(#[from] StoredError),
    /// The record decodes but breaks a rule of the format.
    #[error("topic record is inconsistent: {0}")]
    Inconsistent(&'static str),
}
