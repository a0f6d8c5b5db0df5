//! Serves one request: authenticates it, finds its route, authorizes it, runs the handler and encodes the
//! response. The body is read only after authorization.

use super::{gzip, table};
use crate::backend::Backend;
use crate::browse::RunningRedrives;
use crate::forward::{Call, Forwarder, envelope};
use crate::function_table::FunctionTable;
use crate::history::History;
use crate::request::{Request, path_segments};
use crate::response::{HttpResponse, RestError, RestResult, Retry, empty_response};
use crate::route::{ResponseFuture, Route};
use crate::state::Rest;
use crate::{credentials, header_case, origin};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, State};
use axum::http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use geminga_broker_amqp::AmqpServer;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_catalog::{CacheReads, NamespaceError};
use geminga_broker_cluster::ownership::Member;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_node::Node;
use geminga_broker_rpc::{Caller, Incoming};
use geminga_common::connections::PortLimiters;
use geminga_common::error::Code;
use geminga_common::http::ConnectionInfo;
use geminga_common::log_limit::LogLimiter;
use std::sync::{Arc, OnceLock};

/// How often a request that was answered "not found" from outdated records is repeated.
const CATCH_UPS_MAX: usize = 4;

pub(crate) struct Dispatcher {
    pub(crate) core: Arc<Core>,
    pub(crate) node: Arc<Node>,
    metadata_url: Arc<str>,
    pub(crate) limiters: PortLimiters,
    pub(crate) history: History,
    pub(crate) form_leases: crate::form_leases::FormLeases,
    redrives: RunningRedrives,
    amqp: AmqpServer,
    function_table: Arc<FunctionTable>,
    worker_client: Arc<OnceLock<reqwest::Client>>,
    failure_log: LogLimiter,
}

impl Dispatcher {
    pub(crate) fn new(
        node: Arc<Node>,
        metadata_url: &str,
        limiters: PortLimiters,
        amqp: AmqpServer,
    ) -> Arc<Self> {
        Arc::new(Self {
            core: node.core().clone(),
            function_table: Arc::new(FunctionTable::register(node.core())),
            worker_client: Arc::default(),
            node,
            metadata_url: metadata_url.into(),
            limiters,
            history: Default::default(),
            form_leases: Default::default(),
            redrives: Default::default(),
            amqp,
            failure_log: Default::default(),
        })
    }

    fn authorize(&self, session: Session, route: &'static Route, req: &mut Request) -> RestResult<Rest> {
        req.pattern = Some(&route.pattern);
        let admin = session
            .admin(route.permission, &resource(route.permission, req)?)
            .map_err(|refusal| RestError::new(StatusCode::FORBIDDEN, refusal.to_string()))?;
        Ok(Rest {
            session,
            namespaces: admin.namespaces().clone(),
            balancing: self.node.balancing().clone(),
            schemas: admin.schemas().clone(),
            backend: Backend(admin, self.node.clone()),
            redrives: self.redrives.clone(),
            history: self.history.clone(),
            forwarder: Forwarder { core: self.core.clone() },
            clock: self.core.clock().clone(),
            metadata_url: self.metadata_url.clone(),
            metrics_level: self.core.config().metrics_level,
            limiters: self.limiters.clone(),
            amqp: self.amqp.clone(),
            function_table: self.function_table.clone(),
            worker_client: self.worker_client.clone(),
            changed_values: Arc::default(),
        })
    }
}

/// Builds an axum router that looks up every request in this crate's route table.
pub(crate) fn router(dispatcher: Arc<Dispatcher>) -> Router {
    Router::new().fallback(handle).with_state(dispatcher)
}

pub(super) async fn handle(
    State(dispatcher): State<Arc<Dispatcher>>,
    Extension(connection): Extension<Arc<ConnectionInfo>>,
    request: axum::extract::Request,
) -> HttpResponse {
    let uri = request.uri().clone();
    // HEAD is served as GET. The server then sends the headers, including the length, without the body.
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let preference = gzip::Preference::of(request.headers());
    let response = match dispatch(&dispatcher, &connection, &method, request).await {
        Ok(response) => response,
        Err(error) => error_response(&dispatcher, &method, &uri, error),
    };
    header_case::apply(gzip::encode(response, preference).await).await
}

