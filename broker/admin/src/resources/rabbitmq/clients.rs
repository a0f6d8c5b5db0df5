//! The connections, channels and consumers of all brokers.

use super::extract::name;
use super::replies::{self, Answer, named, not_found};
use super::route;
use crate::api::ApiError;
use crate::every_broker::{self, LOCAL};
use crate::extract::Extract as _;
use crate::forward::{self, Call};
use crate::request::Request;
use crate::request::typed;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, Route};
use crate::state::Rest;
use axum::http::Method;
use geminga_broker_amqp::{self as amqp, Management};
use geminga_common::names::percent_encode;
use serde::Deserialize;
use serde_json::Value;

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "{list:connections|channels|consumers}", "List connections, channels or consumers", list)
            .query(&[LOCAL]),
        route(GET, "vhosts/{vhost}/{list:connections|channels}", "List those of a virtual host", list),
        route(GET, "{list:consumers}/{vhost}", "List the consumers of a virtual host", list),
        route(GET, "{list:connections|channels}/{name}", "Get a connection or a channel", list),
        route(GET, "{list:connections}/username/{user}", "List the connections of a user", list),
        route(
            GET,
            "connections/{connection}/{list:channels|sessions}",
            "List the channels or sessions of a connection",
            list,
        ),
        route(DELETE, "connections/{name}", "Close a connection", close),
        route(DELETE, "connections/username/{user}", "Close the connections of a user", close_of_user),
    ]
}

/// The name of this broker.
pub(super) fn node(rest: &Rest) -> &str {
    &rest.backend.0.cluster().member().id
}

#[derive(Default, Deserialize)]
pub(super) struct Clients {
    pub(super) connections: Vec<Value>,
    pub(super) channels: Vec<Value>,
    pub(super) consumers: Vec<Value>,
}

impl Clients {
    /// Fails if a broker does not answer, because a partial list would look complete.
    pub(super) async fn of_cluster(rest: &Rest) -> RestResult<Self> {
        let own = async { amqp::Connections(&rest.amqp).clients(&rest.session, node(rest)) };
        let mut all = Self::default();
        for (member, answer) in
            every_broker::ask(rest, "/api/connections?local=true", every_broker::TIMEOUT, own).await?
        {
            let part: Self = typed(
                answer.map_err(|reason| ApiError::Unavailable(format!("broker {}: {reason}", member.id)))?,
            )?;
            all.connections.extend(part.connections);
            all.channels.extend(part.channels);
            all.consumers.extend(part.consumers);
        }
        Ok(all)
    }
}

async fn list(rest: &Rest, req: &Request, _: &()) -> Answer {
    if req.flag(LOCAL) {
        return Ok(Json(amqp::Connections(&rest.amqp).clients(&rest.session, node(rest))));
    }
    let host = if req.has_param("vhost") { Some(Management::extract(rest, req).await?) } else { None };
    let Clients { connections, channels, consumers } = Clients::of_cluster(rest).await?;
    let connection = req.has_param("connection").then(|| name(req, "connection")).transpose()?;
    if connection.as_ref().is_some_and(|name| connections.iter().all(|it| it["name"] != *name)) {
        return Err(not_found());
    }
    let mut all = match req.param("list") {
        "connections" => connections,
        "channels" | "sessions" => channels,
        _ => consumers,
    };
    all.retain(|it| {
        host.as_ref().is_none_or(|host| it["vhost"] == host.name() || it["queue"]["vhost"] == host.name())
    });
    all.retain(|it| connection.as_ref().is_none_or(|name| it["connection_details"]["name"] == *name));
    if req.has_param("user") {
        let user = name(req, "user")?;
        all.retain(|it| it["user"] == user);
    }
    if req.has_param("name") { named(all, &name(req, "name")?) } else { replies::list(rest, req, all).await }
}

async fn close(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let name = name(req, "name")?;
    let (_, broker) = name.rsplit_once(" -> ").ok_or_else(not_found)?;
    if broker != node(rest) {
        let member = rest
            .backend
            .0
            .cluster()
            .live_members()
            .await?
            .into_iter()
            .find(|it| it.id == broker)
            .ok_or_else(not_found)?;
        return Err(RestError {
            redirect_to: Some(member.into()),
            ..RestError::new(axum::http::StatusCode::TEMPORARY_REDIRECT, "another broker has the connection")
        });
    }
    let is_closed = amqp::Connections(&rest.amqp).close(&rest.session, broker, &name, reason(req));
    is_closed.then_some(NoContent).ok_or_else(not_found)
}

fn reason(req: &Request) -> &str {
    req.headers.get("x-reason").and_then(|it| it.to_str().ok()).unwrap_or("Closed via management plugin")
}

async fn close_of_user(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let user = name(req, "user")?;
    let connections = Clients::of_cluster(rest).await?.connections;
    let members = rest.backend.0.cluster().live_members().await?;
    for connection in connections.iter().filter(|it| it["user"] == user) {
        let name = connection["name"].as_str().unwrap_or_default();
        if connection["node"] == node(rest) {
            let _may_have_ended =
                amqp::Connections(&rest.amqp).close(&rest.session, node(rest), name, reason(req));
        } else if let Some(member) = members.iter().find(|it| connection["node"] == it.id) {
            let call = Call::new(Method::DELETE, format!("/api/connections/{}", percent_encode(name)), None);
            let answer = rest.forwarder.send(member, &rest.session, &call).await?;
            if !matches!(answer.status().as_u16(), 204 | 404) {
                return Err(ApiError::Unavailable(format!(
                    "broker {}: {}",
                    member.id,
                    forward::reason(&answer)
                ))
                .into());
            }
        }
    }
    Ok(NoContent)
}
