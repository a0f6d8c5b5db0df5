//! The compression codecs of record batches. A batch does not declare its uncompressed size, so the caller limits it.

use super::BatchError;
use super::header::{BatchHeader, CODEC};
use bytes::Buf as _;
use std::borrow::Cow;
use std::io::{Read, Write as _};

const GZIP: u16 = 1;
const SNAPPY: u16 = 2;
const LZ4: u16 = 3;
pub(super) const ZSTD: u16 = 4;

/// Java's clients split Snappy data into blocks, after this magic number and two version numbers of 4 bytes.
const SNAPPY_STREAM_MAGIC: &[u8] = b"\x82SNAPPY\0";
const CORRUPT: BatchError = BatchError::Invalid("the compressed data is corrupt");

pub(crate) fn decompress<'a>(
    batch: &BatchHeader,
    body: &'a [u8],
    bytes_max: usize,
) -> Result<Cow<'a, [u8]>, BatchError> {
    let read = |decoder: &mut dyn Read| {
        let mut plain = Vec::with_capacity(bytes_max.min(4 * body.len()));
        let size = decoder.take(bytes_max as u64 + 1).read_to_end(&mut plain).map_err(|_| CORRUPT)?;
        if size > bytes_max { Err(BatchError::TooLarge(bytes_max)) } else { Ok(plain.into()) }
    };
    match batch.attributes & CODEC {
        0 => Ok(body.into()),
        GZIP => read(&mut flate2::bufread::MultiGzDecoder::new(body)),
        SNAPPY => snappy(body, bytes_max).map(Cow::Owned),
        LZ4 => read(&mut lz4_flex::frame::FrameDecoder::new(body)),
        ZSTD => read(&mut zstd::stream::read::Decoder::with_buffer(body).map_err(|_| CORRUPT)?),
        _ => Err(BatchError::UnknownCodec),
    }
}

/// Refuses data that [`decompress`] reads, but Java's clients do not.
pub(super) fn check_framing(batch: &BatchHeader, body: &[u8]) -> Result<(), BatchError> {
    if batch.attributes & CODEC == LZ4 && after_lz4_frame(body) != Some(&[]) {
        return Err(BatchError::Invalid("LZ4 data must be one complete frame with independent blocks"));
    }
    Ok(())
}

fn after_lz4_frame(body: &[u8]) -> Option<&[u8]> {
    const INDEPENDENT_BLOCKS: u8 = 1 << 5;
    const BLOCK_CHECKSUMS: u8 = 1 << 4;
    const CONTENT_SIZE: u8 = 1 << 3;
    const CONTENT_CHECKSUM: u8 = 1 << 2;
    const UNCOMPRESSED: u32 = 1 << 31;
    let mut rest = body.strip_prefix(b"\x04\x22\x4d\x18")?;
    let flags = rest.try_get_u8().ok().filter(|flags| flags & INDEPENDENT_BLOCKS != 0)?;
    let optional = |flag: u8, size: usize| if flags & flag == 0 { 0 } else { size };
    // The block size and the header's checksum take a byte each.
    rest = rest.get(2 + optional(CONTENT_SIZE, 8)..)?;
    while let size @ 1.. = rest.try_get_u32_le().ok()? & !UNCOMPRESSED {
        rest = rest.get(size as usize + optional(BLOCK_CHECKSUMS, 4)..)?;
    }
    rest.get(optional(CONTENT_CHECKSUM, 4)..)
}

fn snappy(body: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut plain = Vec::new();
    let mut add_block = |block: &[u8]| {
        // Snappy expands at most 22 times, so a larger declared size is not allocated.
        let size =
            snap::raw::decompress_len(block).ok().filter(|size| size / 32 <= block.len()).ok_or(CORRUPT)?;
        let start = plain.len();
        if size > bytes_max - start {
            return Err(BatchError::TooLarge(bytes_max));
        }
        plain.resize(start + size, 0);
        snap::raw::Decoder::new().decompress(block, &mut plain[start..]).map(drop).map_err(|_| CORRUPT)
    };
    match body.strip_prefix(SNAPPY_STREAM_MAGIC).and_then(|rest| rest.get(8..)) {
        None => add_block(body)?,
        Some(mut blocks) => {
            while !blocks.is_empty() {
                let length = blocks.try_get_u32().map_err(|_| CORRUPT)? as usize;
                add_block(blocks.split_off(..length).ok_or(CORRUPT)?)?;
            }
        }
    }
    Ok(plain)
}

pub(crate) fn compress(batch: &BatchHeader, plain: Vec<u8>) -> std::io::Result<Vec<u8>> {
    match batch.attributes & CODEC {
        GZIP => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            encoder.write_all(&plain).and_then(|()| encoder.finish())
        }
        SNAPPY => Ok(snap::raw::Encoder::new().compress_vec(&plain)?),
        LZ4 => {
            let frame = lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max64KB);
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(&plain)?;
            Ok(encoder.finish()?)
        }
        ZSTD => zstd::bulk::compress(&plain, 0),
        _ => Ok(plain),
    }
}
