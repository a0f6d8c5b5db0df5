//! The object format: one immutable, self-describing object per closed ledger. The byte tables are in
//! `docs/internals/object-format.md`.
//!
//! An object is `header, block…, footer, trailer`. The trailer is the last [`TRAILER_LEN`] bytes and locates
//! the footer. Every section has a checksum, so truncated or misplaced sections are detected. Integers are
//! little endian. Unknown versions are rejected.
//!
//! | Module | Contents |
//! |---|---|
//! | [`block`] | a block of entries, optionally compressed |
//! | [`footer`] | the block index, ledger totals and the trailer |
//! | [`attributes`] | the ledger's cluster, topic and metadata |
//! | [`derived`] | the state of a topic that a rebuild needs besides its entries |
//! | [`directory`] | the list of ledgers in a compound object |

pub mod attributes;
pub mod block;
pub mod derived;
pub mod directory;
pub mod footer;
#[cfg(test)]
mod tests;

use geminga_common::checksum::crc32c;

/// The format version that this build writes.
pub const VERSION: u16 = 1;
/// Length of the header that starts an object and precedes its first block, in bytes.
pub const HEADER_LEN: usize = 16;
/// Size of each entry's fixed header. The ledger protocol defines its contents.
pub const ENTRY_HEADER_LEN: usize = 32;

pub use footer::TRAILER_LEN;

const MAGIC: [u8; 8] = *b"GMOBJECT";

/// An object, or a section of one, is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// The named section has the wrong magic number.
    #[error("bad magic number in {0}")]
    Magic(&'static str),
    /// The object has a format version that this build does not know.
    #[error("unknown object format version {0}")]
    Version(u16),
    /// The named section's checksum does not match.
    #[error("checksum mismatch in {0}")]
    Checksum(&'static str),
    /// The named section's length differs from the declared length.
    #[error("length mismatch in {0}")]
    Length(&'static str),
    /// The compression type is unknown, or the data was corrupted before it was checksummed.
    #[error("block cannot be decompressed")]
    Compression,
    /// Fields or sections contradict each other.
    #[error("object is inconsistent: {0}")]
    Inconsistent(&'static str),
}

/// Returns the object header.
#[must_use]
pub fn header() -> [u8; HEADER_LEN] {
    let mut out = [0; HEADER_LEN];
    out[..8].copy_from_slice(&MAGIC);
    out[8..10].copy_from_slice(&VERSION.to_le_bytes());
    let crc = crc32c(&out[..12]);
    out[12..].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Validates the object header.
///
/// # Errors
/// The header is truncated, corrupt or of an unknown version.
pub fn check_header(bytes: &[u8]) -> Result<(), FormatError> {
    let Some(head) = bytes.get(..HEADER_LEN) else { return Err(FormatError::Length("the header")) };
    if head[..8] != MAGIC {
        return Err(FormatError::Magic("the header"));
    }
    if u32_at(head, 12) != crc32c(&head[..12]) {
        return Err(FormatError::Checksum("the header"));
    }
    match u16::from_le_bytes([head[8], head[9]]) {
        VERSION if head[10..12] == [0; 2] => Ok(()),
        VERSION => Err(FormatError::Inconsistent("reserved bytes of the header are not 0")),
        other => Err(FormatError::Version(other)),
    }
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
