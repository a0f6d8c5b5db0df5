//! `/ping`, `/info` and `/stats`.

use super::call::{Call, Reply};
use crate::context::Context;
use crate::error::HttpError;
use crate::names::Name;
use crate::nodes::Node;
use crate::wire::VERSION;
use futures::future::try_join_all;
use geminga_broker_gateway::{GatewayError, SubscriptionStats, TopicStats};
use hyper::StatusCode;
use serde_json::{Value, json};

/// Stats load their topic, so one request must not cover a large namespace.
const TOPICS_MAX: usize = 1000;
const CONCURRENT_TOPICS: usize = 16;

pub(super) fn ping(cx: Context<'_>) -> Result<Reply, HttpError> {
    if cx.core().is_draining() {
        return Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "EXITING"));
    }
    Ok(Reply::OK)
}

pub(super) fn info(cx: Context<'_>) -> Reply {
    let mut info = json!(Node::of(cx.core().addresses()));
    info["start_time"] = cx.shared.start_time.into();
    Reply::Json(info)
}

pub(super) async fn stats(call: Call<'_>) -> Result<Reply, HttpError> {
    let names = match call.parameter("topic").as_deref() {
        None | Some("") => call.all_topics().await?,
        Some(_) => vec![call.topic()?],
    };
    if names.len() > TOPICS_MAX {
        let reason = format!("the namespace has more than {TOPICS_MAX} topics; name one");
        return Err(HttpError::bad_request("MISSING_ARG_TOPIC").with(reason));
    }
    let mut topics = Vec::new();
    for names in names.chunks(CONCURRENT_TOPICS) {
        let found = try_join_all(names.iter().map(|name| collect(call, name))).await?;
        topics.extend(names.iter().zip(found).filter_map(|(name, stats)| Some((name, stats?))));
    }
    if call.parameter("format").as_deref() != Some("json") {
        return Ok(Reply::Text(topics.iter().map(topic_text).collect()));
    }
    Ok(Reply::Json(json!({
        "version": VERSION,
        "health": "OK",
        "start_time": call.cx.shared.start_time,
        "topics": topics.iter().map(topic_json).collect::<Value>(),
    })))
}

/// `None` if the topic, or the channel that the request names, does not exist.
async fn collect(call: Call<'_>, name: &Name) -> Result<Option<TopicStats>, GatewayError> {
    let mut stats = match call.cx.topic(call.session, name).stats().await {
        Err(GatewayError::TopicNotFound(_)) => return Ok(None),
        stats => stats?,
    };
    let wanted = call.parameter("channel").unwrap_or_default();
    let is_wanted = |channel: &str| wanted.is_empty() || channel == wanted;
    stats.subscriptions.retain(|channel, _| is_wanted(channel) && Name::parse(channel.as_bytes()).is_some());
    Ok((wanted.is_empty() || !stats.subscriptions.is_empty()).then_some(stats))
}

fn topic_json((name, stats): &(&Name, TopicStats)) -> Value {
    json!({
        "topic_name": name,
        "channels": stats.subscriptions.iter().map(channel_json).collect::<Value>(),
        "depth": stats.unclaimed,
        "backend_depth": stats.unclaimed,
        "message_count": stats.messages,
        "message_bytes": stats.bytes,
        "paused": stats.paused,
        "e2e_processing_latency": {"count": 0, "percentiles": null},
    })
}

fn channel_json((name, stats): (&String, &SubscriptionStats)) -> Value {
    json!({
        "channel_name": name,
        "depth": stats.depth,
        "backend_depth": stats.depth,
        "in_flight_count": stats.in_flight,
        "deferred_count": stats.deferred,
        "message_count": stats.messages,
        "requeue_count": stats.released,
        "timeout_count": stats.expired,
        "client_count": stats.receivers,
        "clients": [],
        "paused": stats.paused,
        "e2e_processing_latency": {"count": 0, "percentiles": null},
    })
}

fn topic_text((name, stats): &(&Name, TopicStats)) -> String {
    let TopicStats { unclaimed, messages, paused, .. } = stats;
    let mut text = format!("[{}] depth: {unclaimed} msgs: {messages} paused: {paused}\n", name.as_str());
    for (name, channel) in &stats.subscriptions {
        let SubscriptionStats {
            depth,
            in_flight,
            deferred,
            messages,
            released,
            expired,
            receivers,
            paused,
            ..
        } = channel;
        text += &format!(
            "    [{name}] depth: {depth} inflt: {in_flight} def: {deferred} re-q: {released} timeout: {expired} \
             msgs: {messages} clients: {receivers} paused: {paused}\n"
        );
    }
    text
}
