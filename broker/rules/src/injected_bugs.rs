//! Bugs that tests switch on (cargo feature `museum`) to prove that the simulation of brokers detects them.

use geminga_common::museum::Injectable;
pub use geminga_common::museum::active;

/// A deliberate bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// Deduplication continues from its snapshot, and ignores the entries after it.
    SequencesNotReplayed,
    /// An abort does not hide the entries that were written before the topic was loaded.
    AbortWithoutScan,
    /// A split copies the cursors, but not the rows of state tables.
    SplitDropsTables,
}

impl Injectable for InjectedBug {}
