//! Bugs that tests can inject into this crate, to show that the simulations detect them.
//!
//! Without the `museum` feature, [`active`] is always false and the compiler removes the injected code.

use geminga_common::museum::Injectable;
pub use geminga_common::museum::active;

/// An injectable bug. The numbers identify the bugs in test names and in the simulators' documentation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum InjectedBug {
    /// 1: a bookie answers a fence request but keeps accepting the old writer's adds (BookKeeper #2614).
    FenceWithoutTerm,
    /// 2: recovery starts below the last fragment when its bookies know no LAC (BookKeeper #2615).
    RecoverFromBelow,
    /// 3: recovery trusts "not found" from a bookie that lost its data (BookKeeper #2612, #4812).
    TrustAmnesiac,
    /// 4: a recovery waits for every bookie, however long one hangs (BookKeeper #1067).
    WaitForAll,
    /// 7: a ledger record is overwritten without checking its revision (BOOKKEEPER-584).
    StaleWriter,
    /// 10: garbage collection deletes ledgers that are missing from a metadata listing (BookKeeper #870).
    GcByListing,
    /// 13: a checksum mismatch fails the read instead of trying another bookie (BookKeeper #4789).
    DamageEndsRead,
    /// 26: the writer buffers entries for a slow bookie without limit (Pulsar #12169).
    LagUnbounded,
    /// 40: a resent entry is empty because the first send consumed its buffer (BookKeeper #4829).
    ResendDrained,
    /// The ledger id up to which bookies reject adds is raised without first blocking the creation of such
    /// ledgers. A ledger created after the scan for open ledgers can then never be written.
    OneWatermark,
    /// The owner epoch is the metadata revision of the takeover, which decreases when metadata is restored
    /// from a backup.
    EpochOfRevision,
    /// Recovery write-backs carry the recovery's own progress as their LAC.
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
    /// The writer waits for acks from a vacant slot, so no entry becomes fully replicated and the writer
    /// buffers more than its limit.
    WindowFromLafr,
}

impl Injectable for InjectedBug {}
