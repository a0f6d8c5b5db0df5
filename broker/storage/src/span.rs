//! The length of a ledger.

use geminga_common::ids::LedgerId;

/// A ledger and how many entries it holds now.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Span {
    /// The ledger's id.
    pub ledger: LedgerId,
    /// The number of entries in the ledger, at least 1.
    pub entries: u64,
}

impl Span {
    /// The number of entries of a ledger that is not in memory, and may not exist.
    pub const UNKNOWN: u64 = u32::MAX as u64;
}