async fn dispatch(
    dispatcher: &Dispatcher,
    connection: &ConnectionInfo,
    method: &Method,
    request: axum::extract::Request,
) -> RestResult<HttpResponse> {
    let (parts, body) = request.into_parts();
    let mut req = Request::parse(parts)?;
    if method != Method::GET && origin::is_forged(&req.headers) {
        let reason = format!("{}: a request from a page of another site needs a token", Code::AUTHORIZATION);
        return Err(RestError::new(StatusCode::FORBIDDEN, reason));
    }
    let route = table::find(method, &req.segments);
    let session = if route.is_some_and(|route| route.permission == Permission::Public) {
        req.limit_unauthenticated_body();
        Session::unauthenticated(dispatcher.core.clone(), connection.address.clone())
    } else {
        let login = credentials::of_request(&req, connection).authenticate(&dispatcher.core).await;
        login?.session
    };
    if method == Method::OPTIONS
        && let Some(response) = options(&req.segments)
    {
        return Ok(response);
    }
    let Some(route) = route else { return req.read_body(body).await.and(Err(RestError::unknown_path())) };
    let rest = dispatcher.authorize(session, route, &mut req)?;
    if route.streams_body {
        *req.stream.get_mut() = Some(body);
    } else {
        req.read_body(body).await?;
    }
    // RabbitMQ's tools follow no redirects.
    let forwards =
        rest.forwarder.replaces_redirects() || route.is_forwarded || req.uri.path().starts_with("/api/");
    let work = run_on_owner(route, &rest, method, &req, forwards);
    match audited(route, &rest, method, &req, Box::pin(work)).await {
        Err(error) if connection.is_tls => Err(keep_redirect_on_tls(&rest, error).await),
        result => result,
    }
}

/// Serves a request of the console, with the authorization and audit of any other. It runs on `broker`, or else
/// here or on the topic's owner.
pub(crate) async fn call(
    dispatcher: &Dispatcher,
    session: &Session,
    connection: &Arc<ConnectionInfo>,
    broker: Option<&Member>,
    call: &Call,
) -> RestResult<Response<Bytes>> {
    let failed = |error: &dyn std::fmt::Display| RestError::bad_request(error.to_string());
    let head =
        axum::http::Request::builder().uri(&call.target).header(header::CONTENT_TYPE, &call.content_type);
    let head = head.extension(connection.clone()).body(()).map_err(|error| failed(&error))?;
    let mut req = Request::parse(head.into_parts().0)?;
    let method = &call.method;
    let route = table::find(method, &req.segments).ok_or_else(RestError::unknown_path)?;
    let rest = dispatcher.authorize(session.clone(), route, &mut req)?;
    if let Some(broker) = broker {
        return rest.forwarder.send(broker, session, call).await;
    }
    req.read_body(call.body.clone().into()).await?;
    let work = run_on_owner(route, &rest, method, &req, true);
    let (parts, body) = audited(route, &rest, method, &req, Box::pin(work)).await?.into_parts();
    Ok(Response::from_parts(
        parts,
        axum::body::to_bytes(body, usize::MAX).await.map_err(|error| failed(&error))?,
    ))
}

/// Runs the handler, and again while the topic is moving. If another broker owns the topic, `forwards` decides
/// between forwarding the request and redirecting the client.
async fn run_on_owner(
    route: &Route,
    rest: &Rest,
    method: &Method,
    req: &Request,
    forwards: bool,
) -> RestResult<HttpResponse> {
    let attempt = || async {
        match handle_with_current_records(route, rest, req).await {
            Err(RestError { redirect_to: Some(owner), .. }) if forwards => {
                let answer = rest.forwarder.send(&owner, &rest.session, &Call::of(method, req)).await;
                answer.map(|answer| answer.map(Body::from))
            }
            Err(error)
                if error.retry != Retry::Never
                    && let Err(isolated) = rest.balancing.check_connected() =>
            {
                Err(RestError::unavailable(Retry::Never, isolated.cause()))
            }
            result => result,
        }
    };
    let is_retried = |error: &RestError| match error.retry {
        Retry::Never => false,
        Retry::IfIdempotent => route.is_idempotent,
        Retry::Always => true,
    };
    rest.forwarder.retry(is_retried, attempt).await
}

/// Runs the handler. The watches may not have brought another broker's change yet, so before a "not found" is final, the
/// cached records that it rests on are read from the store.
fn handle_with_current_records<'a>(route: &'a Route, rest: &'a Rest, req: &'a Request) -> ResponseFuture<'a> {
    Box::pin(async move {
        // A tenant, its namespace and its topic can each be missing in turn.
        for _ in 0..CATCH_UPS_MAX {
            let (result, reads) = CacheReads::of(route.handler.handle(rest, req)).await;
            let is_not_found = matches!(&result, Err(error) if error.status == StatusCode::NOT_FOUND);
            if !is_not_found
                || route.streams_body
                || !reads.catch_up(&*rest.namespaces.metadata()).await.map_err(NamespaceError::from)?
            {
                return result;
            }
        }
        route.handler.handle(rest, req).await
    })
}

/// Serves a request that another broker has forwarded. Returns `None` if it is malformed.
pub(crate) async fn handle_forwarded(
    dispatcher: Arc<Dispatcher>,
    head: envelope::RequestHead,
    call: Incoming,
) -> Option<Bytes> {
    let dispatcher = &*dispatcher;
    let caller = call.caller?;
    let request = head.into_request(call.body)?;
    let method = request.method().clone();
    let uri = request.uri().clone();
    let (retry, response) = match dispatch_forwarded(dispatcher, caller, &method, request).await {
        Ok(response) => (Retry::Never, response),
        Err(error) if error.retry != Retry::Never => (error.retry, error.into_response()),
        Err(error) => (Retry::Never, error_response(dispatcher, &method, &uri, error)),
    };
    envelope::encode_response(response, retry).await
}

