//! Brokers: membership, health and shutdown.

use crate::api::ApiError;
use crate::maps::JsonMap;
use crate::query::{Query, QueryKind};
use crate::request::{Request, number};
use crate::response::{Json, NoContent, RestError, RestResult, Text};
use crate::route::{GET, POST, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission;
use geminga_broker_cluster::placement::Rules;
use geminga_broker_rules::SERVER_VERSION;
use geminga_common::error::Code;
use geminga_common::names::{Bundle, percent_decode};
use schemars::JsonSchema;
use serde::Serialize;

const UNLOAD_RATE: Query =
    Query::new("maxConcurrentUnloadPerSec", QueryKind::Integer, "Values above 0 are refused with 501.");

pub(crate) fn routes() -> Vec<Route> {
    use Permission::{Authenticated, Public, SuperUser};
    let at = |suffix: &str| format!("/admin/v2/brokers{suffix}");
    vec![
        Route::new(GET, at("/health"), SuperUser, health).doc("Write a message and read it back"),
        Route::new(GET, at("/ready"), Public, ready)
            .doc("Check that the broker has started and is not shutting down"),
        Route::new(GET, at("/version"), Authenticated, version).doc("Get the broker's version"),
        Route::new(GET, at("/leaderBroker"), SuperUser, leader).doc("Get the leader broker"),
        Route::new(GET, at("/internal-configuration"), SuperUser, internal)
            .doc("Get the location of the metadata"),
        Route::new(GET, at("/backlog-quota-check"), SuperUser, check_policies)
            .doc("Apply backlog quotas and other policies to this broker's unloaded topics now"),
        Route::new(POST, at("/shutdown"), SuperUser, shut_down)
            .query(&[UNLOAD_RATE])
            .doc("Hand the bundles over and stop this broker, as SIGTERM does"),
        Route::new(GET, at(""), SuperUser, list).doc("List live brokers"),
        // As in Pulsar, any cluster name returns all brokers.
        Route::new(GET, at("/{cluster}"), SuperUser, list).doc("List live brokers"),
        Route::new(GET, at("/{cluster}/{broker}/ownedNamespaces"), SuperUser, owned)
            .doc("List the bundles that a broker owns"),
        Route::other_methods::<()>(at(""), SuperUser),
        Route::other_methods::<()>(at("/{cluster}"), SuperUser),
    ]
}

/// A broker's id and HTTP address.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BrokerInfo {
    broker_id: String,
    service_url: String,
}

/// The location of the metadata. There is one store, so all addresses are equal.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct InternalConfiguration {
    configuration_metadata_store_url: String,
    configuration_store_servers: String,
    ledgers_root_path: String,
    metadata_store_url: String,
    zookeeper_servers: String,
}

/// The ownership of a bundle.
#[derive(Serialize, JsonSchema)]
struct OwnershipStatus {
    broker_assignment: &'static str,
    is_active: bool,
    is_controlled: bool,
}

async fn list(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<String>>> {
    Ok(Json(rest.backend.brokers().await?))
}

async fn health(rest: &Rest, _: &Request, _: &()) -> RestResult<Text> {
    rest.backend.health().await?;
    Ok(Text("ok".into()))
}

async fn ready(rest: &Rest, _: &Request, _: &()) -> RestResult<Text> {
    rest.balancing.check_connected().map_err(|error| ApiError::Unavailable(error.to_string()))?;
    if rest.balancing.is_leaving() {
        return Err(
            ApiError::Unavailable(format!("{}: the broker is shutting down", Code::SHUTTING_DOWN)).into()
        );
    }
    Ok(Text("ok".into()))
}

async fn version(_: &Rest, _: &Request, _: &()) -> RestResult<Text> {
    Ok(Text(SERVER_VERSION.to_string()))
}

async fn leader(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<BrokerInfo>> {
    let leader = rest.backend.leader().await?;
    Ok(Json(BrokerInfo { broker_id: leader.broker_id, service_url: leader.http_url }))
}

/// Loaded topics need no check, because they enforce their quotas continuously.
async fn check_policies(rest: &Rest, _: &Request, _: &()) -> RestResult {
    rest.backend.scan_unloaded_topics().await?;
    Ok(NoContent)
}

async fn shut_down(rest: &Rest, req: &Request, _: &()) -> RestResult {
    if req.query(UNLOAD_RATE).map_or(Ok(0), number::<i64>)? > 0 {
        return Err(RestError::not_implemented("limiting the rate at which bundles are handed over"));
    }
    tracing::info!("shutting down at an administrator's request");
    rest.backend.0.request_shutdown();
    Ok(NoContent)
}

async fn internal(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<InternalConfiguration>> {
    let url = || rest.metadata_url.to_string();
    Ok(Json(InternalConfiguration {
        configuration_metadata_store_url: url(),
        configuration_store_servers: url(),
        ledgers_root_path: rest.namespaces.cluster_keys().root().to_owned(),
        metadata_store_url: url(),
        zookeeper_servers: url(),
    }))
}

async fn owned(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<JsonMap<OwnershipStatus>>> {
    let name = percent_decode(req.param("broker")).ok_or_else(RestError::unknown_path)?;
    let bundles = rest.balancing.bundles_of(&rest.balancing.broker_named(&name).await?).await?;
    let rules = Rules::current(&rest.namespaces);
    let status = |bundle: &Bundle| {
        let broker_assignment = match rules.is_primary(&bundle.namespace, &name) {
            Some(true) => "primary",
            Some(false) => "secondary",
            None => "shared",
        };
        OwnershipStatus { broker_assignment, is_active: true, is_controlled: broker_assignment != "shared" }
    };
    Ok(Json(bundles.iter().map(|bundle| (bundle.to_string(), status(bundle))).collect()))
}
