//! The client connections of all protocols and brokers. Pulsar has no such list.
//!
//! A tenant's administrators see a connection only if it has worked in that tenant and in no other.

use super::tenant_quotas::KnownTenant;
use crate::every_broker::{self, LOCAL, TIMEOUT};
use crate::extract::Extract as _;
use crate::paths;
use crate::query::{Query, QueryKind};
use crate::request::Request;
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{DELETE, GET, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use geminga_api::connections::{Connection, ConnectionList};
use geminga_broker_auth::{Permission, user_of_role};
use geminga_common::error::Code;
use geminga_common::names::TenantName;
use geminga_common::open_connection::{ClientDetails, OpenConnection};
use std::time::Duration;
use tokio::time::Instant;

/// Rates are measured during the request, so connections cost nothing while nobody looks at them.
const RATE_WINDOW: Duration = Duration::from_secs(1);
const LIMIT_MAX: usize = 10_000;
const PROTOCOLS: &[&str] = &["pulsar", "kafka", "mqtt", "amqp", "nsq", "rocketmq", "websocket"];

const PROTOCOL: Query = Query::new("protocol", QueryKind::OneOf(PROTOCOLS), "Only this protocol.");
const SEARCH: Query = Query::new(
    "search",
    QueryKind::Text,
    "Only connections whose client, software, role, address, namespace or broker contains this text.",
);
const LIMIT: Query =
    Query::new("limit", QueryKind::Integer, "The most connections: 100 by default, at most 10000.");

pub(crate) fn routes() -> Vec<Route> {
    let scopes = [
        ("/admin/v2/connections", Permission::SuperUser, "of the cluster"),
        ("/admin/v2/tenants/{tenant}/connections", Permission::TenantAdmin, "of a tenant"),
    ];
    let routes = scopes.map(|(path, permission, scope)| {
        [
            Route::new(GET, path, permission, list)
                .query(&[PROTOCOL, SEARCH, LIMIT, LOCAL])
                .doc(format!("List the client connections {scope}, busiest first (Geminga extension)")),
            Route::new(DELETE, format!("{path}/{{id}}"), permission, close)
                .doc(format!("Close a client connection {scope} (Geminga extension)")),
        ]
    });
    routes.into_iter().flatten().collect()
}

/// The tenant in the path; `None` on the routes of the whole cluster.
async fn tenant(rest: &Rest, req: &Request) -> RestResult<Option<TenantName>> {
    Ok(if req.has_param("tenant") { Some(KnownTenant::extract(rest, req).await?.0) } else { None })
}

fn belongs_to(client: &ClientDetails, tenant: &TenantName) -> bool {
    let of_user = user_of_role(&client.role).map(|(tenant, _)| tenant);
    let mut used = client.namespaces.iter().map(|it| it.tenant().as_str()).chain(of_user).peekable();
    used.peek().is_some() && used.all(|it| it == tenant.as_str())
}

/// The start of the ids of a broker's connections. It changes with a restart, so an id is never reused.
fn id_prefix(process: u64) -> String {
    format!("{:08x}", (process ^ process >> 32) as u32)
}

fn describe(rest: &Rest, open: &OpenConnection, client: ClientDetails) -> Connection {
    let [bytes_out, bytes_in] = open.meter.totals();
    let age = rest.clock.mono().saturating_sub(open.opened);
    Connection {
        id: format!("{}-{}", id_prefix(rest.forwarder.core.process()), open.number),
        broker: rest.backend.0.cluster().member().name().to_owned(),
        protocol: client.protocol.to_owned(),
        client: client.name,
        software: client.software,
        role: client.role,
        address: open.address.to_string(),
        namespaces: client.namespaces.iter().map(ToString::to_string).collect(),
        connected_at: rest.clock.wall_ms().saturating_sub(age.as_millis() as u64),
        bytes_in,
        bytes_out,
        throughput_in: 0.0,
        throughput_out: 0.0,
    }
}

async fn on_this_broker(
    rest: &Rest,
    req: &Request,
    tenant: Option<&TenantName>,
    limit: usize,
) -> ConnectionList {
    let mut list = ConnectionList::default();
    let mut meters = Vec::new();
    let started = Instant::now();
    let search = req.query(SEARCH).unwrap_or_default();
    for open in rest.limiters.pulsar.connections() {
        let is_listed = |it: &ClientDetails| {
            tenant.is_none_or(|tenant| belongs_to(it, tenant))
                && req.query(PROTOCOL).is_none_or(|protocol| protocol == it.protocol)
        };
        let Some(it) = open.client().filter(is_listed).map(|client| describe(rest, &open, client)) else {
            continue;
        };
        let texts = [&it.client, &it.software, &it.role, &it.address, &it.broker];
        if texts.into_iter().chain(&it.namespaces).any(|text| text.contains(search)) {
            *list.by_protocol.entry(it.protocol.clone()).or_default() += 1;
            list.connections.push(it);
            meters.push(open.meter.clone());
        }
        tokio::task::consume_budget().await;
    }
    list.total = meters.len() as u64;
    if list.total > 0 && limit > 0 {
        tokio::time::sleep(RATE_WINDOW).await;
        let seconds = started.elapsed().as_secs_f64();
        for (it, meter) in list.connections.iter_mut().zip(meters) {
            let [sent, received] = meter.totals();
            it.throughput_in = (received - std::mem::replace(&mut it.bytes_in, received)) as f64 / seconds;
            it.throughput_out = (sent - std::mem::replace(&mut it.bytes_out, sent)) as f64 / seconds;
        }
    }
    list.keep_busiest(limit);
    list
}

async fn list(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<ConnectionList>> {
    let tenant = tenant(rest, req).await?;
    let limit = req.number_up_to(LIMIT, LIMIT_MAX)?.unwrap_or(100);
    if req.query(PROTOCOL).is_some_and(|it| !PROTOCOLS.contains(&it)) {
        return Err(RestError::invalid(format_args!("protocol must be one of {}", PROTOCOLS.join(", "))));
    }
    let local = on_this_broker(rest, req, tenant.as_ref(), limit);
    if req.flag(LOCAL) {
        return Ok(Json(local.await));
    }
    let passed = [PROTOCOL, SEARCH, LIMIT].map(|it| (it.name, req.query(it)));
    let query = paths::query(passed.into_iter().chain([(LOCAL.name, Some("true"))]));
    let mut all = ConnectionList::default();
    for (member, answer) in
        every_broker::ask(rest, &format!("{}{query}", req.uri.path()), TIMEOUT, local).await?
    {
        match answer {
            Ok(part) => {
                all.total += part.total;
                all.connections.extend(part.connections);
                for (protocol, count) in part.by_protocol {
                    *all.by_protocol.entry(protocol).or_default() += count;
                }
            }
            Err(reason) => drop(all.unreachable_brokers.insert(member.name().to_owned(), reason)),
        }
    }
    all.keep_busiest(limit);
    Ok(Json(all))
}

async fn close(rest: &Rest, req: &Request, _: &()) -> RestResult {
    let tenant = tenant(rest, req).await?;
    let id = req.param("id");
    let core = &rest.forwarder.core;
    let missing = || RestError::not_found(format!("{}: connection {id} is not open", Code::NOT_FOUND));
    let (prefix, number) = id.split_once('-').ok_or_else(missing)?;
    if prefix != id_prefix(core.process()) {
        let peer =
            core.peers().all().into_iter().find(|it| id_prefix(it.process) == prefix).ok_or_else(missing)?;
        let elsewhere = RestError::new(StatusCode::TEMPORARY_REDIRECT, "another broker has the connection");
        return Err(RestError { redirect_to: Some(peer.member.clone().into()), ..elsewhere });
    }
    let open = number.parse().ok().and_then(|it| rest.limiters.pulsar.connection(it)).ok_or_else(missing)?;
    open.client().filter(|it| tenant.is_none_or(|tenant| belongs_to(it, &tenant))).ok_or_else(missing)?;
    open.close();
    Ok(NoContent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::names::NamespaceName;

    #[test]
    fn a_connection_belongs_to_a_tenant_only_if_it_uses_no_other() {
        let [own, other] = ["own", "other"].map(|it| TenantName::parse(it).unwrap());
        let [own_user, other_user] = [&own, &other].map(|it| geminga_broker_auth::user_role(it, "ann"));
        for (role, namespaces, belongs) in [
            ("app", &["own/a", "own/b"][..], true),
            ("app", &["own/a", "other/a"], false),
            ("app", &[], false),
            (&own_user, &[], true),
            (&other_user, &["own/a"], false),
        ] {
            let namespaces = namespaces.iter().map(|it| NamespaceName::parse(it).unwrap()).collect();
            let client = ClientDetails { role: role.to_owned(), namespaces, ..ClientDetails::default() };
            assert_eq!(belongs_to(&client, &own), belongs, "{client:?}");
        }
    }
}
