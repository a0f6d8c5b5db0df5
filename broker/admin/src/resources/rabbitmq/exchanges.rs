//! Exchanges and bindings, and publishing.

use super::extract::{Hosts, body, name};
use super::replies::{self, Answer, Stored, named, not_found};
use super::route;
use crate::extract::Extract as _;
use crate::request::Request;
use crate::response::{Json, NoContent, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_amqp::{self as amqp, Management};
use geminga_common::names::percent_encode;
use serde_json::{Value, json};

pub(super) fn routes() -> Vec<Route> {
    let between = "bindings/{vhost}/e/{source}/{kind:q|e}/{destination}";
    let one = &format!("{between}/{{key}}");
    vec![
        route(GET, "exchanges", "List the exchanges", list),
        route(GET, "exchanges/{vhost}", "List the exchanges of a virtual host", list),
        route(GET, "exchanges/{vhost}/{name}", "Get an exchange", get),
        route(PUT, "exchanges/{vhost}/{name}", "Declare an exchange", declare),
        route(DELETE, "exchanges/{vhost}/{name}", "Delete an exchange", delete),
        route(POST, "exchanges/{vhost}/{name}/publish", "Publish a message", publish).unaudited(),
        route(
            GET,
            "exchanges/{vhost}/{source}/bindings/source",
            "List the bindings from an exchange",
            bindings,
        ),
        route(
            GET,
            "exchanges/{vhost}/{destination}/bindings/destination",
            "List the bindings to an exchange",
            bindings,
        ),
        route(GET, "queues/{vhost}/{destination}/bindings", "List the bindings to a queue", bindings),
        route(GET, "bindings", "List the bindings", bindings),
        route(GET, "bindings/{vhost}", "List the bindings of a virtual host", bindings),
        route(GET, between, "List the bindings between two ends", bindings),
        route(POST, between, "Add a binding", bind),
        route(GET, one, "Get a binding", bindings),
        route(DELETE, one, "Remove a binding", unbind),
    ]
}

/// The default exchange has a name in paths only.
fn exchange(req: &Request, parameter: &str) -> RestResult<String> {
    Ok(Some(name(req, parameter)?).filter(|it| it != "amq.default").unwrap_or_default())
}

async fn list(rest: &Rest, req: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut all = Vec::new();
    for host in hosts {
        all.extend(amqp::Exchanges(host).list().await?);
    }
    replies::list(rest, req, all).await
}

async fn get(_: &Rest, req: &Request, host: &Management) -> Answer {
    named(amqp::Exchanges(host).list().await?, &exchange(req, "name")?)
}

async fn declare(_: &Rest, req: &Request, host: &Management) -> RestResult<Stored> {
    Ok(Stored::of(amqp::Exchanges(host).declare_exchange(&exchange(req, "name")?, &body(req)?).await?))
}

async fn delete(_: &Rest, req: &Request, host: &Management) -> RestResult {
    let if_unused = req.query_text("if-unused") == Some("true");
    Ok(amqp::Exchanges(host).delete_exchange(&exchange(req, "name")?, if_unused).await.map(|()| NoContent)?)
}

async fn publish(rest: &Rest, req: &Request, _: &()) -> Answer {
    let mut host = Management::extract(rest, req).await?;
    Ok(Json(
        json!({ "routed": amqp::Messages(&mut host).publish(&exchange(req, "name")?, &body(req)?).await? }),
    ))
}

/// Adds the ends of a binding that the path names to an object.
fn with_ends(req: &Request, mut binding: Value) -> RestResult<Value> {
    if req.has_param("source") {
        binding["source"] = exchange(req, "source")?.into();
    }
    if req.has_param("destination") {
        let is_queue =
            if req.has_param("kind") { req.param("kind") == "q" } else { req.segments[1] == "queues" };
        binding["destination_type"] = if is_queue { "queue" } else { "exchange" }.into();
        binding["destination"] =
            if is_queue { name(req, "destination")? } else { exchange(req, "destination")? }.into();
    }
    Ok(binding)
}

async fn bindings(rest: &Rest, req: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut all = Vec::new();
    let ends = with_ends(req, json!({}))?;
    for host in hosts {
        all.extend(amqp::Exchanges(host).bindings().await?);
    }
    all.retain(|binding| ends.as_object().into_iter().flatten().all(|(name, value)| binding[name] == *value));
    if !req.has_param("key") {
        return replies::list(rest, req, all).await;
    }
    let key = name(req, "key")?;
    let is_decoded =
        |it: &&Value| it["properties_key"].as_str().is_some_and(|own| amqp::is_decoded_key(own, &key));
    let found = all.iter().find(|it| it["properties_key"] == key).or_else(|| all.iter().find(is_decoded));
    found.cloned().map(Json).ok_or_else(not_found)
}

async fn bind(_: &Rest, req: &Request, host: &Management) -> RestResult<Stored> {
    let key =
        percent_encode(&amqp::Exchanges(host).bind(&with_ends(req, body(req)?)?).await?).replace("%7E", "~");
    Ok(Stored::Created(Some(format!("{}/{key}", req.param("destination")))))
}

async fn unbind(_: &Rest, req: &Request, host: &Management) -> RestResult {
    Ok(amqp::Exchanges(host)
        .unbind(&with_ends(req, json!({}))?, &name(req, "key")?)
        .await
        .map(|()| NoContent)?)
}
