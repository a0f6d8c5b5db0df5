//! `SEEN`: the store's counter for metadata rollback detection (see `node::rollback_detection`). Replaced
//! periodically.
//!
//! Layout: magic `GMSEEN01` (8 bytes), count u64, bookie name (length u32 + UTF-8), CRC32C u32 of all
//! preceding bytes. The count is valid only for a bookie of that name.

use super::Fields;
use geminga_common::checksum::crc32c;

const MAGIC: &[u8; 8] = b"GMSEEN01";

pub(crate) fn encode(count: u64, name: &str) -> Vec<u8> {
    let len = name.len() as u32;
    let mut out = [&MAGIC[..], &count.to_le_bytes(), &len.to_le_bytes(), name.as_bytes()].concat();
    let crc = crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// Decodes a `SEEN` file into its counter and bookie name. Returns `None` if it is corrupt or of a newer
/// version.
pub(crate) fn decode(bytes: &[u8]) -> Option<(u64, String)> {
    let mut f = Fields(bytes);
    let magic = f.take(8)?;
    let count = f.u64()?;
    let name = f.text()?;
    let crc = f.u32()?;
    f.end()?;
    (magic == MAGIC && crc == crc32c(&bytes[..bytes.len() - 4])).then_some((count, name))
}
