//! Bugs known from other storage systems. Tests inject them to show that the test suite detects them.

use geminga_common::museum::Injectable;
pub(crate) use geminga_common::museum::active;

/// A bug that tests can inject.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum InjectedBug {
    /// A store that lost data answers `NotFound`, although it may have held the entry (BookKeeper #2612).
    AmnesiacNotFound,
    /// An unreadable segment is treated as not holding the entry (BookKeeper #2908).
    UnreadableNotFound,
    /// A ledger's term, and so its fence, does not survive a restart (BOOKKEEPER-500).
    FenceLost,
    /// Replay skips a corrupt journal write and continues (BookKeeper #3437).
    BadRecordSkipped,
    /// A failed fsync is retried and its success is trusted, although the data may be lost (USENIX ATC 2020).
    SyncRetried,
    /// Replay treats a checksum mismatch in the middle of the journal as the journal's end (from the research
    /// on protocol-aware recovery).
    ChecksumTruncates,
    /// A repeated add of an entry is acknowledged before the first add is durable.
    DuplicateAckedEarly,
    /// The position at which journal replay starts advances past ledgers that were not flushed
    /// (BookKeeper #3329).
    MarkAheadOfFlush,
    /// Entries are listed as present before they are durable.
    ListedEarly,
    /// After a restart, new writes are appended to a replayed journal file instead of a new one.
    ReplayedFileAppended,
    /// A segment with a corrupt footer is garbage-collected (BookKeeper #4607).
    UnparsedCollected,
    /// Startup removes every segment file that the manifest does not list (BookKeeper #870, #876).
    UnlistedRemoved,
    /// A merge of segments silently leaves out the blocks that it cannot read.
    MergeSkipsBad,
    /// A tombstone is dropped before the dead-id watermark (the ledger id up to which all writers are
    /// rejected) reaches its ledger (BookKeeper #4462).
    TombstoneForgotten,
    /// A flush of one shard moves the position at which journal replay starts in the others
    /// (BookKeeper #3329).
    #[cfg_attr(
        not(any(test, feature = "test-util")),
        allow(dead_code, reason = "only a store that tests drive step by step has it")
    )]
    MarkShared,
    /// A directory without its `IDENTITY` file is accepted as healthy (BookKeeper #2305).
    IdentityMissingOk,
    /// A journal directory whose files were all lost is treated as new, so the loss goes unnoticed.
    JournalLossUnnoticed,
    /// A data loss that an operator accepted is not recorded in the store's `LOSSES` file.
    LossForgotten,
    /// A store that returns to service after a data loss keeps its old incarnation (BookKeeper #4812).
    IncarnationKept,
    /// The bookie keeps serving although the cluster metadata was rolled back to an older state.
    OlderMetadataTrusted,
    /// A tombstone is lifted while segments still list the deleted entries.
    ReadmittedOverHoles,
}

impl Injectable for InjectedBug {}
