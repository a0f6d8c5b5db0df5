//! Fuzzes each of the bookie's disk formats separately.
//!
//! Checks that nothing panics, allocation is proportional to the input, and decoded values re-encode
//! to the same bytes.

use crate::alloc::bounded;
use geminga_bookie::fuzz;

/// Number of disk formats that this target fuzzes. The first input byte selects one.
pub const KINDS: u8 = 6;

/// Decodes one fuzz input as the bookie disk format that its first byte selects.
pub fn run(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    bounded((64 << 10) + 128 * data.len(), || match kind % KINDS {
        0 => fuzz::journal(bytes),
        1 => fuzz::block(bytes),
        2 => fuzz::footer(bytes),
        3 => fuzz::row(bytes),
        4 => fuzz::identity(bytes),
        _ => fuzz::segment_row(bytes),
    });
}
