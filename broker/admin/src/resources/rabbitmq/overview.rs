//! Totals, brokers and health checks.

use super::clients::{Clients, node};
use super::extract::{Hosts, check_admin, is_admin, name};
use super::replies::{self, Answer};
use super::{counts, queues, route};
use crate::request::Request;
use crate::response::{Either, Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_broker_amqp::{self as amqp, Management};
use geminga_broker_auth::{Permission, Resource, user_of_role};
use serde_json::{Value, json};

/// The release of RabbitMQ whose API this is. Tools choose their requests by it.
pub(super) const RABBITMQ_VERSION: &str = "4.2.0";
const CHECKS: &str =
    "alarms|local-alarms|virtual-hosts|is-in-service|ready-to-serve-clients|node-is-quorum-critical";

/// The feature flags that clients ask for. All are on.
const FEATURE_FLAGS: [&str; 2] = ["quorum_queue", "stream_queue"];

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(GET, "overview", "Get the totals of the client's virtual hosts", overview),
        route(GET, "whoami", "Get the client's name", whoami),
        route(GET, "cluster-name", "Get the cluster's name", cluster_name),
        route(GET, "nodes", "List the brokers, or for a tenant's administrator this one", nodes),
        route(GET, "aliveness-test/{vhost}", "Check that a virtual host answers", aliveness),
        route(
            GET,
            &format!("health/checks/{{check:{CHECKS}}}"),
            "Check that this broker serves clients",
            health,
        ),
        route(
            GET,
            "health/checks/{check:port-listener|protocol-listener}/{name}",
            "Check an AMQP port",
            listener,
        ),
        route(GET, "nodes/{name}", "Get a broker", nodes),
        route(GET, "feature-flags", "List the feature flags", feature_flags),
    ]
}

/// The sums of the counts and rates of queues, and the number of those that have not answered, if any.
pub(super) fn totals<'a>(queues: impl Iterator<Item = &'a Value> + Clone) -> Value {
    let count = |pointer: &str| queues.clone().filter_map(|it| it.pointer(pointer)?.as_u64()).sum::<u64>();
    let mut totals = json!({ "message_stats": {} });
    for name in ["messages", "messages_ready", "messages_unacknowledged"] {
        totals[name] = count(&format!("/{name}")).into();
    }
    for name in ["publish", "deliver_get", "ack"] {
        let details = format!("{name}_details");
        let rate: f64 = queues.clone().filter_map(|it| it["message_stats"][&details]["rate"].as_f64()).sum();
        totals["message_stats"][name] = count(&format!("/message_stats/{name}")).into();
        totals["message_stats"][details] = json!({ "rate": rate + 0.0 });
    }
    let uncounted = queues.filter(|it| it["state"] == "down").count();
    if uncounted > 0 {
        totals["uncounted_queues"] = uncounted.into();
    }
    totals
}

fn listeners(rest: &Rest) -> Vec<Value> {
    let describe = |url: &String| {
        let (scheme, (host, port)) =
            url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once(':')?)))?;
        let protocol = if scheme == "amqp" { "amqp" } else { "amqp/ssl" };
        Some(
            json!({ "node": node(rest), "protocol": protocol, "ip_address": host, "port": port.parse::<u16>().ok()?, "tls": scheme != "amqp" }),
        )
    };
    rest.forwarder.core.addresses().amqp.iter().filter_map(describe).collect()
}

async fn overview(rest: &Rest, _: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut queues = queues::all(hosts).await?;
    let clients = Clients::of_cluster(rest).await?;
    let mut exchanges = 0;
    counts::add(rest, hosts, &mut queues).await;
    for host in hosts {
        exchanges += amqp::Exchanges(host).list().await?.len();
    }
    let mut totals = totals(queues.iter());
    let flows = totals.as_object_mut().and_then(|it| it.remove("message_stats"));
    let types = geminga_broker_amqp::exchange_types().map(|name| json!({ "name": name, "enabled": true }));
    Ok(Json(json!({
        "product_name": "Geminga", "product_version": env!("CARGO_PKG_VERSION"),
        "rabbitmq_version": RABBITMQ_VERSION, "management_version": RABBITMQ_VERSION,
        "cluster_name": rest.forwarder.core.config().cluster, "node": node(rest), "rates_mode": "basic",
        "disable_stats": false, "enable_queue_totals": false,
        "exchange_types": types, "listeners": listeners(rest), "contexts": [],
        "queue_totals": totals, "message_stats": flows,
        "object_totals": {
            "queues": queues.len(), "exchanges": exchanges, "connections": clients.connections.len(),
            "channels": clients.channels.len(), "consumers": clients.consumers.len(),
        },
    })))
}

async fn whoami(rest: &Rest, _: &Request, _: &()) -> Answer {
    let role = rest.session.principal().role();
    let tags = Vec::from_iter(is_admin(rest, &rest.amqp.tenant(&rest.session)).then_some("administrator"));
    Ok(Json(json!({ "name": user_of_role(&role).map_or(&*role, |(_, name)| name), "tags": tags })))
}

async fn cluster_name(rest: &Rest, _: &Request, _: &()) -> Answer {
    Ok(Json(json!({ "name": rest.forwarder.core.config().cluster })))
}

async fn nodes(rest: &Rest, req: &Request, _: &()) -> Answer {
    check_admin(rest, &rest.amqp.tenant(&rest.session)).await?;
    let mut members = rest.backend.0.cluster().live_members().await?;
    let sees_all = rest.session.allows(Permission::SuperUser, &Resource::Cluster);
    members.retain(|it| sees_all || it.id == node(rest));
    let all = members.iter().map(|it| json!({ "name": it.id, "type": "disc", "running": true })).collect();
    if req.has_param("name") {
        replies::named(all, &name(req, "name")?)
    } else {
        replies::list(rest, req, all).await
    }
}

async fn feature_flags(rest: &Rest, req: &Request, _: &()) -> Answer {
    let describe =
        |name| json!({ "name": name, "state": "enabled", "stability": "required", "provided_by": "rabbit" });
    replies::list(rest, req, FEATURE_FLAGS.map(describe).into()).await
}

type Verdict = RestResult<Either<Json<Value>, Json<Value, 503>>>;

fn verdict(failure: Option<String>) -> Either<Json<Value>, Json<Value, 503>> {
    match failure {
        None => Either::Left(Json(json!({ "status": "ok" }))),
        Some(reason) => Either::Right(Json(json!({ "status": "failed", "reason": reason }))),
    }
}

async fn aliveness(_: &Rest, _: &Request, host: &Management) -> Verdict {
    Ok(verdict(amqp::Policies(host).list().await.err().map(|it| it.reason)))
}

async fn health(rest: &Rest, _: &Request, _: &()) -> Verdict {
    let leaving = rest.balancing.is_leaving().then(|| "the broker is shutting down".to_owned());
    Ok(verdict(rest.balancing.check_connected().err().map(|it| it.to_string()).or(leaving)))
}

async fn listener(rest: &Rest, req: &Request, _: &()) -> Verdict {
    let wanted = name(req, "name")?.replace("amqps", "amqp/ssl").replace("amqp091", "amqp");
    let exists = listeners(rest)
        .iter()
        .any(|it| it["protocol"] == wanted || it["port"].as_u64() == Some(wanted.parse().unwrap_or(0)));
    Ok(verdict((!exists).then(|| "No active listener".to_owned())))
}
