//! Errors that end a reconciliation.

use crate::fsck::FsckError;
use geminga_bookie_client::repair::locate::Unanswered;
use geminga_broker_storage::managed_ledger::history::ListError;
use geminga_broker_storage::managed_ledger::side::SideError;
use geminga_broker_wal::WalError;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::LedgerId;
use geminga_common::metadata::MetaError;
use geminga_common::metadata::cluster_level::LevelError;
use geminga_offload::blob::BlobError;
use geminga_offload::verify::ObjectError;

/// Why the metadata could not be corrected.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// A store cannot be read, or does not belong to the cluster.
    #[error(transparent)]
    Store(#[from] FsckError),
    /// The cluster uses an object store, but none is configured.
    #[error("the cluster has an object store. Pass a broker's configuration with offload.url")]
    NoStore,
    /// A ledger seems to be lost, but may be in the store with this name.
    #[error(
        "some of its ledgers may be in the object store {0}, which is not configured. Add that store, or pass \
         --drop-missing to give them up"
    )]
    StoreMissing(String),
    /// A ledger seems to be lost, but may be in the object with this key.
    #[error(
        "some of its ledgers may be in the object {0}, which is corrupt or too new. Restore that object, or pass \
         --drop-missing to give them up"
    )]
    ObjectUnreadable(String),
    /// A bookie has failed.
    #[error(transparent)]
    Bookie(#[from] Unanswered),
    /// The bookies that answer do not have the ledger.
    #[error(
        "ledger {0} has been deleted, or is on a bookie that does not answer. Start that bookie, or remove it with \
         `geminga admin remove-bookie`"
    )]
    Undecided(LedgerId),
    /// The cluster level cannot be read.
    #[error(transparent)]
    Level(#[from] LevelError),
    /// A list of ledgers cannot be read.
    #[error(transparent)]
    List(#[from] ListError),
    /// An object cannot be read or written.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// A compacted view cannot be read.
    #[error(transparent)]
    View(#[from] SideError),
    /// A write-ahead log cannot be read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The record with this key is missing or cannot be decoded.
    #[error("cannot read the metadata record {0}")]
    Record(String),
    /// The record with this key has another writer.
    #[error("another process has changed the metadata record {0}. Stop all brokers")]
    Changed(String),
}

impl From<MetaError> for ReconcileError {
    fn from(error: MetaError) -> Self {
        Self::Store(error.into())
    }
}

impl From<BlobError> for ReconcileError {
    fn from(error: BlobError) -> Self {
        Self::Store(error.into())
    }
}

impl Coded for ReconcileError {
    fn code(&self) -> Code {
        match self {
            Self::Store(error) => error.code(),
            Self::NoStore | Self::StoreMissing(_) => Code::OBJECT_STORE_NOT_CONFIGURED,
            Self::ObjectUnreadable(_) => Code::OBJECT_DAMAGED,
            Self::Bookie(_) | Self::Undecided(_) => Code::NOT_ENOUGH_BOOKIES,
            Self::Level(error) => error.code(),
            Self::List(error) => error.code(),
            Self::Object(error) => error.code(),
            Self::View(error) => error.code(),
            Self::Wal(error) => error.code(),
            Self::Record(_) => Code::RECORD_UNREADABLE,
            Self::Changed(_) => Code::CLUSTER_RUNNING,
        }
    }
}
