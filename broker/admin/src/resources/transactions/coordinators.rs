//! The routes about coordinators and their transactions. They span tenants, so they are for super users.

use super::bodies::{
    self, TransactionCoordinatorInfo, TransactionCoordinatorInternalStats, TransactionCoordinatorStats,
};
use crate::concurrent::try_buffered;
use crate::maps::JsonMap;
use crate::query::{Query, QueryKind};
use crate::request::{Request, number, typed};
use crate::response::{Json, NoContent, RestError, RestResult};
use crate::route::{GET, POST, Route};
use crate::state::Rest;
use axum::http::StatusCode;
use futures::FutureExt as _;
use geminga_api::transactions::TransactionMetadata;
use geminga_broker_auth::Permission::SuperUser;
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_rules::transaction::{Participant, TransactionInfo, status_name};
use geminga_common::ids::TransactionId;
use geminga_common::names::TopicName;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

const COORDINATOR: Query = Query::new("coordinatorId", QueryKind::Integer, "Only this coordinator.");
/// Every client connects to every coordinator, and their number cannot be lowered.
const COORDINATORS_MAX: u32 = 256;
/// How long a topic has to report its positions. A transaction is listed even if its topics are unavailable.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(2);
const PARALLEL_REQUESTS: usize = 64;

pub(super) fn routes() -> Vec<Route> {
    let at = |suffix: &str| format!("/admin/v3/transactions/{suffix}");
    vec![
        Route::new(GET, at("coordinators"), SuperUser, list).doc("List the coordinators and their brokers"),
        Route::new(GET, at("coordinatorStats"), SuperUser, stats)
            .query(&[COORDINATOR])
            .doc("Get the stats of coordinators"),
        Route::new(GET, at("coordinatorInternalStats/{coordinator}"), SuperUser, internal_stats)
            .doc("Get the ledgers of a coordinator's log"),
        Route::new(POST, at("transactionCoordinator/replicas"), SuperUser, scale)
            .body::<u32>()
            .doc("Increase the number of coordinators"),
        Route::new(GET, at("transactionMetadata/{most}/{least}"), SuperUser, show)
            .doc("Describe a transaction"),
        Route::new(GET, at("slowTransactions/{milliseconds}"), SuperUser, slow)
            .query(&[COORDINATOR])
            .doc("List the transactions of at least this age, up to 1000 for each coordinator"),
        Route::new(POST, at("abortTransaction/{most}/{least}"), SuperUser, abort).doc("Abort a transaction"),
    ]
}

async fn list(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<Vec<TransactionCoordinatorInfo>>> {
    let mut all = Vec::new();
    for id in 0..rest.backend.0.transactions().coordinators().await? {
        let owner = rest.backend.lookup(&COORDINATOR_TOPIC.partition(id), None).await?;
        all.push(TransactionCoordinatorInfo { id, broker_service_url: owner.broker_url });
    }
    Ok(Json(all))
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum SelectedCoordinators {
    One(TransactionCoordinatorStats),
    All(BTreeMap<u32, TransactionCoordinatorStats>),
}

async fn stats(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<SelectedCoordinators>> {
    let admin = rest.backend.0.transactions();
    let mut all = BTreeMap::new();
    if let Some(id) = req.query(COORDINATOR) {
        return Ok(Json(SelectedCoordinators::One(admin.coordinator_stats(number(id)?).await?.into())));
    }
    for id in 0..admin.coordinators().await? {
        all.insert(id, admin.coordinator_stats(id.into()).await?.into());
    }
    Ok(Json(SelectedCoordinators::All(all)))
}

async fn internal_stats(
    rest: &Rest,
    req: &Request,
    _: &(),
) -> RestResult<Json<TransactionCoordinatorInternalStats>> {
    let topic = COORDINATOR_TOPIC.partition(number::<u16>(req.param("coordinator"))?.into());
    let ledgers = rest.backend.0.transactions().ledgers(&topic).await?;
    Ok(Json(TransactionCoordinatorInternalStats {
        transaction_log_stats: bodies::log_stats(&topic, &ledgers),
    }))
}

async fn scale(rest: &Rest, req: &Request, _: &()) -> RestResult<NoContent> {
    let wanted = typed(req.json_or_plain_text()?)?;
    let current = rest.backend.0.transactions().coordinators().await?;
    if wanted <= current || wanted > COORDINATORS_MAX {
        let text = format!(
            "the number of coordinators must be above the current {current}, and at most {COORDINATORS_MAX}"
        );
        return Err(RestError::new(StatusCode::NOT_ACCEPTABLE, text));
    }
    rest.namespaces.grow_partitioned(&COORDINATOR_TOPIC, wanted).await?;
    Ok(NoContent)
}

async fn show(rest: &Rest, _: &Request, id: &TransactionId) -> RestResult<Json<TransactionMetadata>> {
    Ok(Json(describe(rest, rest.backend.0.transactions().describe(*id).await?).await))
}

async fn slow(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<JsonMap<TransactionMetadata>>> {
    let admin = rest.backend.0.transactions();
    let age_ms = number(req.param("milliseconds"))?;
    let mut all = Vec::new();
    let coordinators = match req.query(COORDINATOR) {
        Some(id) => vec![number(id)?],
        None => (0..admin.coordinators().await?.into()).collect(),
    };
    for id in coordinators {
        all.extend(admin.list(id, age_ms).await?);
    }
    let described = try_buffered(PARALLEL_REQUESTS, all.into_iter().map(|info| describe(rest, info).map(Ok)));
    Ok(Json(described.await?.into_iter().map(|it| (it.txn_id.clone(), it)).collect()))
}

async fn describe(rest: &Rest, info: TransactionInfo) -> TransactionMetadata {
    let mut metadata = TransactionMetadata {
        txn_id: format!("({},{})", info.id.coordinator, info.id.number),
        status: status_name(info.decision).to_owned(),
        open_timestamp: info.opened_ms,
        timeout_at: info.deadline_ms - info.opened_ms,
        owner: Some(info.owner).filter(|owner| !owner.is_empty()),
        produced_partitions: BTreeMap::new(),
        acked_partitions: BTreeMap::new(),
    };
    for Participant { topic, subscription } in info.participants {
        let ask = async {
            rest.backend
                .0
                .transactions()
                .buffer_stats(&TopicName::parse(&topic).ok()?, Some(info.id))
                .await
                .ok()
        };
        let stats = tokio::time::timeout(TOPIC_TIMEOUT, ask).await.ok().flatten().unwrap_or_default();
        if let Some(name) = subscription {
            metadata
                .acked_partitions
                .entry(topic)
                .or_default()
                .insert(name.to_string(), bodies::in_pending_acks(&stats, &name));
        } else {
            metadata.produced_partitions.insert(topic, bodies::in_buffer(&stats));
        }
    }
    metadata
}

async fn abort(rest: &Rest, _: &Request, id: &TransactionId) -> RestResult<NoContent> {
    rest.backend.0.transactions().abort(*id).await?;
    Ok(NoContent)
}