/// Runs a forwarded request once, as its original principal. It is not forwarded again, so it cannot loop.
async fn dispatch_forwarded(
    dispatcher: &Dispatcher,
    caller: Caller,
    method: &Method,
    request: axum::extract::Request,
) -> RestResult<HttpResponse> {
    let (parts, body) = request.into_parts();
    let mut req = Request::parse(parts)?;
    let route = table::find(method, &req.segments).ok_or_else(RestError::unknown_path)?;
    let rest = dispatcher.authorize(Session::of_caller(&dispatcher.core, caller).await?, route, &mut req)?;
    req.read_body(body).await?;
    // The sender has passed this check, so one of the two brokers has not yet seen a new namespace or partition
    // count.
    if req.has_param("topic")
        && let Err(error) = rest.namespaces.check_load(&req.topic()?)
    {
        return Err(RestError::unavailable(Retry::Always, format!("{}: {error}", Code::CONFLICT)));
    }
    audited(route, &rest, method, &req, handle_with_current_records(route, &rest, &req)).await
}

/// Runs the work of an authorized request, and records a change in the audit log.
async fn audited(
    route: &Route,
    rest: &Rest,
    method: &Method,
    req: &Request,
    work: ResponseFuture<'_>,
) -> RestResult<HttpResponse> {
    let is_change = method != Method::GET && route.is_served() && route.is_audited;
    let mut change =
        is_change.then(|| rest.session.audit(format!("{method} /{}", req.segments.join("/")))).flatten();
    let result = super::spans::traced(route, method, req, work).await;
    if let Some(change) = &mut change {
        change.status =
            Some(result.as_ref().map_or_else(|error| error.status, HttpResponse::status).as_u16());
        change.values = rest.changed_values.lock().take().filter(|_| result.is_ok());
    }
    result
}

/// Points a redirect at the other broker's HTTPS port. Clients resend their credentials after a redirect, so it
/// must never lead from TLS to a plain port.
async fn keep_redirect_on_tls(rest: &Rest, mut error: RestError) -> RestError {
    let Some(owner) = &mut error.redirect_to else { return error };
    match rest.backend.addresses(owner).await.map(|addresses| addresses.http_url_tls) {
        Ok(Some(url)) => owner.http_url = url,
        Ok(None) => {
            let reason = format!("the topic's broker {} has no HTTPS port, or has just stopped", owner.id);
            return RestError::new(StatusCode::SERVICE_UNAVAILABLE, reason);
        }
        Err(failure) => return failure.into(),
    }
    error
}

/// Parses the resource to authorize, such as a namespace or topic, from the path. Fails with 412 if a name is
/// invalid, and reads no metadata.
fn resource(permission: Permission, req: &Request) -> Result<Resource, RestError> {
    let has_subscription = req.has_param("subscription");
    Ok(match permission {
        Permission::Public | Permission::Authenticated | Permission::SuperUser | Permission::Metrics => {
            Resource::Cluster
        }
        Permission::TenantAdmin | Permission::Deploy if req.has_param("namespace") => {
            Resource::Tenant(req.namespace()?.tenant().clone())
        }
        Permission::TenantAdmin | Permission::Deploy => Resource::Tenant(req.tenant()?),
        Permission::Namespace(_) if has_subscription => {
            Resource::NamespaceSubscription(req.namespace()?, req.subscription()?)
        }
        Permission::Topic(_) if has_subscription => Resource::Subscription(req.topic()?, req.subscription()?),
        Permission::Namespace(_)
        | Permission::NamespacePolicy(_)
        | Permission::Acl(_)
        | Permission::ExplicitAcl(_)
        | Permission::Undenied(_) => Resource::Namespace(req.namespace()?),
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

fn error_response(dispatcher: &Dispatcher, method: &Method, uri: &Uri, mut error: RestError) -> HttpResponse {
    if uri.path().starts_with("/registry/") {
        error.registry_code.get_or_insert(error.status.as_u16().into());
    }
    if error.is_failure()
        && let Some(others) = dispatcher.failure_log.admit(dispatcher.core.clock().mono())
    {
        tracing::warn!(status = error.status.as_u16(), reason = %error.reason, others, "rest request failed");
    }
    let location = error.redirect_to.as_ref().map(|owner| format!("{}{uri}", owner.http_url));
    let mut response = if uri.path().starts_with("/api/") {
        crate::resources::rabbitmq::error_response(error)
    } else if uri.path().starts_with("/iceberg/") {
        crate::resources::iceberg_catalog::error_response(uri.path(), error)
    } else {
        error.into_response()
    };
    if let Some(location) = location {
        set_header(&mut response, header::LOCATION, &location);
    }
    if response.status() == StatusCode::UNAUTHORIZED {
        set_header(
            &mut response,
            header::WWW_AUTHENTICATE,
            r#"Bearer realm="geminga", Basic realm="geminga""#,
        );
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
