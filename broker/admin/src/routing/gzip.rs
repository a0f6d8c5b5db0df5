//! Compresses responses for clients that accept gzip.

use crate::response::{HttpResponse, RestError, Verbatim};
use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::{self, Write as _};

/// Smaller bodies are not worth compressing, because they fit in one packet anyway.
const BODY_BYTES_MIN: u64 = 1024;
/// Bytes compressed between yields, so that a large `/metrics` page does not stall other tasks.
const CHUNK_BYTES: usize = 64 << 10;

/// The encoding that a request's `Accept-Encoding` asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Preference {
    Identity,
    Gzip,
    /// The client accepts gzip and refuses an uncompressed body.
    GzipOnly,
}

impl Preference {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut gzip = None;
        let mut identity = None;
        let mut others = None;
        let lines = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
        for item in lines.flat_map(|line| line.split(',')) {
            let item = item.to_ascii_lowercase();
            let (coding, parameter) = item.split_once(';').unwrap_or((item.as_str(), "q=1"));
            let weight = parameter.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
            // An item with a malformed weight is ignored.
            let Some(weight) = weight.filter(|weight| (0.0..=1.0).contains(weight)) else { continue };
            match coding.trim() {
                "gzip" | "x-gzip" => gzip = Some(weight),
                "identity" => identity = Some(weight),
                "*" => others = Some(weight),
                _ => {}
            }
        }
        let gzip = gzip.or(others).unwrap_or(0.0);
        match identity.or(others) {
            _ if gzip <= 0.0 => Self::Identity,
            Some(identity) if identity > gzip => Self::Identity,
            Some(identity) if identity <= 0.0 => Self::GzipOnly,
            _ => Self::Gzip,
        }
    }
}

/// Compresses the body if the client prefers that. Empty and [`Verbatim`] responses are not changed.
pub(super) async fn encode(mut response: HttpResponse, preference: Preference) -> HttpResponse {
    let size = response.body().size_hint().lower();
    if size == 0 || response.extensions().get::<Verbatim>().is_some() {
        return response;
    }
    response.headers_mut().append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    if preference == Preference::Identity || (preference == Preference::Gzip && size < BODY_BYTES_MIN) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    match compress(body).await {
        Ok(compressed) => {
            parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            HttpResponse::from_parts(parts, Body::from(compressed))
        }
        Err(error) => {
            let reason = format!("cannot compress the response: {error}");
            RestError::new(StatusCode::INTERNAL_SERVER_ERROR, reason).into_response()
        }
    }
}

async fn compress(body: Body) -> io::Result<Vec<u8>> {
    let plain = axum::body::to_bytes(body, usize::MAX).await.map_err(io::Error::other)?;
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    for chunk in plain.chunks(CHUNK_BYTES) {
        encoder.write_all(chunk)?;
        tokio::task::yield_now().await;
    }
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use super::Preference::{Gzip, GzipOnly, Identity};
    use super::*;

    #[test]
    fn accept_encoding_weights_select_the_encoding() {
        let cases: &[(&[&str], Preference)] = &[
            (&[], Identity),
            (&[""], Identity),
            (&["br, deflate"], Identity),
            (&["gzip"], Gzip),
            (&["X-GZIP"], Gzip),
            (&["br", "deflate, gzip ; Q=0.1"], Gzip),
            (&["*"], Gzip),
            (&["gzip;q=0"], Identity),
            (&["*, gzip;q=0.000"], Identity),
            (&["gzip;q=0.5, identity"], Identity),
            (&["gzip;q=0.5, identity;q=0.5"], Gzip),
            (&["gzip, identity;q=0"], GzipOnly),
            (&["gzip, *;q=0"], GzipOnly),
            (&["*;q=0"], Identity),
            (&["gzip;q=2", "gzip;q=NaN", "gzip;q="], Identity),
        ];
        for (lines, expected) in cases {
            let mut headers = HeaderMap::new();
            for line in *lines {
                headers.append(header::ACCEPT_ENCODING, HeaderValue::from_static(line));
            }
            assert_eq!(Preference::of(&headers), *expected, "{lines:?}");
        }
    }
}
