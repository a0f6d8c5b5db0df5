//! A stored entry as REST shows it: the payload uncompressed as body, its metadata as `X-Pulsar-*` headers.

use super::api::StoredEntry;
use super::header_case::HeaderSpellings;
use super::message_headers::describe;
use super::response::{Answer, Payload, RestError};
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use geminga_proto::payload::parse_payload;
use geminga_proto::pulsar::{CompressionType, MessageMetadata};
use prost::Message as _;
use std::io::Read as _;

/// Most bytes a payload may unfold to: the metadata's word is not trusted.
const UNCOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Window of 8 MiB, which the format recommends every decoder to support.
const ZSTD_WINDOW_LOG_MIN: u32 = 23;

/// The response for an entry.
pub(super) fn show(entry: &StoredEntry) -> Answer<Payload> {
    let damaged = |what: &str| {
        RestError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("message {} is not readable: {what}", entry.position),
        )
    };
    let parts = parse_payload(entry.bytes.clone()).map_err(|error| damaged(&error.to_string()))?;
    let metadata = MessageMetadata::decode(parts.metadata()).map_err(|error| damaged(&error.to_string()))?;
    let encrypted = !metadata.encryption_keys.is_empty();
    let body = if encrypted {
        parts.payload().to_vec()
    } else {
        unfold(&metadata, parts.payload()).map_err(|e| damaged(&e))?
    };
    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let mut spellings = Vec::new();
    for (name, value) in describe(entry, &parts, &metadata) {
        let header_name = HeaderName::try_from(name).map_err(|error| damaged(&error.to_string()))?;
        let value = HeaderValue::try_from(value).map_err(|error| damaged(&error.to_string()))?;
        headers.append(header_name, value);
        spellings.push(name);
    }
    response.extensions_mut().insert(HeaderSpellings(spellings));
    Ok(Payload(response))
}

fn unfold(metadata: &MessageMetadata, payload: &[u8]) -> Result<Vec<u8>, String> {
    let size = metadata.uncompressed_size.unwrap_or(0) as usize;
    let kind = CompressionType::try_from(metadata.compression.unwrap_or(0))
        .map_err(|_| "unknown compression".to_owned())?;
    // A chunk of a large message is compressed as a whole: one chunk alone cannot be unfolded.
    if kind == CompressionType::None || metadata.num_chunks_from_msg.is_some_and(|n| n > 1) {
        return Ok(payload.to_vec());
    }
    if size > UNCOMPRESSED_BYTES_MAX {
        return Err(format!("claims to unfold to {size} bytes"));
    }
    let mut out = Vec::new();
    let bound = size as u64 + 1;
    match kind {
        CompressionType::None => {}
        CompressionType::Lz4 => {
            // The whole claim is allocated at once; a byte gives 255 at best.
            if size / 255 > payload.len() {
                return Err(format!("claims to unfold {} bytes to {size}", payload.len()));
            }
            out = lz4_flex::block::decompress(payload, size).map_err(|e| e.to_string())?
        }
        CompressionType::Snappy => {
            let claimed = snap::raw::decompress_len(payload).map_err(|e| e.to_string())?;
            if claimed != size || claimed / 64 > payload.len() {
                return Err(format!("claims to unfold {} bytes to {claimed}", payload.len()));
            }
            out = snap::raw::Decoder::new().decompress_vec(payload).map_err(|e| e.to_string())?;
        }
        CompressionType::Zlib => {
            let reader = flate2::read::ZlibDecoder::new(payload);
            reader.take(bound).read_to_end(&mut out).map_err(|e| e.to_string())?;
        }
        CompressionType::Zstd => {
            let mut reader = zstd::stream::read::Decoder::new(payload).map_err(|e| e.to_string())?;
            // The window is allocated by the frame's word, before any byte: no more than the payload can need, but what every
            // decoder must take.
            let window = size.next_power_of_two().trailing_zeros().max(ZSTD_WINDOW_LOG_MIN);
            reader.window_log_max(window).map_err(|e| e.to_string())?;
            reader.take(bound).read_to_end(&mut out).map_err(|e| e.to_string())?;
        }
    }
    if out.len() == size { Ok(out) } else { Err(format!("unfolds to {} bytes instead of {size}", out.len())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(kind: CompressionType, size: usize, payload: &[u8]) -> Result<Vec<u8>, String> {
        let metadata = MessageMetadata {
            compression: Some(kind as i32),
            uncompressed_size: Some(size as u32),
            ..MessageMetadata::default()
        };
        unfold(&metadata, payload)
    }

    /// A payload that the most is made of is shown, and a claim that no payload of that length could meet is refused before it is
    /// allocated.
    #[test]
    fn a_claim_is_not_allocated_before_it_is_believed() {
        let plain = vec![7; 8 << 20];
        let packed = [
            (CompressionType::Lz4, lz4_flex::block::compress(&plain)),
            (CompressionType::Snappy, snap::raw::Encoder::new().compress_vec(&plain).unwrap()),
            (CompressionType::Zstd, zstd::bulk::compress(&plain, 19).unwrap()),
        ];
        for (kind, payload) in packed {
            assert_eq!(claims(kind, plain.len(), &payload).as_ref(), Ok(&plain), "{kind:?}");
            let lie = claims(kind, UNCOMPRESSED_BYTES_MAX, &payload[..payload.len().min(64)]);
            assert!(lie.is_err(), "{kind:?}");
        }
        let word = |kind, payload: &[u8]| claims(kind, UNCOMPRESSED_BYTES_MAX, payload).unwrap_err();
        assert!(word(CompressionType::Lz4, &[0x1f, 7, 1, 0]).starts_with("claims"));
        // Snappy's own claim of 64 MiB, and nothing behind it.
        assert!(word(CompressionType::Snappy, &[0x80, 0x80, 0x80, 0x20]).starts_with("claims"));
        // A zstd frame with a window of 2 GiB.
        let frame = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0xa8, 0x01, 0x00, 0x00];
        let refused = claims(CompressionType::Zstd, 1000, &frame).unwrap_err();
        assert!(refused.contains("requires too much memory"), "{refused}");
    }
}
