//! Policies.

use super::extract::{Hosts, body, name};
use super::replies::{self, Answer, Stored, named};
use super::route;
use crate::request::Request;
use crate::response::{NoContent, RestResult};
use crate::route::{DELETE, GET, PUT, Route};
use crate::state::Rest;
use geminga_broker_amqp::{self as amqp, Management};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "policies", "List the policies", list),
        route(GET, "policies/{vhost}", "List the policies of a virtual host", list),
        route(GET, "policies/{vhost}/{name}", "Get a policy", get),
        route(PUT, "policies/{vhost}/{name}", "Set a policy", set),
        route(DELETE, "policies/{vhost}/{name}", "Delete a policy", delete),
    ]
}

async fn list(rest: &Rest, req: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut all = Vec::new();
    for host in hosts {
        all.extend(amqp::Policies(host).list().await?);
    }
    replies::list(rest, req, all).await
}

async fn get(_: &Rest, req: &Request, host: &Management) -> Answer {
    named(amqp::Policies(host).list().await?, &name(req, "name")?)
}

async fn set(_: &Rest, req: &Request, host: &Management) -> RestResult<Stored> {
    Ok(Stored::of(amqp::Policies(host).set_policy(&name(req, "name")?, &body(req)?).await?))
}

async fn delete(_: &Rest, req: &Request, host: &Management) -> RestResult {
    Ok(amqp::Policies(host).delete_policy(&name(req, "name")?).await.map(|()| NoContent)?)
}
