//! Renders a stored entry as a response: the decompressed payload as the body, and the metadata as
//! `X-Pulsar-*` headers.

use super::api::StoredEntry;
use super::header_case::HeaderSpellings;
use super::message_headers::describe;
use super::response::{Payload, RestError, RestResult};
use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use geminga_proto::compression::{self, CompressionError};
use geminga_proto::payload::parse_payload;
use geminga_proto::pulsar::MessageMetadata;
use prost::Message as _;

/// Like [`show`], on a thread that no publisher waits for.
pub(super) async fn show_in_background(rest: &crate::state::Rest, entry: StoredEntry) -> RestResult<Payload> {
    let shown = rest.backend.0.background().blocking(move || show(&entry)).await;
    shown.map_err(|stopped| RestError::new(StatusCode::SERVICE_UNAVAILABLE, stopped.to_string()))?
}

/// Builds the HTTP response that shows a stored entry. An encrypted payload is returned unchanged.
pub(super) fn show(entry: &StoredEntry) -> RestResult<Payload> {
    let corrupt = |what: &str| {
        RestError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("message {} cannot be decoded: {what}", entry.position),
        )
    };
    let parts = parse_payload(entry.bytes.clone()).map_err(|error| corrupt(&error.to_string()))?;
    let metadata = MessageMetadata::decode(parts.metadata()).map_err(|error| corrupt(&error.to_string()))?;
    let encrypted = !metadata.encryption_keys.is_empty();
    let body = if encrypted {
        parts.payload().to_vec()
    } else {
        decompress(&metadata, parts.payload()).map_err(|error| corrupt(&error.to_string()))?
    };
    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let mut spellings = Vec::new();
    for (name, value) in describe(entry, &parts, &metadata) {
        let header_name = HeaderName::try_from(name).map_err(|error| corrupt(&error.to_string()))?;
        let value = HeaderValue::try_from(value).map_err(|error| corrupt(&error.to_string()))?;
        headers.append(header_name, value);
        spellings.push(name.into());
    }
    response.extensions_mut().insert(HeaderSpellings(spellings));
    Ok(Payload(response))
}

fn decompress(metadata: &MessageMetadata, payload: &[u8]) -> Result<Vec<u8>, CompressionError> {
    // A chunked message is compressed before it is split, so a single chunk cannot be decompressed.
    if metadata.num_chunks_from_msg.is_some_and(|n| n > 1) {
        return Ok(payload.to_vec());
    }
    let size = metadata.uncompressed_size.unwrap_or(0) as usize;
    compression::decompress(metadata.compression.unwrap_or(0), size, payload)
}
