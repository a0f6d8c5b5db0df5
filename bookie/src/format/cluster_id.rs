//! `CLUSTER`: the id of the cluster that a store has joined. Written once; see `node::membership`.
//!
//! Layout: magic `GMCLUST1` (8 bytes), id u64, CRC32C u32 of all preceding bytes.

use super::Fields;
use geminga_common::checksum::crc32c;

const MAGIC: &[u8; 8] = b"GMCLUST1";

pub(crate) fn encode(id: u64) -> Vec<u8> {
    let mut out = [&MAGIC[..], &id.to_le_bytes()].concat();
    let crc = crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// Decodes the cluster id from a `CLUSTER` file. Returns `None` if it is corrupt or of a newer version.
pub(crate) fn decode(bytes: &[u8]) -> Option<u64> {
    let mut f = Fields(bytes);
    let magic = f.take(8)?;
    let id = f.u64()?;
    let crc = f.u32()?;
    f.end()?;
    (magic == MAGIC && crc == crc32c(&bytes[..bytes.len() - 4])).then_some(id)
}
