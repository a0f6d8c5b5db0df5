//! The routes of nsqlookupd: `/lookup`, `/topics`, `/channels` and `/nodes`.

use super::call::{Call, Reply, topic_in};
use crate::context::Context;
use crate::error::HttpError;
use crate::names::Name;
use geminga_broker_gateway::{GatewayError, Topic};
use serde_json::json;

/// Names the owners of a topic's partitions. Any broker would do, but an owner saves a hop.
pub(super) async fn lookup(call: Call<'_>) -> Result<Reply, HttpError> {
    let name = call.topic()?;
    let topic = call.cx.topic(call.session, &name);
    let base = name.topic(call.cx.namespace);
    let partitions = topic.partitions(false).await?;
    let mut owners = Vec::new();
    for index in 0..partitions.max(1) {
        let partition = if partitions == 0 { base.clone() } else { base.partition(index) };
        let owner = call.session.lookup(&partition).await?.member;
        if !owners.contains(&owner) {
            owners.push(owner);
        }
    }
    let channels = channels_of(&topic).await?;
    let producers = call.cx.shared.nodes.among(&owners).await;
    Ok(Reply::Json(json!({"channels": channels, "producers": producers})))
}

/// Names this broker, whether or not the topic exists.
pub(super) async fn this_broker(cx: Context<'_>, query: &str) -> Result<Reply, HttpError> {
    topic_in(query)?;
    let producers = cx.shared.nodes.among(&[]).await;
    Ok(Reply::Json(json!({"channels": [], "producers": producers})))
}

pub(super) async fn topics(call: Call<'_>) -> Result<Reply, HttpError> {
    let topics = call.all_topics().await?;
    Ok(Reply::Json(json!({"topics": topics})))
}

pub(super) async fn channels(call: Call<'_>) -> Result<Reply, HttpError> {
    let channels = channels_of(&call.cx.topic(call.session, &call.topic()?)).await?;
    Ok(Reply::Json(json!({"channels": channels})))
}

/// Every broker serves every topic.
pub(super) async fn nodes(call: Call<'_>) -> Result<Reply, HttpError> {
    let topics = call.all_topics().await?;
    let members: Vec<_> = call.cx.core().peers().all().iter().map(|peer| peer.member.clone()).collect();
    let mut producers = Vec::new();
    for node in call.cx.shared.nodes.among(&members).await {
        let mut producer = json!(node);
        producer["topics"] = json!(topics);
        producer["tombstones"] = json!(vec![false; topics.len()]);
        producers.push(producer);
    }
    Ok(Reply::Json(json!({"producers": producers})))
}

async fn channels_of(topic: &Topic) -> Result<Vec<Name>, GatewayError> {
    match topic.stats().await {
        Err(GatewayError::TopicNotFound(_)) => Ok(Vec::new()),
        stats => Ok(stats?.subscriptions.keys().filter_map(|name| Name::parse(name.as_bytes())).collect()),
    }
}
