//! A broker's load report, with the field names of Pulsar's.

use crate::maps::JsonMap;
use crate::request::Request;
use crate::response::{Json, RestResult};
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_broker_auth::Permission;
use geminga_broker_cluster::placement::Load;
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) fn routes() -> Vec<Route> {
    let path = "/admin/v2/broker-stats/load-report";
    vec![
        Route::new(GET, path, Permission::SuperUser, report)
            .doc("Get the load of this broker and its bundles"),
    ]
}

/// The load of a broker, as the balancer sees it.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LoadReport {
    /// Always `LocalBrokerData`. Pulsar's admin client chooses its class by it.
    load_report_type: &'static str,
    broker_id: String,
    web_service_url: String,
    pulsar_service_url: String,
    /// Always false.
    non_persistent_topics_enabled: bool,
    /// CPU use in percent of the cores that the process may use.
    cpu: Usage,
    #[serde(flatten)]
    traffic: Traffic,
    num_topics: u64,
    num_bundles: usize,
    num_producers: u64,
    num_consumers: u64,
    bundles: Vec<String>,
    last_stats: JsonMap<BundleStats>,
    /// The time of the report, in Unix milliseconds.
    last_update: u64,
}

#[derive(Serialize, JsonSchema)]
struct Usage {
    usage: f64,
    limit: f64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Traffic {
    msg_rate_in: f64,
    msg_rate_out: f64,
    msg_throughput_in: f64,
    msg_throughput_out: f64,
    /// The number that the balancer evens out.
    load_score: f64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BundleStats {
    #[serde(flatten)]
    traffic: Traffic,
    topics: u64,
    producer_count: u64,
    consumer_count: u64,
}

impl From<Load> for Traffic {
    fn from(load: Load) -> Self {
        Self {
            msg_rate_in: load.messages_in,
            msg_rate_out: load.messages_out,
            msg_throughput_in: load.bytes_in,
            msg_throughput_out: load.bytes_out,
            load_score: load.score(),
        }
    }
}

async fn report(rest: &Rest, _: &Request, _: &()) -> RestResult<Json<LoadReport>> {
    let report = rest.balancing.load();
    let this = rest.backend.this_broker();
    let total = report.total();
    let stats = |load: Load| BundleStats {
        traffic: load.into(),
        topics: load.topics,
        producer_count: load.producers,
        consumer_count: load.consumers,
    };
    let last_stats: JsonMap<_> =
        report.bundles.iter().map(|one| (one.bundle.to_string(), stats(one.load))).collect();
    Ok(Json(LoadReport {
        load_report_type: "LocalBrokerData",
        broker_id: this.broker_id,
        web_service_url: this.http_url,
        pulsar_service_url: this.broker_url,
        non_persistent_topics_enabled: true,
        cpu: Usage { usage: report.cpu_percent, limit: 100.0 },
        traffic: total.into(),
        num_topics: total.topics,
        num_bundles: last_stats.keys().len(),
        num_producers: total.producers,
        num_consumers: total.consumers,
        bundles: last_stats.keys().cloned().collect(),
        last_stats,
        last_update: rest.clock.wall_ms(),
    }))
}
