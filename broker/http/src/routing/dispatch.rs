//! Serves one request: finds its route, authorizes it, runs the handler and encodes the response.

use super::{gzip, table};
use crate::header_case;
use crate::request::{Request, path_segments};
use crate::response::{HttpResponse, RestError, RestResult, empty_response};
use crate::state::Rest;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use geminga_broker_core::TopicError;
use geminga_broker_core::auth::{Permission, Resource};
use geminga_common::clock::Clock;
use geminga_common::log_limit::LogLimiter;
use std::sync::Arc;

/// Checks a permission, and returns access to the broker if it is granted.
pub(crate) type Authorize = Box<dyn Fn(Permission, &Resource) -> Result<Rest, TopicError> + Send + Sync>;

struct Dispatcher {
    authorize: Authorize,
    clock: Arc<dyn Clock>,
    failure_log: LogLimiter,
}

/// Builds an axum router that looks up every request in this crate's route table.
pub(crate) fn router(authorize: Authorize, clock: Arc<dyn Clock>) -> Router {
    let dispatcher = Dispatcher { authorize, clock, failure_log: LogLimiter::default() };
    Router::new().fallback(handle).with_state(Arc::new(dispatcher))
}

async fn handle(State(dispatcher): State<Arc<Dispatcher>>, request: axum::extract::Request) -> HttpResponse {
    let uri = request.uri().clone();
    // HEAD is served as GET. The server then sends the headers, including the length, without the body.
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let preference = gzip::Preference::of(request.headers());
    let response = match dispatch(&dispatcher, &method, request).await {
        Ok(response) => response,
        Err(error) => error_response(&dispatcher, &method, &uri, error),
    };
    header_case::apply(gzip::encode(response, preference).await).await
}

async fn dispatch(
    dispatcher: &Dispatcher,
    method: &Method,
    request: axum::extract::Request,
) -> RestResult<HttpResponse> {
    let mut req = Request::read(request).await?;
    if method == Method::OPTIONS
        && let Some(response) = options(&req.segments)
    {
        return Ok(response);
    }
    let route = table::find(method, &req.segments).ok_or_else(RestError::unknown_path)?;
    req.pattern = Some(&route.pattern);
    let rest = (dispatcher.authorize)(route.permission, &resource(route.permission, &req)?)
        .map_err(|refusal| RestError::new(StatusCode::FORBIDDEN, refusal.to_string()))?;
    (route.handler)(&rest, &req).await
}

/// Parses the resource to authorize, such as a namespace or topic, from the path. Fails with 412 if a name is
/// invalid, and reads no metadata.
fn resource(permission: Permission, req: &Request) -> Result<Resource, RestError> {
    Ok(match permission {
        Permission::Public | Permission::Authenticated | Permission::SuperUser => Resource::Cluster,
        Permission::TenantAdmin if req.has_param("namespace") => {
            Resource::Tenant(req.namespace()?.tenant().clone())
        }
        Permission::TenantAdmin => Resource::Tenant(req.tenant()?),
        Permission::Namespace(_) | Permission::NamespacePolicy(_) => Resource::Namespace(req.namespace()?),
        Permission::Topic(_) | Permission::TopicPolicy(_) => Resource::Topic(req.topic()?),
    })
}

/// Answers `OPTIONS` from the route table, without running a handler. `None` if no method is served on the
/// path.
fn options(path: &[String]) -> Option<HttpResponse> {
    let methods = if path == ["*"] { table::METHODS.to_vec() } else { table::served_methods(path) };
    if methods.is_empty() {
        return None;
    }
    let mut response = empty_response(StatusCode::NO_CONTENT);
    set_header(&mut response, header::ALLOW, &allow(&methods, None));
    Some(response)
}

/// The value of the `Allow` header for a path with the `served` methods. It omits `refused`, a method that
/// the path's handler has just rejected with 405 for this particular resource.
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

fn error_response(dispatcher: &Dispatcher, method: &Method, uri: &Uri, error: RestError) -> HttpResponse {
    if error.is_failure()
        && let Some(others) = dispatcher.failure_log.admit(dispatcher.clock.mono())
    {
        tracing::warn!(status = error.status.as_u16(), reason = %error.reason, others, "rest request failed");
    }
    let location = error.redirect_to.as_ref().map(|url| format!("{url}{uri}"));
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
