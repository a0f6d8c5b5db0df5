//! The routes about the transactions on one topic or subscription.

use super::bodies::{
    self, PositionInPendingAckStats, READY, TransactionBufferInternalStats, TransactionBufferStats,
    TransactionPendingAckInternalStats, TransactionPendingAckStats,
};
use crate::api::ApiError;
use crate::maps::CollectMap as _;
use crate::query::{Query, QueryKind};
use crate::request::{Request, number};
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_api::transactions::{TransactionInBufferStats, TransactionInPendingAckStats};
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_rules::transaction::BufferStats;
use geminga_common::ids::{EntryId, LedgerId, Position, TransactionId};
use geminga_common::names::TopicName;
use std::collections::BTreeMap;

const LOW_WATER_MARKS: Query = Query::flag("lowWaterMarks", "Include the low water marks.");
const BATCH_INDEX: Query = Query::new("batchIndex", QueryKind::Integer, "The message within a batch.");

pub(super) fn routes() -> Vec<Route> {
    let at = |name: &str, suffix: &str| {
        format!("/admin/v3/transactions/{name}/{{tenant}}/{{namespace}}/{{topic}}{suffix}")
    };
    let stats = Permission::Topic(TopicOperation::GetStats);
    vec![
        Route::new(GET, at("transactionBufferStats", ""), stats, buffer)
            .query(&[LOW_WATER_MARKS])
            .doc("Get the transaction stats of a topic"),
        Route::new(GET, at("transactionBufferInternalStats", ""), stats, buffer_log)
            .doc("Get the ledgers with a topic's transaction state"),
        Route::new(GET, at("transactionInBufferStats", "/{most}/{least}"), stats, in_buffer)
            .doc("Get the first position of an open transaction"),
        Route::new(GET, at("pendingAckStats", "/{subscription}"), stats, pending_acks)
            .query(&[LOW_WATER_MARKS])
            .doc("Get the transaction stats of a subscription"),
        Route::new(GET, at("pendingAckInternalStats", "/{subscription}"), stats, pending_ack_log)
            .doc("Get the ledgers with a subscription's pending acknowledgements"),
        Route::new(
            GET,
            at("transactionInPendingAckStats", "/{subscription}/{most}/{least}"),
            stats,
            in_pending_acks,
        )
        .doc("Get the cumulative acknowledgement of an open transaction"),
        Route::new(GET, at("positionStatsInPendingAck", "/{subscription}/{ledger}/{entry}"), stats, position)
            .query(&[BATCH_INDEX])
            .doc("Check whether an open transaction has acknowledged a message"),
    ]
}

/// The state of the topic in the path. Fails if the path names a subscription that does not exist.
async fn stats(rest: &Rest, req: &Request, only: Option<TransactionId>) -> RestResult<BufferStats> {
    let topic = req.topic()?;
    let stats = rest.backend.0.transactions().buffer_stats(&topic, only).await?;
    if req.has_param("subscription") && !stats.acks.contains_key(&req.subscription()?) {
        return Err(ApiError::SubscriptionNotFound { topic, subscription: req.subscription()? }.into());
    }
    Ok(stats)
}

fn low_water_marks(
    req: &Request,
    ascending: impl DoubleEndedIterator<Item = TransactionId>,
) -> Option<BTreeMap<u64, u64>> {
    req.flag(LOW_WATER_MARKS).then(|| ascending.rev().map(|id| (id.coordinator, id.number - 1)).collect_map())
}

async fn buffer(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<TransactionBufferStats>> {
    let stats = stats(rest, req, None).await?;
    Ok(Json(TransactionBufferStats {
        state: READY,
        max_read_position: stats.last_stable.map_or("-1:-1".to_owned(), |at| at.to_string()),
        low_water_marks: low_water_marks(req, stats.open.iter().map(|it| it.id)),
        ongoing_txn_size: stats.counts.open,
        total_aborted_transactions: stats.counts.aborted,
    }))
}

async fn buffer_log(
    rest: &Rest,
    _: &Request,
    topic: &TopicName,
) -> RestResult<Json<TransactionBufferInternalStats>> {
    let log = bodies::log_stats(topic, &rest.backend.0.transactions().ledgers(topic).await?);
    Ok(Json(TransactionBufferInternalStats {
        snapshot_type: "Single",
        single_snapshot_system_topic_internal_stats: log,
    }))
}

async fn in_buffer(
    rest: &Rest,
    req: &Request,
    id: &TransactionId,
) -> RestResult<Json<TransactionInBufferStats>> {
    Ok(Json(bodies::in_buffer(&stats(rest, req, Some(*id)).await?)))
}

async fn pending_acks(rest: &Rest, req: &Request, _: &()) -> RestResult<Json<TransactionPendingAckStats>> {
    let open = stats(rest, req, None).await?.acks.remove(&req.subscription()?).unwrap_or_default();
    let low_water_marks = low_water_marks(req, open.iter().map(|(id, _)| *id));
    Ok(Json(TransactionPendingAckStats {
        state: READY,
        low_water_marks,
        ongoing_txn_size: open.len() as u64,
    }))
}

async fn pending_ack_log(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
) -> RestResult<Json<TransactionPendingAckInternalStats>> {
    stats(rest, req, None).await?;
    let pending_ack_log_stats =
        bodies::log_stats(topic, &rest.backend.0.transactions().ledgers(topic).await?);
    Ok(Json(TransactionPendingAckInternalStats { pending_ack_log_stats }))
}

async fn in_pending_acks(
    rest: &Rest,
    req: &Request,
    id: &TransactionId,
) -> RestResult<Json<TransactionInPendingAckStats>> {
    Ok(Json(bodies::in_pending_acks(&stats(rest, req, Some(*id)).await?, &req.subscription()?)))
}

async fn position(
    rest: &Rest,
    req: &Request,
    topic: &TopicName,
) -> RestResult<Json<PositionInPendingAckStats>> {
    let at = Position::new(LedgerId(number(req.param("ledger"))?), EntryId(number(req.param("entry"))?));
    // Clients give a message outside a batch the index -1.
    let index = req.query(BATCH_INDEX).filter(|index| *index != "-1").map(number).transpose()?;
    let state = rest.backend.0.transactions().ack_status(topic, req.subscription()?, at, index).await?;
    Ok(Json(PositionInPendingAckStats { state }))
}
