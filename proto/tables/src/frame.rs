//! A frame is the sizes of its head and of its body, in four little-endian bytes each, the head in JSON, and the body.

use serde::Serialize;
use std::io;

/// The length of the two sizes.
pub const PREFIX_BYTES: usize = 8;
/// The largest head or body. A body must hold the largest message.
pub const BODY_BYTES_MAX: usize = 256 << 20;

/// Everything of a frame before its body.
pub fn frame_start(head: &impl Serialize, body_bytes: usize) -> io::Result<Vec<u8>> {
    let head = serde_json::to_vec(head)?;
    let sizes = checked([head.len(), body_bytes])?.map(|size| (size as u32).to_le_bytes());
    Ok([sizes.as_flattened(), &head].concat())
}

/// The sizes of the head and of the body.
pub fn frame_sizes(prefix: [u8; PREFIX_BYTES]) -> io::Result<[usize; 2]> {
    let both = u64::from_le_bytes(prefix);
    checked([both as u32 as usize, (both >> 32) as usize])
}

fn checked(sizes: [usize; 2]) -> io::Result<[usize; 2]> {
    if sizes.iter().any(|size| *size > BODY_BYTES_MAX) {
        return Err(io::Error::other(format!("a frame exceeds {BODY_BYTES_MAX} bytes")));
    }
    Ok(sizes)
}
