//! Serves a namespace's registry at the root of a port, for tools that drop the path of its URL.

use super::dispatch::{Dispatcher, handle};
use crate::response::{HttpResponse, RestError, RestResult};
use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, Uri, header};
use geminga_broker_auth::Credentials;
use geminga_common::http::ConnectionInfo;
use geminga_common::names::NamespaceName;
use std::sync::Arc;

pub(crate) fn router(dispatcher: Arc<Dispatcher>, default: NamespaceName) -> Router {
    Router::new().fallback(serve).with_state((dispatcher, default))
}

/// The namespace in the user name of a Basic login, as Kafka's clients give it.
fn named(headers: &HeaderMap) -> RestResult<Option<NamespaceName>> {
    let credentials =
        headers.get(header::AUTHORIZATION).map(|it| Credentials::from_authorization(it.as_bytes()));
    let Some(Credentials::Password(text)) = credentials else { return Ok(None) };
    let text = String::from_utf8_lossy(&text);
    let split = NamespaceName::split_login(text.split(':').next().unwrap_or_default());
    // The error would quote a part of the login.
    let invalid = |_| RestError::bad_request("a user name with a slash must start with tenant/namespace");
    split.map(|(namespace, _)| namespace).map_err(invalid)
}

/// The same resource on the HTTP port.
fn full_uri(request: &Request, default: NamespaceName) -> RestResult<Uri> {
    let namespace = named(request.headers())?.unwrap_or(default);
    let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
    format!("/registry/{namespace}{path}").parse().map_err(|_| RestError::unknown_path())
}

async fn serve(
    State((dispatcher, default)): State<(Arc<Dispatcher>, NamespaceName)>,
    connection: Extension<Arc<ConnectionInfo>>,
    mut request: Request,
) -> HttpResponse {
    match full_uri(&request, default) {
        Ok(uri) => *request.uri_mut() = uri,
        Err(error) => {
            return RestError { registry_code: Some(error.status.as_u16().into()), ..error }.into_response();
        }
    }
    handle(State(dispatcher), connection, request).await
}
