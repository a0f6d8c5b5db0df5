//! Serves one request: finds its route, authorizes it, runs the handler and encodes the response.

use super::permission::Permission;
use super::{gzip, table};
use crate::rest::request::{Request, path_segments};
use crate::rest::response::{Answer, HttpResponse, RestError, empty_response};
use crate::rest::{Rest, header_case};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};

/// Passes every request to the route table.
pub(in crate::rest) fn router(rest: Rest) -> Router {
    Router::new().fallback(handle).with_state(rest)
}

async fn handle(State(rest): State<Rest>, request: axum::extract::Request) -> HttpResponse {
    let uri = request.uri().clone();
    // HEAD is served as GET. The server then sends the headers, including the length, without the body.
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let preference = gzip::Preference::of(request.headers());
    let response = match dispatch(&rest, &method, request).await {
        Ok(response) => response,
        Err(error) => error_response(&rest, &method, &uri, error),
    };
    header_case::apply(gzip::encode(response, preference).await).await
}

async fn dispatch(rest: &Rest, method: &Method, request: axum::extract::Request) -> Answer<HttpResponse> {
    let mut req = Request::read(request).await?;
    if method == Method::OPTIONS
        && let Some(response) = options(&req.segments)
    {
        return Ok(response);
    }
    let route = table::find(method, &req.segments).ok_or_else(RestError::unknown_path)?;
    req.route = Some(route);
    authorize(route.permission, &req)?;
    (route.handler)(rest, &req).await
}

/// The only authorization point of the REST API: no handler runs unless this returns `Ok`.
///
/// There is no authentication, so every request that names a valid resource is allowed.
fn authorize(permission: Permission, req: &Request) -> Result<(), RestError> {
    let resource = permission.resource(req)?;
    tracing::trace!(?permission, %resource, "REST request allowed");
    Ok(())
}

/// Answers `OPTIONS` from the table alone. `None` if no method is served on the path.
fn options(path: &[String]) -> Option<HttpResponse> {
    let methods = if path == ["*"] { table::METHODS.to_vec() } else { table::served_methods(path) };
    if methods.is_empty() {
        return None;
    }
    let mut response = empty_response(StatusCode::NO_CONTENT);
    set_header(&mut response, header::ALLOW, &allow(&methods, None));
    Some(response)
}

/// The value of `Allow`. A handler may refuse its own method for one resource, so `refused` is left out.
fn allow(served: &[Method], refused: Option<&Method>) -> String {
    let mut names = Vec::new();
    for method in served.iter().filter(|method| Some(*method) != refused) {
        names.push(method.as_str());
        if method == Method::GET {
            names.push("HEAD");
        }
    }
    if !served.is_empty() {
        names.push("OPTIONS");
    }
    names.join(", ")
}

fn error_response(rest: &Rest, method: &Method, uri: &Uri, error: RestError) -> HttpResponse {
    if error.is_failure()
        && let Some(others) = rest.failures.admit(rest.clock.mono())
    {
        tracing::warn!(status = error.status.as_u16(), reason = %error.reason, others, "rest request failed");
    }
    let location = error.elsewhere.as_ref().map(|url| format!("{url}{uri}"));
    let mut response = error.into_response();
    if let Some(location) = location {
        set_header(&mut response, header::LOCATION, &location);
    }
    if response.status() == StatusCode::METHOD_NOT_ALLOWED {
        let served = table::served_methods(&path_segments(uri.path()));
        set_header(&mut response, header::ALLOW, &allow(&served, Some(method)));
    }
    response
}

fn set_header(response: &mut HttpResponse, name: header::HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::try_from(value) {
        response.headers_mut().insert(name, value);
    }
}
