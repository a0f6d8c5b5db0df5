//! The inputs and errors of an offload: the ledger to upload, the source of its entries and the topic record.

use crate::blob::BlobError;
use crate::format::attributes::Attributes;
use crate::state::{Change, Refused};
use crate::verify::ObjectError;
use crate::writer::{Completed, IndexedEntry, LedgerTotals, WriteError};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_common::ids::{EntryId, LedgerId};

/// Saving a ledger's offload state in the topic's metadata record failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// The ledger's current offload state does not allow the change. Nothing was written.
    #[error(transparent)]
    Refused(Refused),
    /// The metadata write failed, and is known to have changed nothing.
    #[error("cannot save the offload state in the topic's metadata: {0}")]
    NotWritten(String),
    /// The metadata write may or may not have taken effect, or this broker no longer owns the topic.
    #[error("the offload state may or may not have been saved in the topic's metadata: {0}")]
    Unknown(String),
}

/// The offloader's access to the topic's metadata record. The topic owner implements it. It must write the
/// new offload states, and the deletion records of objects that become unreferenced, in one transaction.
pub trait TopicRecord: Send + Sync {
    /// Changes the offload states of the given ledgers atomically. Resolves once the result is durable.
    fn change(&self, changes: Vec<(LedgerId, Change)>) -> BoxFuture<'_, Result<(), ChangeError>>;
}

/// Reads the entries of a closed ledger. Implementations verify the entry checksums.
pub trait Source: Send + Sync {
    /// Returns consecutive entries from `first`, and about `bytes_max` bytes at most. It returns none only at the end
    /// of a ledger whose size was not known.
    fn read(&self, first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>>;

    /// The index of record times for the footer. Called after all entries have been read, in order.
    fn record_times(&self) -> Bytes {
        Bytes::new()
    }

    /// For a ledger whose size was not known: its description, once all entries have been read.
    fn completed(&self) -> Option<Completed> {
        None
    }
}

impl<S: Source + ?Sized> Source for &S {
    fn record_times(&self) -> Bytes {
        (**self).record_times()
    }

    fn completed(&self) -> Option<Completed> {
        (**self).completed()
    }

    fn read(&self, first: EntryId, bytes_max: usize) -> BoxFuture<'_, Result<Vec<IndexedEntry>, String>> {
        (**self).read(first, bytes_max)
    }
}

/// An offload failed. The ledger is still on bookies.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OffloadError {
    /// The offload state could not be saved in the topic's metadata record.
    #[error(transparent)]
    Record(#[from] ChangeError),
    /// This ledger cannot be read now.
    #[error("ledger {0} cannot be read: {1}")]
    Source(LedgerId, String),
    /// This ledger's entries do not match its metadata.
    #[error("ledger {0}: {1}")]
    Write(LedgerId, WriteError),
    /// An object store request failed, or the uploaded object did not match when it was read back.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// The attempt exceeded `attempt_timeout_s`.
    #[error("upload timed out: it took longer than offload.attempt_timeout_s allows for its size")]
    TooLate,
}

impl OffloadError {
    /// Returns the ledger that caused the failure, if it is specific to one. Other ledgers can still be
    /// offloaded.
    #[must_use]
    pub fn ledger(&self) -> Option<LedgerId> {
        match self {
            OffloadError::Source(ledger, _) | OffloadError::Write(ledger, _) => Some(*ledger),
            OffloadError::Record(_) | OffloadError::Object(_) | OffloadError::TooLate => None,
        }
    }
}

impl From<BlobError> for OffloadError {
    fn from(error: BlobError) -> Self {
        OffloadError::Object(error.into())
    }
}

/// A ledger to offload.
#[derive(Clone, Debug)]
pub struct Job {
    /// The description of the ledger and its topic that is stored in the object's footer. The offloader fills
    /// in the id of the upload attempt.
    pub attributes: Attributes,
    /// Entry count and length from the ledger metadata. If they are not known, upper bounds; see [`Source::completed`].
    pub closed: LedgerTotals,
}
