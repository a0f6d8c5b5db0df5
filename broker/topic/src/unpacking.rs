//! Keeps decompression away from the threads that all tenants share.
//!
//! Filters and deduplication unpack batches in the middle of a topic's turn. Once a turn on a shared thread would
//! unpack much, the work waits for the next turn, and that whole turn runs on a low-priority thread.

use geminga_broker_rules::format::EntryFormats;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::low_priority::INLINE_BYTES;

/// Decides where a topic's turns run.
#[derive(Default)]
pub(crate) struct Unpacking {
    /// The bytes that this turn has unpacked or postponed.
    bytes: usize,
    is_in_background: bool,
}

impl Unpacking {
    /// Starts a turn whose messages need `bytes` unpacked. Returns whether it must run in the background.
    pub(crate) fn begin_turn(&mut self, bytes: usize) -> bool {
        self.is_in_background = std::mem::take(&mut self.bytes).max(bytes) >= INLINE_BYTES;
        self.is_in_background
    }

    /// Whether this turn may unpack the entries. Otherwise the caller must wake the task and ask again.
    pub(crate) fn admit(&mut self, formats: &EntryFormats, entries: &[ReadEntry]) -> bool {
        self.bytes = self.bytes.saturating_add(formats.unpacked_bytes(entries));
        self.is_in_background || self.bytes < INLINE_BYTES
    }
}
