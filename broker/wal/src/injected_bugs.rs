//! Bugs that tests switch on (cargo feature `museum`) to prove that the simulation detects them.

use geminga_common::museum::Injectable;
pub(crate) use geminga_common::museum::active;

/// Each of these loses an acknowledged entry. The last four do so only after a rollback of the metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InjectedBug {
    /// The writer leaves out a number.
    SkipNumber,
    /// The writer takes any refusal of its conditional PUT for its own earlier success.
    TrustConflict,
    /// A flush raises the floor past log objects that it does not contain.
    FloorPastUnflushed,
    /// The writer commits a flush during a recovery.
    FlushDuringRecovery,
    /// Recovery goes on to the next number when its seal is refused.
    AdvanceAfterConflict,
    /// Recovery names its objects as the writer does.
    SharedNames,
    /// A recovery that has lost returns its own manifest.
    KeepLostResult,
    /// An uploader whose commit seems to have failed deletes objects that the manifest refers to.
    AbandonCommitted,
    /// The committed seal becomes garbage.
    SweepSeal,
    /// A log has no manifest before its first flush.
    NoFirstManifest,
    /// The sweep deletes a manifest after its log objects.
    ManifestDeletedLast,
    /// The sweep does not wait for requests that may still arrive.
    SweepUnsettled,
    /// The sweep continues with a log's later garbage after a failure.
    SweepOutOfOrder,
}

impl Injectable for InjectedBug {}
