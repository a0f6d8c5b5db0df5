//! Queues, and their messages.

use super::clients::Clients;
use super::extract::{Hosts, body, name};
use super::replies::{Answer, Listing, Stored, named};
use super::{counts, route};
use crate::extract::Extract as _;
use crate::request::Request;
use crate::response::{Json, NoContent, RestResult};
use crate::route::{DELETE, GET, POST, PUT, Route};
use crate::state::Rest;
use geminga_broker_amqp::DeleteIf;
use geminga_broker_amqp::{self as amqp, Management};
use serde_json::Value;

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "queues", "List the queues", list),
        route(GET, "queues/detailed", "List the queues", list),
        route(GET, "queues/{vhost}", "List the queues of a virtual host", list),
        route(GET, "queues/{vhost}/{name}", "Get a queue, with its counts and consumers", get),
        route(PUT, "queues/{vhost}/{name}", "Declare a queue", declare),
        route(DELETE, "queues/{vhost}/{name}", "Delete a queue", delete),
        route(DELETE, "queues/{vhost}/{name}/contents", "Purge a queue", purge),
        route(POST, "queues/{vhost}/{name}/get", "Take messages from a queue", messages),
    ]
}

pub(super) async fn all(hosts: &[Management]) -> RestResult<Vec<Value>> {
    let mut all = Vec::new();
    for host in hosts {
        all.extend(amqp::Queues(host).list(None).await?);
    }
    Ok(all)
}

/// Counting can load a queue, so only those of the page are counted if the order allows that.
async fn list(rest: &Rest, req: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut listing = Listing::filtered(rest, req, all(hosts).await?).await?;
    let needs_all = req.query_text("sort").is_some_and(|it| it != "name");
    if !needs_all {
        listing.select()?;
    }
    if req.query_text("disable_stats") != Some("true")
        || req.query_text("enable_queue_totals") == Some("true")
    {
        counts::add(rest, hosts, &mut listing.items).await;
    }
    if needs_all {
        listing.select()?;
    }
    Ok(listing.finish())
}

async fn get(rest: &Rest, req: &Request, host: &Management) -> Answer {
    let name = name(req, "name")?;
    let mut found = amqp::Queues(host).list(Some(&name)).await?;
    counts::add(rest, std::slice::from_ref(host), &mut found).await;
    let Json(mut queue) = named(found, &name)?;
    let mut consumers =
        if queue["consumers"] == 0 { Vec::new() } else { Clients::of_cluster(rest).await?.consumers };
    consumers.retain(|it| it["queue"]["name"] == name && it["queue"]["vhost"] == host.name());
    queue["consumer_details"] = consumers.into();
    Ok(Json(queue))
}

async fn declare(_: &Rest, req: &Request, host: &Management) -> RestResult<Stored> {
    Ok(Stored::of(amqp::Queues(host).declare_queue(&name(req, "name")?, &body(req)?).await?))
}

async fn delete(_: &Rest, req: &Request, host: &Management) -> RestResult {
    let [unused, empty] = ["if-unused", "if-empty"].map(|it| req.query_text(it) == Some("true"));
    Ok(amqp::Queues(host)
        .delete_queue(&name(req, "name")?, DeleteIf { unused, empty })
        .await
        .map(|()| NoContent)?)
}

async fn purge(_: &Rest, req: &Request, host: &Management) -> RestResult {
    Ok(amqp::Queues(host).purge(&name(req, "name")?).await.map(|_| NoContent)?)
}

async fn messages(rest: &Rest, req: &Request, _: &()) -> Answer {
    let host = &mut Management::extract(rest, req).await?;
    Ok(Json(amqp::Messages(host).get(&name(req, "name")?, &body(req)?).await?.into()))
}
