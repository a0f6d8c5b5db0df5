//! The compression of a whole connection, with Snappy's framing format or raw DEFLATE.
//!
//! Input is decompressed in steps of at most 64 KiB, so the command limits apply before it can expand further.

use crate::error::{Code, ProtocolError};
use bytes::{Buf as _, BufMut as _, BytesMut};
use flate2::{Compress, Decompress, FlushCompress, FlushDecompress, Status};
use geminga_common::checksum::crc32c;
use std::io;

const SNAPPY_START: &[u8] = b"\xff\x06\x00\x00sNaPpY";
const SNAPPY_BLOCK_MAX: usize = 1 << 16;
const COMPRESSED_CHUNK: u8 = 0;
const PLAIN_CHUNK: u8 = 1;
const SKIPPABLE_CHUNKS: u8 = 0x80;
const CHECKSUM_BYTES: usize = 4;
const INFLATE_STEP: usize = 16 << 10;
/// A deflater takes about 300 KB. It is created for the first larger write, which the handshake does not have.
const STORED_BLOCK_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Compression {
    Snappy,
    /// With its level.
    Deflate(u32),
}

/// The state of both directions.
pub(crate) enum Codec {
    Snappy { encoder: Option<Box<snap::raw::Encoder>> },
    Deflate { level: u32, inflater: Box<Decompress>, deflater: Option<Box<Compress>> },
}

impl Codec {
    pub(crate) fn new(compression: Compression) -> Self {
        match compression {
            Compression::Snappy => Self::Snappy { encoder: None },
            Compression::Deflate(level) => {
                Self::Deflate { level, inflater: Box::new(Decompress::new(false)), deflater: None }
            }
        }
    }

    /// Compresses `plain` so that the peer can decode all of it at once.
    pub(crate) fn encode(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Snappy { encoder } => {
                let encoder = encoder.get_or_insert_with(|| {
                    out.put_slice(SNAPPY_START);
                    Box::new(snap::raw::Encoder::new())
                });
                for block in plain.chunks(SNAPPY_BLOCK_MAX) {
                    let packed = encoder.compress_vec(block)?;
                    let (kind, data) = if packed.len() < block.len() {
                        (COMPRESSED_CHUNK, &*packed)
                    } else {
                        (PLAIN_CHUNK, block)
                    };
                    out.put_u8(kind);
                    out.put_uint_le((CHECKSUM_BYTES + data.len()) as u64, 3);
                    out.put_slice(&snappy_checksum(block));
                    out.put_slice(data);
                }
            }
            Self::Deflate { deflater: None, .. } if plain.len() <= STORED_BLOCK_MAX => {
                // The empty block is a sync flush, which some inflaters wait for.
                for block in [plain, &[]] {
                    out.put_u8(0);
                    out.put_u16_le(block.len() as u16);
                    out.put_u16_le(!(block.len() as u16));
                    out.put_slice(block);
                }
            }
            Self::Deflate { level, deflater, .. } => {
                let level = flate2::Compression::new(*level);
                deflate(deflater.get_or_insert_with(|| Box::new(Compress::new(level, false))), plain, out)?;
            }
        }
        Ok(())
    }

    /// Decompresses one step. Returns `false` if that needs more input.
    pub(crate) fn decode(&mut self, input: &mut BytesMut, out: &mut BytesMut) -> Result<bool, ProtocolError> {
        let progress = match self {
            Self::Snappy { .. } => decode_snappy(input, out),
            Self::Deflate { inflater, .. } => inflate(inflater, input, out),
        };
        progress.ok_or_else(|| Code::INVALID.with("the compressed stream is corrupt"))
    }
}

fn snappy_checksum(block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c(block).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

fn decode_snappy(input: &mut BytesMut, out: &mut BytesMut) -> Option<bool> {
    let Some((header, rest)) = input.split_first_chunk() else { return Some(false) };
    let size = (u32::from_le_bytes(*header) >> 8) as usize;
    let kind = header[0];
    if size > CHECKSUM_BYTES + snap::raw::max_compress_len(SNAPPY_BLOCK_MAX) {
        return None;
    }
    let Some(chunk) = rest.get(..size) else { return Some(false) };
    if kind < SKIPPABLE_CHUNKS {
        let (checksum, data) = chunk.split_first_chunk()?;
        let start = out.len();
        match kind {
            COMPRESSED_CHUNK => {
                out.put_bytes(
                    0,
                    snap::raw::decompress_len(data).ok().filter(|size| *size <= SNAPPY_BLOCK_MAX)?,
                );
                snap::raw::Decoder::new().decompress(data, &mut out[start..]).ok()?;
            }
            PLAIN_CHUNK if data.len() <= SNAPPY_BLOCK_MAX => out.put_slice(data),
            _ => return None,
        }
        if snappy_checksum(&out[start..]) != *checksum {
            return None;
        }
    }
    input.advance(header.len() + size);
    Some(true)
}

/// flate2's writer is not used, because its flush can leave the end of a large write in the deflater.
fn deflate(deflater: &mut Compress, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    // More than the worst case of nine bits for a byte, so that one call does all the work.
    out.reserve(plain.len() + plain.len() / 4 + 1024);
    let end = deflater.total_in() + plain.len() as u64;
    deflater.compress_vec(plain, out, FlushCompress::Sync)?;
    if deflater.total_in() < end || out.len() == out.capacity() {
        return Err(io::Error::other("the compressed output exceeds its bound"));
    }
    Ok(())
}

fn inflate(inflater: &mut Decompress, input: &mut BytesMut, out: &mut BytesMut) -> Option<bool> {
    let read_before = inflater.total_in();
    let mut step = Vec::with_capacity(INFLATE_STEP);
    let status = inflater.decompress_vec(input, &mut step, FlushDecompress::None).ok()?;
    let read = (inflater.total_in() - read_before) as usize;
    input.advance(read);
    out.put_slice(&step);
    // Bytes behind the final block would never be consumed.
    (status != Status::StreamEnd || input.is_empty()).then_some(read + step.len() > 0)
}
