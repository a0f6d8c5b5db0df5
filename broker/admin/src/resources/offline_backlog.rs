//! Pulsar's "offline" backlog report. Pulsar estimates it from stored data; here the topic is loaded, and the counts
//! are exact.

use super::topic_path;
use super::topics::{hide_partitioned, or_unused};
use crate::api::StatsOptions;
use crate::maps::JsonMap;
use crate::request::Request;
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use crate::stats::TopicStats;
use geminga_api::InternalStats;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_common::names::TopicName;
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Vec<Route> {
    let permission = Permission::Topic(TopicOperation::GetBacklogSize);
    vec![
        Route::new(GET, topic_path("/backlog"), permission, report)
            .doc("Get the backlog of each subscription"),
    ]
}

/// The stored entries and the backlogs of a topic. All counts are entries.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct OfflineBacklog {
    storage_size: u64,
    total_messages: u64,
    /// The sum over all subscriptions.
    message_backlog: u64,
    broker_name: String,
    topic_name: String,
    data_ledger_details: Vec<LedgerDetails>,
    cursor_details: JsonMap<CursorDetails>,
    /// Milliseconds since 1970.
    stat_generated_at: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LedgerDetails {
    ledger_id: u64,
    entries: u64,
    size: u64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct CursorDetails {
    cursor_backlog: u64,
}

async fn report(rest: &Rest, _: &Request, topic: &TopicName) -> RestResult<Json<OfflineBacklog>> {
    hide_partitioned(rest, topic)?;
    let options = StatsOptions { exclude_publishers: true, exclude_consumers: true, ..Default::default() };
    let stats = or_unused(rest, topic, rest.backend.topic_stats(topic, options).await, TopicStats::unused)?;
    let internal = or_unused(rest, topic, rest.backend.internal_stats(topic).await, InternalStats::default)?;
    let cursors = stats.subscriptions.into_iter().filter(|(_, subscription)| subscription.durable);
    let cursor_details: JsonMap<_> =
        cursors.map(|(name, it)| (name, CursorDetails { cursor_backlog: it.msg_backlog })).collect();
    let ledgers = internal.ledgers.iter();
    Ok(Json(OfflineBacklog {
        storage_size: internal.total_size,
        total_messages: internal.number_of_entries,
        message_backlog: cursor_details.values().map(|cursor| cursor.cursor_backlog).sum(),
        broker_name: rest.backend.this_broker().broker_url,
        topic_name: topic.to_string(),
        data_ledger_details: ledgers
            .map(|it| LedgerDetails { ledger_id: it.ledger_id, entries: it.entries, size: it.size })
            .collect(),
        cursor_details,
        stat_generated_at: rest.clock.wall_ms(),
    }))
}
