//! Counts the messages of many queues, without loading those that have stored their counts.

use super::extract::Hosts;
use super::replies::Answer;
use super::route;
use crate::every_broker;
use crate::request::Request;
use crate::response::Json;
use crate::route::{GET, Route};
use crate::state::Rest;
use geminga_broker_amqp::{self as amqp, ClosedCounts, Management};
use geminga_broker_catalog::reserved::AMQP_SUBSCRIPTION;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{TopicName, percent_encode};
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// How long a broker may read its unloaded topics. The others are loaded.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// The queues that have not answered by then count as down.
const COUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Loading this many queues costs less than asking all brokers.
const LOADED_MAX: usize = 8;

/// A topic, the ready and the delayed messages, the time of their next change, and the queue's limits.
type Row = (TopicName, u64, u64, u64, [u64; 3]);

pub(super) fn routes() -> Vec<Route> {
    let summary = "Get the counts of this broker's unloaded queues (Geminga extension)";
    vec![route(GET, "unloaded-queues", summary, list), route(GET, "unloaded-queues/{vhost}", summary, list)]
}

async fn list(rest: &Rest, _: &Request, Hosts(hosts): &Hosts) -> Answer {
    let mut visible = HashSet::new();
    for host in hosts {
        visible.extend(amqp::Queues(host).visible_topics().await?);
    }
    let mut rows = unloaded_here(rest, hosts).await;
    rows.retain(|(topic, ..)| visible.contains(topic));
    Ok(Json(json!(rows)))
}

async fn unloaded_here(rest: &Rest, hosts: &[Management]) -> Vec<Row> {
    let namespaces: Vec<_> = hosts.iter().map(|host| host.namespace().clone()).collect();
    let topics = rest.backend.0.current_unloaded_topics(&namespaces, SURVEY_TIMEOUT).await;
    let rows = topics.iter().filter_map(|topic| {
        let backlog = topic.subscriptions.iter().find(|it| it.name.as_str() == AMQP_SUBSCRIPTION)?;
        let ClosedCounts { ready, deferred, until_ms, limits } = **backlog.queue.as_ref()?;
        Some((topic.name.clone(), ready, deferred, until_ms, limits))
    });
    rows.collect()
}

/// A broker that does not answer is left out, so its queues are asked one by one.
async fn unloaded(rest: &Rest, hosts: &[Management]) -> HashMap<TopicName, ClosedCounts> {
    let target = match hosts {
        [host] => format!("/api/unloaded-queues/{}", percent_encode(host.name())),
        _ => "/api/unloaded-queues".to_owned(),
    };
    let answers = every_broker::ask(rest, &target, every_broker::TIMEOUT, unloaded_here(rest, hosts)).await;
    let rows = answers.into_iter().flatten().filter_map(|(_, rows)| rows.ok()).flatten();
    rows.map(|(topic, ready, deferred, until_ms, limits)| {
        (topic, ClosedCounts { ready, deferred, until_ms, limits })
    })
    .collect()
}

/// Adds the counts and rates to the descriptions of queues.
pub(super) async fn add(rest: &Rest, hosts: &[Management], queues: &mut [Value]) {
    let asks_brokers = queues.len() > LOADED_MAX && rest.forwarder.core.has_level(Level::QUEUE_COUNTS);
    let closed = if asks_brokers { Box::pin(unloaded(rest, hosts)).await } else { HashMap::new() };
    let count = async {
        for host in hosts {
            Box::pin(amqp::Queues(host).add_counts(queues, &closed)).await;
        }
    };
    if tokio::time::timeout(COUNT_TIMEOUT, count).await.is_err() {
        queues
            .iter_mut()
            .filter(|queue| queue["state"].is_null())
            .for_each(|queue| queue["state"] = "down".into());
    }
}
