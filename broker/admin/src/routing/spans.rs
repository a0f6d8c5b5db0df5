//! The tracing spans of API requests.

use crate::request::Request;
use crate::response::{HttpResponse, RestResult};
use crate::route::Route;
use axum::http::Method;
use futures::FutureExt as _;
use geminga_common::trace;
use tracing::Instrument as _;
use tracing::field::Empty;

/// Runs an authorized request inside a span, which continues the trace of its `traceparent` header. Scrapes and
/// probes get no span. The query string is left out, because it may hold a token.
pub(super) fn traced(
    route: &Route,
    method: &Method,
    req: &Request,
    work: impl Future<Output = RestResult<HttpResponse>>,
) -> impl Future<Output = RestResult<HttpResponse>> {
    let span = geminga_common::span!(
        if is_api_call(&req.segments);
        "http",
        otel.name = format!("{method} {}", route.pattern),
        otel.kind = "server",
        http.request.method = %method,
        http.route = %route.pattern,
        url.path = req.uri.path(),
        http.response.status_code = Empty
    );
    if !span.is_none()
        && let Some(Ok(traceparent)) = req.headers.get("traceparent").map(|value| value.to_str())
    {
        trace::set_remote_parent(&span, traceparent);
    }
    work.instrument(span.clone()).inspect(move |result| {
        let status = result.as_ref().map_or_else(|error| error.status, HttpResponse::status);
        span.record("http.response.status_code", i64::from(status.as_u16()));
        if status.is_server_error() {
            trace::fail(&span, status);
        }
    })
}

fn is_api_call(segments: &[String]) -> bool {
    match segments {
        [_, _, brokers, probe] if brokers == "brokers" && (probe == "health" || probe == "ready") => false,
        [first, ..] => ["admin", "lookup", "topics"].contains(&first.as_str()),
        [] => false,
    }
}
