//! Bugs known from other storage systems. Tests inject them to show that the test suite detects them.

use geminga_common::museum::Injectable;
pub(crate) use geminga_common::museum::active;

/// A bug that tests can inject.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum InjectedBug {
    /// A store that lost data answers `NotFound` (BK #2612).
    AmnesiacNotFound,
    /// An unreadable segment is treated as not holding the entry (BK #2908).
    UnreadableNotFound,
    /// Terms do not survive a restart (BOOKKEEPER-500).
    FenceLost,
    /// Replay skips a corrupt journal write and continues (BK #3437).
    BadRecordSkipped,
    /// A failed sync is retried, and its success is trusted (ATC'20).
    SyncRetried,
    /// A checksum failure in the middle of the journal counts as its end (PAR).
    ChecksumTruncates,
    /// A duplicate is acknowledged before the first copy is durable.
    DuplicateAckedEarly,
    /// The position at which journal replay starts advances past ledgers that were not flushed (BK #3329).
    MarkAheadOfFlush,
    /// Entries are listed as present before they are durable.
    ListedEarly,
    /// After a restart, new writes are appended to a replayed journal file instead of a new one.
    ReplayedFileAppended,
    /// A segment with a corrupt footer is garbage-collected (BK #4607).
    UnparsedCollected,
    /// Segments that a manifest does not list are removed (BK #870, #876).
    UnlistedRemoved,
    /// A merge drops unreadable blocks.
    MergeSkipsBad,
    /// A tombstone is dropped before the dead-id watermark (the ledger id up to which all writers are
    /// rejected) reaches its ledger (BK #4462).
    TombstoneForgotten,
    /// A flush of one shard moves the position at which journal replay starts in the others (BK #3329).
    #[cfg_attr(
        not(any(test, feature = "test-util")),
        allow(dead_code, reason = "only a store that tests drive step by step has it")
    )]
    MarkShared,
    /// A directory without its `IDENTITY` file is accepted as healthy (BK #2305).
    IdentityMissingOk,
    /// A journal directory without files counts as a fresh one.
    JournalLossUnnoticed,
    /// An accepted loss is not recorded in `LOSSES`.
    LossForgotten,
    /// A store that returns to service after a data loss keeps its old incarnation (BK #4812).
    IncarnationKept,
    /// A metadata rollback is ignored.
    OlderMetadataTrusted,
}

impl Injectable for InjectedBug {}
