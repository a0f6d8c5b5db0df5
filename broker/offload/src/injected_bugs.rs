//! Bugs that tests switch on (cargo feature `museum`) to prove that the fault simulation detects them.

use geminga_common::museum::Injectable;
pub use geminga_common::museum::active;

/// A bug that a test can inject. Some were reported against other systems.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// The uploader deletes its object after a commit with an unknown outcome, although the topic record may
    /// reference it (Pulsar #17512).
    DeleteAfterUnknownCommit,
    /// Recording the same finished upload twice schedules its object for deletion (Redpanda #9597).
    CommitTwice,
    /// Bookie copies are deleted once an upload has started, without verification (Redpanda #29674).
    ReleaseUnverified,
    /// A multipart upload starts before the topic record has its key, so a crash in between leaks it.
    UploadBeforePrepare,
    /// Write requests never expire, so a paused broker's request can arrive after its failed upload was
    /// cleaned up.
    WritesNeverExpire,
    /// The cleanup of a timed-out upload runs at once, while its requests may still be in flight.
    SweepUnsettled,
    /// Incomplete multipart uploads are not listed, so one whose start response was lost is leaked.
    ForgetUploads,
    /// The store's identity is checked only once, so a later swap of the store goes unnoticed.
    CheckIdentityOnce,
    /// Bookie copies are deleted without checking that the ledger's object still exists.
    ReleaseUnchecked,
    /// The periodic cleanup deletes every object that a stale metadata listing does not reference (NATS
    /// #7556).
    RemoveUnlisted,
    /// The reference to a missing object is dropped although the bookie copies are already deleted.
    ReturnReleased,
    /// A previous topic owner's unfinished upload is abandoned without any check. After metadata was restored
    /// from a backup, the uploaded object may be the only copy.
    AbandonUnchecked,
    /// An object that holds several ledgers is deleted as soon as one of them leaves the topic.
    DeleteReferenced,
}

impl Injectable for InjectedBug {}
