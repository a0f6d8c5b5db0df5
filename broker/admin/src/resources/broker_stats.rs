//! Stats of all topics that this broker has loaded.

use super::bundles::range_of;
use crate::maps::JsonMap;
use crate::request::Request;
use crate::response::{RestError, RestResult, SortedJson};
use crate::route::{GET, Route};
use crate::state::Rest;
use crate::stats::TopicStats;
use geminga_api::stats::{PublisherStats, ReplicatorStats, SubscriptionStats};
use geminga_broker_auth::Permission;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

pub(crate) fn routes() -> Vec<Route> {
    use Permission::SuperUser;
    let at = |suffix: &str| format!("/admin/v2/broker-stats/{suffix}");
    let mut routes = vec![
        Route::new(GET, at("topics|destinations"), SuperUser, topics)
            .doc("Get the stats of loaded topics, by namespace, bundle and domain"),
    ];
    for report in ["metrics", "mbeans", "bookieops", "allocator-stats"] {
        let feature = format!("broker-stats/{report} (see /metrics)");
        routes.push(Route::unsupported::<()>(GET, at(&format!("{report}/*")), SuperUser, &feature));
    }
    routes.push(Route::refuse::<()>(GET, at("*"), SuperUser, RestError::unknown_path()));
    routes.push(Route::other_methods::<()>(at("*"), SuperUser));
    routes
}

/// The main stats of a topic.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct TopicSummary {
    average_msg_size: f64,
    backlog_size: u64,
    bytes_in_count: u64,
    bytes_out_count: u64,
    msg_in_count: u64,
    msg_out_count: u64,
    msg_rate_in: f64,
    msg_rate_out: f64,
    msg_throughput_in: f64,
    msg_throughput_out: f64,
    producer_count: usize,
    publishers: Vec<PublisherStats>,
    replication: BTreeMap<String, ReplicatorStats>,
    storage_size: u64,
    subscriptions: BTreeMap<String, SubscriptionStats>,
}

impl From<TopicStats> for TopicSummary {
    fn from(stats: TopicStats) -> Self {
        Self {
            average_msg_size: stats.average_msg_size,
            backlog_size: stats.backlog_size,
            bytes_in_count: stats.bytes_in_counter,
            bytes_out_count: stats.bytes_out_counter,
            msg_in_count: stats.msg_in_counter,
            msg_out_count: stats.msg_out_counter,
            msg_rate_in: stats.msg_rate_in,
            msg_rate_out: stats.msg_rate_out,
            msg_throughput_in: stats.msg_throughput_in,
            msg_throughput_out: stats.msg_throughput_out,
            producer_count: stats.publishers.len(),
            publishers: stats.publishers,
            replication: stats.replication,
            storage_size: stats.storage_size,
            subscriptions: stats.subscriptions,
        }
    }
}

async fn topics(
    rest: &Rest,
    _: &Request,
    _: &(),
) -> RestResult<SortedJson<JsonMap<JsonMap<JsonMap<JsonMap<TopicSummary>>>>>> {
    let mut namespaces: JsonMap<JsonMap<JsonMap<JsonMap<TopicSummary>>>> = JsonMap::default();
    for (topic, stats) in rest.backend.snapshot().await {
        let bundles = namespaces.get_or_default(topic.namespace().to_string());
        let domains = bundles.get_or_default(range_of(rest, &topic));
        let topics = domains.get_or_default(topic.domain().as_str().to_owned());
        topics.insert(topic.to_string(), stats.into());
    }
    Ok(SortedJson(namespaces))
}
