//! Side ledgers: immutable ledgers of derived data that belong to a topic but hold none of its positions.
//!
//! The topic record lists them, so repair, drain, deletion and quotas treat them like its other ledgers. A
//! side ledger is listed only once it is complete. Until then the key `side/{id}` names its writer, and
//! [`delete_abandoned`] deletes it if that writer fails.
//!
//! # Format
//! A sequence of blocks, then a footer. Each is split into entries of kind `Block` of at most 60 KiB, which
//! every bookie accepts. The topic record holds the footer's first entry id.
//!
//! | footer field | encoding |
//! |---|---|
//! | version, 1 | byte |
//! | number of blocks | varint |
//! | for each block, the id after its last entry | varint |
//! | trailer, defined by the ledger's purpose | the remaining bytes |

pub(super) mod objects;
pub(crate) mod summary;
pub(super) mod writers;

pub use objects::{ObjectChange, SideObject};
pub use writers::SideWriters;

use crate::codec::DecodeError;
use bytes::Bytes;
use geminga_bookie_client::ledgers::{AppendError, CreateError, ReadError};
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::{MetaError, Txn};
use writers::Registration;

pub(super) const FOOTER_VERSION: u8 = 1;

/// What a side ledger holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The topic's [compacted view](crate::compacted).
    Compacted,
    /// One [run of the delay index](crate::delay_run).
    DelayRun,
}

/// A complete side ledger, as the topic record lists it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SideLedger {
    /// What the ledger holds.
    pub purpose: Purpose,
    /// The ledger's metadata.
    pub ledger: ClosedLedger,
    /// The footer's first entry.
    pub footer: EntryId,
    /// A summary that is available without a read. The purpose defines its format.
    pub summary: Bytes,
}

/// A change of a topic's side ledgers, made in one transaction.
#[derive(Debug, Default)]
pub struct SideChange {
    /// A ledger to add.
    pub add: Option<FinishedSide>,
    /// Ledgers to delete. Ids that the topic does not list are ignored.
    pub remove: Vec<LedgerId>,
    /// A change of the side objects.
    pub objects: Option<Box<ObjectChange>>,
}

/// Why a side ledger cannot be written or read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SideError {
    /// The metadata store failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// The bundle has another owner.
    #[error("the topic has moved to another broker")]
    NotOwner,
    /// No ledger can be created.
    #[error(transparent)]
    Create(#[from] CreateError),
    /// The ledger cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The ledger cannot be read.
    #[error("cannot read side ledger {0}: {1}")]
    Read(LedgerId, ReadError),
    /// The ledger's contents cannot be decoded.
    #[error("a side ledger is corrupt or has an unknown format")]
    Corrupt,
}

impl From<DecodeError> for SideError {
    fn from(_: DecodeError) -> Self {
        Self::Corrupt
    }
}

/// The largest entry of a side ledger.
pub(crate) const ENTRY_BYTES_MAX: usize = 60 << 10;

/// A complete side ledger that its topic does not list yet. If it is dropped, the ledger is deleted.
#[derive(Debug)]
pub struct FinishedSide {
    pub(in crate::managed_ledger) side: SideLedger,
    /// Closes the ledger. It must be part of the transaction that lists the ledger.
    pub(in crate::managed_ledger) close: Txn,
    pub(super) _registration: Registration,
}

impl FinishedSide {
    /// The ledger's id.
    #[must_use]
    pub fn id(&self) -> LedgerId {
        self.side.ledger.id
    }
}
