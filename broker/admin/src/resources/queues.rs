//! Declares and binds AMQP queues and exchanges, and purges, peeks at and redrives queues. These are the operations
//! behind RabbitMQ's management API, with this API's paths and errors. `inventory` lists and deletes.

use super::inventory::{NAME, required};
use super::namespace_path;
use super::redrive::run_to_end;
use crate::api::ApiError;
use crate::extract::{Extract, KnownNamespace};
use crate::query::{Query, QueryKind};
use crate::request::{Request, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_api::inventory::{
    NewBinding, NewExchange, NewQueue, QueueRedrive, QueueRedriveRequest, QueuedMessage,
};
use geminga_broker_amqp::{Backlog, Exchanges, Management, ManagementError, Queues};
use geminga_broker_auth::Permission::TenantAdmin;
use geminga_common::error::Code;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

const PEEK_MAX: usize = 100;
/// The messages that stay are held until the end of a redrive.
const REDRIVE_MAX: u64 = 100_000;

const LIMIT: Query =
    Query::new("limit", QueryKind::Integer, "The most messages: 20 by default, at most 100.");
const SOURCE: Query = Query::new("source", QueryKind::Text, "The exchange. Required.");
const DESTINATION: Query = Query::new("destination", QueryKind::Text, "The queue or exchange. Required.");
const TO_EXCHANGE: Query = Query::flag("toExchange", "The destination is an exchange.");
const ID: Query = Query::new("id", QueryKind::Text, "The binding's id in the list of exchanges. Required.");

pub(crate) fn routes() -> Vec<Route> {
    let queues = |suffix| namespace_path("/amqpQueues") + suffix;
    let bindings = namespace_path("/amqpBindings");
    let named = [
        Route::new(PUT, queues(""), TenantAdmin, declare_queue)
            .optional_body::<NewQueue>()
            .doc("Declare an AMQP queue (Geminga extension)"),
        Route::new(PUT, namespace_path("/amqpExchanges"), TenantAdmin, declare_exchange)
            .body::<NewExchange>()
            .doc("Declare an AMQP exchange (Geminga extension)"),
        Route::new(GET, queues("/messages"), TenantAdmin, peek)
            .query(&[LIMIT])
            .doc("Peek at the first ready messages of an AMQP queue (Geminga extension)"),
        Route::new(POST, queues("/purge"), TenantAdmin, purge)
            .not_idempotent()
            .doc("Drop the ready messages of an AMQP queue (Geminga extension)"),
        Route::new(POST, queues("/redrive"), TenantAdmin, redrive)
            .optional_body::<QueueRedriveRequest>()
            .not_idempotent()
            .doc("Move the dead letters in an AMQP queue back to their queues (Geminga extension)"),
    ];
    let of_bindings = [
        Route::new(POST, &bindings, TenantAdmin, bind)
            .body::<NewBinding>()
            .doc("Add an AMQP binding (Geminga extension)"),
        Route::new(DELETE, &bindings, TenantAdmin, unbind)
            .query(&[SOURCE, DESTINATION, TO_EXCHANGE, ID])
            .doc("Remove an AMQP binding (Geminga extension)"),
    ];
    named.into_iter().map(|route| route.query(&[NAME])).chain(of_bindings).collect()
}

/// The result of a purge.
#[derive(Serialize, JsonSchema)]
struct Purged {
    /// The number of dropped messages.
    messages: u64,
}

pub(super) fn failure(ManagementError { status, reason }: ManagementError) -> RestError {
    match status {
        404 => RestError::not_found(format!("{}: {reason}", Code::NOT_FOUND)),
        401 => ApiError::Forbidden(reason).into(),
        503 => ApiError::Unavailable(format!("{}: {reason}", Code::SERVICE_NOT_READY)).into(),
        _ => RestError::invalid(reason),
    }
}

/// The virtual host of the namespace in the path.
pub(super) struct Host(pub(super) Management);

impl Extract for Host {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let namespace = KnownNamespace::extract(rest, req).await?.name;
        Box::pin(rest.amqp.manage(&rest.session, &namespace)).await.map(Self).map_err(failure)
    }
}

async fn declare_queue(_: &Rest, req: &Request, Host(host): &Host) -> RestResult {
    let NewQueue { durable, auto_delete, arguments } = typed(req.json()?.unwrap_or_else(|| json!({})))?;
    let body = json!({ "durable": durable, "auto_delete": auto_delete, "arguments": arguments });
    Queues(host).declare_queue(required(req, NAME)?, &body).await.map(|_| NoContent).map_err(failure)
}

async fn declare_exchange(_: &Rest, req: &Request, Host(host): &Host) -> RestResult {
    let NewExchange { kind, durable, auto_delete, arguments } = typed(req.json_required()?)?;
    let body =
        json!({ "type": kind, "durable": durable, "auto_delete": auto_delete, "arguments": arguments });
    Exchanges(host).declare_exchange(required(req, NAME)?, &body).await.map(|_| NoContent).map_err(failure)
}

fn ends(source: &str, destination: &str, to_exchange: bool) -> Value {
    let kind = if to_exchange { "exchange" } else { "queue" };
    json!({ "source": source, "destination": destination, "destination_type": kind })
}

async fn bind(_: &Rest, req: &Request, Host(host): &Host) -> RestResult {
    let NewBinding { source, destination, to_exchange, routing_key, arguments } =
        typed(req.json_required()?)?;
    let mut body = ends(&source, &destination, to_exchange);
    body["routing_key"] = routing_key.into();
    body["arguments"] = arguments.into();
    Exchanges(host).bind(&body).await.map(|_| NoContent).map_err(failure)
}

async fn unbind(_: &Rest, req: &Request, Host(host): &Host) -> RestResult {
    let ends = ends(required(req, SOURCE)?, required(req, DESTINATION)?, req.flag(TO_EXCHANGE));
    Exchanges(host).unbind(&ends, required(req, ID)?).await.map(|()| NoContent).map_err(failure)
}

async fn purge(_: &Rest, req: &Request, Host(host): &Host) -> RestResult<Json<Purged>> {
    Ok(Json(Purged { messages: Queues(host).purge(required(req, NAME)?).await.map_err(failure)? }))
}

async fn peek(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<Vec<QueuedMessage>>> {
    let Host(mut host) = Host::extract(rest, req).await?;
    let limit = req.number_up_to(LIMIT, PEEK_MAX)?.unwrap_or(20);
    Backlog(&mut host).peek(required(req, NAME)?, limit).await.map(Json).map_err(failure)
}

async fn redrive(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<QueueRedrive>> {
    let QueueRedriveRequest { to, limit, dry_run } = req.body_as()?.unwrap_or_default();
    let Host(mut host) = Host::extract(rest, req).await?;
    let limit = limit.unwrap_or(u64::MAX).min(REDRIVE_MAX);
    let queue = required(req, NAME)?.to_owned();
    let job = async move {
        Backlog(&mut host).redrive(&queue, to.as_deref(), limit, dry_run).await.map_err(failure)
    };
    run_to_end(rest, Box::pin(job)).await.map(Json)
}
