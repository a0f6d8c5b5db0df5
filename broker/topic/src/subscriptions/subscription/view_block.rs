//! The block of the compacted view that a subscription is reading.

use geminga_broker_storage::compacted::CompactedEntry;
use geminga_common::ids::{LedgerId, Position};

/// The part of a compacted view that a subscription has in memory.
pub(crate) struct Block {
    /// The view's ledger.
    pub(crate) view: LedgerId,
    pub(crate) from: Position,
    pub(crate) is_renumbered: bool,
    /// The view's next entries from `from` on, which are none at its end. `None` while they are being read.
    pub(crate) entries: Option<Vec<CompactedEntry>>,
}

impl Block {
    pub(crate) fn is_loading(&self) -> bool {
        self.entries.is_none()
    }
}
