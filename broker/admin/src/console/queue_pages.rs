//! The pages of an AMQP queue and of an exchange, and their forms.

use super::inventory_pages::{EXCHANGES, QUEUES};
use super::render::Outcome;
use super::visit::{Visit, section};
use crate::paths;
use crate::response::{RestError, RestResult};
use axum::http::Method;
use geminga_api::inventory::{
    AmqpExchange, AmqpQueue, NewBinding, NewExchange, NewQueue, QueueRedriveRequest,
};
use geminga_api::parse_argument;
use geminga_common::names::percent_encode;
use serde_json::{Value, json};

/// The field `arguments`, which has one `name=value` on each line.
fn arguments(visit: &Visit<'_>) -> RestResult<serde_json::Map<String, Value>> {
    let lines =
        visit.field("arguments").unwrap_or_default().lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(parse_argument).collect::<Result<_, _>>().map_err(RestError::invalid)
}

/// `result` is that of the purge or redrive that the request has run.
pub(super) async fn queue(visit: &Visit<'_>, result: Option<Value>) -> RestResult<Outcome> {
    let queue = QUEUES.find::<AmqpQueue>(visit, |it| it.name.as_str()).await?;
    let name = visit.required("name")?;
    let explain = section(visit.get(&QUEUES.item(visit, "/explain", name)?).await);
    let exchanges: Vec<AmqpExchange> = visit.read(&visit.in_namespace("/amqpExchanges?limit=1000")?).await?;
    let mut sources = Vec::new();
    let mut bindings = Vec::new();
    for exchange in &exchanges {
        sources.push(&exchange.name);
        let own = exchange.bindings.iter().filter(|it| it.destination == name && !it.to_exchange);
        bindings.extend(own.map(|it| (&exchange.name, it)));
    }
    // Peeking hides messages from consumers for a moment, so it happens only on request.
    let messages = match visit.field("peek") {
        Some(_) => Some(section(visit.get(&QUEUES.item(visit, "/messages", name)?).await)),
        None => None,
    };
    // RabbitMQ's API has the queue's policy and its consumers.
    let target =
        format!("/api/queues/{}/{}", percent_encode(visit.namespace()?.as_str()), percent_encode(name));
    let details = section(visit.get(&target).await);
    Ok(Outcome::Page(
        "queue",
        json!({
            "namespace": visit.namespace()?, "queue": queue, "explain": explain, "exchanges": sources,
            "bindings": bindings, "messages": messages, "result": result, "details": details,
        }),
    ))
}

pub(super) async fn exchange(visit: &Visit<'_>) -> RestResult<Outcome> {
    let exchange = EXCHANGES.find::<AmqpExchange>(visit, |it| it.name.as_str()).await?;
    Ok(Outcome::Page("exchange", json!({ "namespace": visit.namespace()?, "exchange": exchange })))
}

pub(super) async fn declare_queue(visit: &Visit<'_>) -> RestResult<Outcome> {
    let durable = visit.field("transient").is_none();
    let auto_delete = visit.field("autoDelete").is_some();
    let body = json!(NewQueue { durable, auto_delete, arguments: arguments(visit)? });
    visit.call(Method::PUT, &QUEUES.item(visit, "", visit.required("name")?)?, Some(body)).await?;
    Ok(visit.done("queue", &["name"], "declared"))
}

pub(super) async fn declare_exchange(visit: &Visit<'_>) -> RestResult<Outcome> {
    let body = json!(NewExchange {
        kind: visit.required("type")?.to_owned(),
        durable: true,
        auto_delete: false,
        arguments: arguments(visit)?
    });
    visit.call(Method::PUT, &EXCHANGES.item(visit, "", visit.required("name")?)?, Some(body)).await?;
    Ok(visit.done("exchange", &["name"], "declared"))
}

/// The page from which a form about a binding was sent.
fn origin(visit: &Visit<'_>) -> &'static str {
    if visit.field("page") == Some("queue") { "queue" } else { "exchange" }
}

pub(super) async fn bind(visit: &Visit<'_>) -> RestResult<Outcome> {
    let body = json!(NewBinding {
        source: visit.required("source")?.to_owned(),
        destination: visit.required("destination")?.to_owned(),
        to_exchange: visit.field("toExchange").is_some(),
        routing_key: visit.field("key").unwrap_or_default().to_owned(),
        arguments: arguments(visit)?
    });
    visit.call(Method::POST, &visit.in_namespace("/amqpBindings")?, Some(body)).await?;
    Ok(visit.done(origin(visit), &["name"], "bound"))
}

pub(super) async fn unbind(visit: &Visit<'_>) -> RestResult<Outcome> {
    let query =
        paths::query(["source", "destination", "toExchange", "id"].map(|name| (name, visit.field(name))));
    visit.call(Method::DELETE, &visit.in_namespace(&format!("/amqpBindings{query}"))?, None).await?;
    Ok(visit.done(origin(visit), &["name"], "unbound"))
}

pub(super) async fn purge_or_redrive(visit: &Visit<'_>) -> RestResult<Outcome> {
    let (operation, body) = match visit.field("run") {
        Some("purge") => ("/purge", None),
        run => {
            let limit = visit.number::<u64>("limit")?;
            (
                "/redrive",
                Some(json!(QueueRedriveRequest {
                    to: visit.field("to").map(str::to_owned),
                    limit,
                    dry_run: run.is_none()
                })),
            )
        }
    };
    let result =
        visit.call(Method::POST, &QUEUES.item(visit, operation, visit.required("name")?)?, body).await?;
    if visit.field("run").is_none() {
        return queue(visit, Some(result)).await;
    }
    Ok(visit.show_result("queue", &["namespace", "name", "run"], result))
}
