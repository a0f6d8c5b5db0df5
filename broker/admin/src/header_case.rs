//! Sends response header names in a chosen letter case.
//!
//! Pulsar's Java admin client compares `X-Pulsar-PROPERTY` case-sensitively, but hyper writes names in lower
//! case. hyper preserves case only through a private extension that it attaches to parsed requests, for use
//! by proxies. This module therefore parses an in-memory request with the wanted names, and moves its
//! extensions to the response.

use axum::body::Body;
use axum::http::{Extensions, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::convert::Infallible;
use std::io::Cursor;

/// Maximum number of response headers that keep their letter case; the rest are sent in lower case. Bounds
/// the size of the dummy request that is parsed to make hyper record the case.
const NAMES_MAX: usize = 1000;

/// A response extension: the header names as they must appear on the wire, one per header line.
#[derive(Clone)]
pub(super) struct HeaderSpellings(pub(super) Vec<Cow<'static, str>>);

/// Makes hyper send the response's header names in the letter case of its [`HeaderSpellings`], if it has any.
pub(super) async fn apply(mut response: Response<Body>) -> Response<Body> {
    let Some(HeaderSpellings(names)) = response.extensions_mut().remove() else { return response };
    let mut head = "GET / HTTP/1.0\r\n".to_owned();
    head.extend(names.iter().take(NAMES_MAX).flat_map(|name| [&**name, ":\r\n"]));
    head.push_str("\r\n");
    let parsed = Mutex::new(Extensions::new());
    let capture = service_fn(|request: Request<Incoming>| {
        *parsed.lock() = request.into_parts().0.extensions;
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::empty())))
    });
    let io = TokioIo::new(tokio::io::join(Cursor::new(head), tokio::io::sink()));
    let mut builder = Builder::new();
    builder.preserve_header_case(true).max_headers(NAMES_MAX).half_close(true).header_read_timeout(None);
    if let Err(error) = builder.serve_connection(io, capture).await {
        tracing::warn!(%error, "cannot set the case of response header names; sending them in lower case");
    }
    response.extensions_mut().extend(parsed.into_inner());
    response
}
