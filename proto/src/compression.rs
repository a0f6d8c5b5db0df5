//! The compression codecs of Pulsar messages. Decompression never trusts the size that a message declares.

use crate::pulsar::CompressionType;
use std::io::{Read as _, Write as _};

/// The largest payload that is decompressed, in bytes.
pub const UNCOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// The window that RFC 8878 asks every zstd decoder to support: 8 MiB.
const ZSTD_WINDOW_LOG_MIN: u32 = 23;

/// Why a payload cannot be compressed or decompressed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CompressionError {
    /// The metadata names a codec that does not exist.
    #[error("unknown compression type {0}")]
    UnknownType(i32),
    /// The declared size exceeds [`UNCOMPRESSED_BYTES_MAX`].
    #[error("declared uncompressed size {0} exceeds the limit of {UNCOMPRESSED_BYTES_MAX} bytes")]
    TooLarge(usize),
    /// The payload does not have the declared size, or cannot have it.
    #[error("declared uncompressed size {declared} is invalid for a payload of {compressed} bytes")]
    WrongSize {
        /// The size in the metadata.
        declared: usize,
        /// The size of the compressed payload.
        compressed: usize,
    },
    /// The codec failed.
    #[error("{0}")]
    Codec(String),
}

fn codec_error(error: impl std::fmt::Display) -> CompressionError {
    CompressionError::Codec(error.to_string())
}

fn codec(number: i32) -> Result<CompressionType, CompressionError> {
    CompressionType::try_from(number).map_err(|_| CompressionError::UnknownType(number))
}

/// Decompresses a payload. `compression` and `size` are the codec's number and the uncompressed size in the
/// message's metadata. An uncompressed payload is copied.
///
/// # Errors
/// The payload is corrupt, does not have the declared size, or is too large.
pub fn decompress(compression: i32, size: usize, payload: &[u8]) -> Result<Vec<u8>, CompressionError> {
    let wrong_size = CompressionError::WrongSize { declared: size, compressed: payload.len() };
    let mut out = Vec::new();
    let bound = size as u64 + 1;
    match codec(compression)? {
        CompressionType::None => return Ok(payload.to_vec()),
        _ if size > UNCOMPRESSED_BYTES_MAX => return Err(CompressionError::TooLarge(size)),
        // The declared size is allocated up front, so check it first: LZ4 expands at most 255 times.
        CompressionType::Lz4 if size / 255 > payload.len() => return Err(wrong_size),
        CompressionType::Lz4 => out = lz4_flex::block::decompress(payload, size).map_err(codec_error)?,
        CompressionType::Snappy => {
            if snap::raw::decompress_len(payload).map_err(codec_error)? != size || size / 64 > payload.len() {
                return Err(wrong_size);
            }
            out = snap::raw::Decoder::new().decompress_vec(payload).map_err(codec_error)?;
        }
        CompressionType::Zlib => {
            // The Java and C++ clients flush the stream without finishing it.
            match flate2::read::ZlibDecoder::new(payload).take(bound).read_to_end(&mut out) {
                Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => {
                    return Err(codec_error(error));
                }
                _ => {}
            }
        }
        CompressionType::Zstd => {
            let mut reader = zstd::stream::read::Decoder::new(payload).map_err(codec_error)?;
            // The decoder allocates the window that the frame header declares before it decodes anything.
            // Limit the window to what the payload needs, but always allow the recommended minimum.
            let window = size.next_power_of_two().trailing_zeros().max(ZSTD_WINDOW_LOG_MIN);
            reader.window_log_max(window).map_err(codec_error)?;
            reader.take(bound).read_to_end(&mut out).map_err(codec_error)?;
        }
    }
    if out.len() == size { Ok(out) } else { Err(wrong_size) }
}

/// Compresses a payload with the codec that has the number `compression`.
///
/// # Errors
/// The codec is unknown or fails.
pub fn compress(compression: i32, plain: &[u8]) -> Result<Vec<u8>, CompressionError> {
    match codec(compression)? {
        CompressionType::None => Ok(plain.to_vec()),
        CompressionType::Lz4 => Ok(lz4_flex::block::compress(plain)),
        CompressionType::Snappy => snap::raw::Encoder::new().compress_vec(plain).map_err(codec_error),
        CompressionType::Zlib => {
            let mut writer = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
            writer.write_all(plain).and_then(|()| writer.finish()).map_err(codec_error)
        }
        CompressionType::Zstd => zstd::bulk::compress(plain, 0).map_err(codec_error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use CompressionType::{Lz4, Snappy, Zlib, Zstd};

    /// A highly compressed payload is accepted. A declared size that the payload cannot reach is rejected
    /// before memory is allocated for it.
    #[test]
    fn the_declared_size_is_validated_before_it_is_allocated() {
        let plain = vec![7; 8 << 20];
        for kind in [Lz4, Snappy, Zlib, Zstd].map(|kind| kind as i32) {
            let payload = compress(kind, &plain).unwrap();
            assert_eq!(decompress(kind, plain.len(), &payload).as_ref(), Ok(&plain), "{kind}");
            assert!(decompress(kind, 1000, &payload).is_err(), "{kind}");
            assert!(decompress(kind, UNCOMPRESSED_BYTES_MAX, &payload[..64]).is_err(), "{kind}");
            assert_eq!(decompress(kind, 1 << 30, &payload), Err(CompressionError::TooLarge(1 << 30)));
        }
        let is_wrong_size = |kind, payload: &[u8]| {
            let result = decompress(kind as i32, UNCOMPRESSED_BYTES_MAX, payload);
            matches!(result, Err(CompressionError::WrongSize { .. }))
        };
        assert!(is_wrong_size(Lz4, &[0x1f, 7, 1, 0]));
        // A Snappy header that declares 64 MiB, without data.
        assert!(is_wrong_size(Snappy, &[0x80, 0x80, 0x80, 0x20]));
        // A zstd frame with a window of 2 GiB.
        let frame = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0xa8, 0x01, 0x00, 0x00];
        let refused = decompress(Zstd as i32, 1000, &frame).unwrap_err().to_string();
        assert!(refused.contains("requires too much memory"), "{refused}");
    }

    #[test]
    fn a_zlib_stream_that_is_flushed_but_not_finished_is_accepted() {
        let mut writer = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
        writer.write_all(b"hello").and_then(|()| writer.flush()).unwrap();
        assert_eq!(decompress(Zlib as i32, 5, writer.get_ref()).unwrap(), b"hello");
    }
}
