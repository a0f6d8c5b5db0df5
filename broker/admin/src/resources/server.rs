//! Paths outside the admin API: metrics and liveness.

use crate::metrics;
use crate::request::Request;
use crate::response::{HttpResponse, Reply, ResponseSpec, RestResult, Text, empty_response, with_type};
use crate::route::{GET, Route};
use crate::state::Rest;
use axum::http::header;
use axum::http::{HeaderValue, StatusCode};
use geminga_broker_auth::Permission;
use schemars::SchemaGenerator;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{Authenticated, Public};
    vec![
        Route::new(GET, "/metrics/", Authenticated, scrape)
            .doc("Get the Prometheus metrics that the caller may see"),
        Route::other_methods::<()>("/metrics", Authenticated),
        Route::new(GET, "/status.html", Public, liveness).doc("Check that the process is running"),
    ]
}

enum Metrics {
    Page(String),
    /// `/metrics` redirects to `/metrics/`, as in Pulsar.
    Redirect,
}

impl Reply for Metrics {
    fn into_response(self) -> RestResult<HttpResponse> {
        Ok(match self {
            Self::Page(text) => with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text),
            Self::Redirect => {
                let mut response = empty_response(StatusCode::MOVED_PERMANENTLY);
                response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/metrics/"));
                response
            }
        })
    }

    fn responses() -> Vec<ResponseSpec> {
        vec![
            ResponseSpec::ok(
                "The Prometheus text format.",
                "text/plain",
                SchemaGenerator::subschema_for::<String>,
            ),
            ResponseSpec::empty(StatusCode::MOVED_PERMANENTLY, "The path lacks its trailing slash."),
        ]
    }
}

async fn scrape(rest: &Rest, req: &Request, _: &()) -> RestResult<Metrics> {
    if !req.trailing_slash {
        return Ok(Metrics::Redirect);
    }
    Ok(Metrics::Page(metrics::scrape(rest).await))
}

/// Answers a liveness probe with `OK`. Unlike the broker health check, it contacts neither the metadata store
/// nor the bookies.
async fn liveness(_: &Rest, _: &Request, _: &()) -> RestResult<Text> {
    Ok(Text("OK".into()))
}
