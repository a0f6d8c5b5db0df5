//! Bugs that tests can inject into this crate, to show that the simulations detect them.
//!
//! Without the `museum` feature, [`active`] is always false and the compiler removes the injected code.

use geminga_common::museum::Injectable;
pub use geminga_common::museum::active;

/// A bug that tests can inject. Where a variant's description starts with a number, test names and the
/// simulators' documentation refer to the bug by that number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum InjectedBug {
    /// Bug 1: a bookie answers a fence request but keeps accepting the old writer's adds (BookKeeper #2614).
    FenceWithoutTerm,
    /// Bug 2: recovery starts below the last fragment when its bookies know no LAC (BookKeeper #2615).
    RecoverFromBelow,
    /// Bug 3: recovery trusts "not found" from a bookie that lost its data (BookKeeper #2612, #4812).
    TrustAmnesiac,
    /// Bug 4: a recovery waits for every bookie, however long one hangs (BookKeeper #1067).
    WaitForAll,
    /// Bug 7: a ledger's metadata record is overwritten without checking its revision (BOOKKEEPER-584).
    StaleWriter,
    /// Bug 10: garbage collection deletes ledgers that a metadata listing omits (BookKeeper #870).
    GcByListing,
    /// Bug 13: a checksum mismatch fails the read instead of trying another bookie (BookKeeper #4789).
    DamageEndsRead,
    /// Bug 26: the writer buffers entries for a slow bookie without limit (Pulsar #12169).
    LagUnbounded,
    /// Bug 40: a resent entry is empty because the first send consumed its buffer (BookKeeper #4829).
    ResendDrained,
    /// The ledger id up to which bookies reject adds is raised without first blocking the creation of such
    /// ledgers. A ledger created after the scan for open ledgers can then never be written.
    OneWatermark,
    /// The owner epoch is the metadata revision of the takeover, which decreases when metadata is restored
    /// from a backup.
    EpochOfRevision,
    /// When recovery writes entries back to bookies, it sends its own progress as the LAC, instead of the LAC
    /// from which it started.
    ProgressAsLac,
    /// A bookie that lost data may restart with a new incarnation without checking that other bookies hold
    /// its entries.
    ReleaseUnchecked,
    /// A slow bookie's acks above the LAC are credited to its replacement.
    SlowKeepsAcks,
    /// The entries that a slow bookie lacks when it is replaced are not recorded for repair.
    SlowOwesNothing,
    /// A data loss is forgotten if the bookie reports it while the ensemble change that removes it is being
    /// committed.
    LateLossForgotten,
    /// The writer waits for acks from an ensemble position that has no bookie, so no entry becomes fully
    /// replicated and the writer buffers more than its limit.
    WindowFromLafr,
    /// A ledger is resumed although one member has not answered the fence.
    ResumeWithoutMember,
    /// An ensemble change leaves its ledger resumable.
    ResumeAfterChange,
    /// A ledger is resumed in the epoch in which it was created.
    ResumeWithinEpoch,
    /// A bookie accepts a batched fence that does not raise its term.
    EqualTermCounts,
    /// An ensemble change does not check the ownership of the bundle.
    ChangeUnguarded,
    /// A recovery closes a ledger without checking the ownership of the bundle.
    RecoveryUnguarded,
    /// A ledger ends although the members that have not answered the fence form an ack quorum.
    EndWithoutCoverage,
    /// A ledger ends with an entry that lacks its ack quorum.
    EndBelowQuorum,
    /// A ledger ends on the answers of empty bookies, which a resumed writer may have added to the ensemble.
    EndOnNewMembers,
}

impl Injectable for InjectedBug {}
