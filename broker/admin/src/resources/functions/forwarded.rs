//! The routes that a broker authorizes and then passes to a worker unchanged.

use super::ALL;
use crate::forward::Call;
use crate::functions::workers;
use crate::request::Request;
use crate::response::{Json, Refused, RestError, RestResult, Streamed};
use crate::route::{ANY, GET, POST, PUT, Route};
use crate::state::Rest;
use axum::body::Body;
use axum::http::{Method, header};
use geminga_broker_auth::Permission::{self, Authenticated, Deploy, SuperUser, TenantAdmin};
use geminga_common::names::{percent_decode, percent_encode};

pub(super) fn routes() -> Vec<Route> {
    let get =
        |path: &str, permission: Permission, doc: &str| Route::new(GET, path, permission, read).doc(doc);
    let post = |path: &str, doc: &str| Route::new(POST, path, Deploy, post).not_idempotent().doc(doc);
    let put = |path: &str, doc: &str| Route::new(PUT, path, SuperUser, put).not_idempotent().doc(doc);
    let one = |suffix: &str| format!("{ALL}/{{name}}{suffix}");
    let function = |suffix: &str| format!("/admin/v3/functions/{{tenant}}/{{namespace}}/{{name}}{suffix}");
    vec![
        Route::new(POST, "/admin/v2/worker/secret", SuperUser, secret)
            .doc("For workers: get the secret with which brokers call them (Geminga extension)"),
        put(
            "/admin/v3/functions/leader/{tenant}/{namespace}/{name}",
            "For workers: pass a change to their leader",
        ),
        get(
            "/admin/v2/worker/cluster|assignments|connectors",
            SuperUser,
            "List workers, instances or connectors",
        ),
        get("/admin/v2/worker/cluster/leader", SuperUser, "Get the leader of the workers"),
        put("/admin/v2/worker/rebalance", "Spread the instances evenly over the workers"),
        get("/admin/v3/functions/builtins", SuperUser, "List the installed functions"),
        get("/admin/v3/sources|source/builtinsources", SuperUser, "List the installed sources"),
        get("/admin/v3/sinks|sink/builtinsinks", SuperUser, "List the installed sinks"),
        get(ALL, TenantAdmin, "List the names of functions, sources or sinks"),
        get(&one(""), Deploy, "Get the settings"),
        get(&one("/status"), TenantAdmin, "Get the status of all instances"),
        get(&one("/{instance}/status"), TenantAdmin, "Get the status of an instance"),
        post(&one("/start|stop"), "Start or stop all instances"),
        post(&one("/{instance}/start|stop|restart"), "Start, stop or restart an instance"),
        get(&function("/state/{key}"), Deploy, "Get a value of the state"),
        post(&function("/state/{key}"), "Set a value of the state"),
        get(&function("/stats"), TenantAdmin, "Get the counters of all instances"),
        get(&function("/{instance}/stats"), TenantAdmin, "Get the counters of an instance"),
        get(&function("/download"), Deploy, "Download the package"),
        post(&function("/trigger"), "Publish an input, and return the output"),
        Route::new(ANY, "/admin/v2/worker|worker-stats|functions/*", Authenticated, refuse),
        Route::new(ANY, "/admin/v3/functions|function|sinks|sink|sources|source/*", Authenticated, refuse),
    ]
}

/// The request as a worker gets it. The path is encoded again, so that the worker reads the names that were authorized.
pub(super) fn call_of(method: &Method, req: &Request) -> RestResult<Call> {
    let mut target = String::new();
    for segment in &req.segments {
        let text = percent_decode(segment).filter(|it| !it.contains(['/', '\\']) && it != "." && it != "..");
        let invalid = || RestError::invalid("a name in the path must not be . or .., or contain a slash");
        target += &format!("/{}", percent_encode(&text.ok_or_else(invalid)?));
    }
    target.extend(req.uri.query().into_iter().flat_map(|query| ["?", query]));
    Ok(Call { target, ..Call::of(method, req) })
}

/// The answer of a worker, of any status.
pub(super) async fn relay(rest: &Rest, call: &Call) -> RestResult<Streamed> {
    let answer = workers::send(rest, call).await?;
    let mut response = axum::http::Response::new(());
    *response.status_mut() = answer.status();
    for name in [header::CONTENT_TYPE, header::CONTENT_LENGTH] {
        response.headers_mut().extend(answer.headers().get(&name).map(|value| (name, value.clone())));
    }
    Ok(Streamed(response.map(|()| Body::from_stream(answer.bytes_stream()))))
}

async fn read(rest: &Rest, req: &Request, _: &()) -> RestResult<Streamed> {
    relay(rest, &call_of(&Method::GET, req)?).await
}

async fn post(rest: &Rest, req: &Request, _: &()) -> RestResult<Streamed> {
    relay(rest, &call_of(&Method::POST, req)?).await
}

async fn put(rest: &Rest, req: &Request, _: &()) -> RestResult<Streamed> {
    relay(rest, &call_of(&Method::PUT, req)?).await
}

async fn secret(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<String>> {
    workers::check_configured(rest)?;
    Ok(Json(workers::share_secret(rest).await?))
}

async fn refuse(rest: &Rest, _: &Request, _: &()) -> RestResult<Refused> {
    workers::check_configured(rest)?;
    Err(RestError::not_implemented("this route of the function workers"))
}
