//! The settings, progress and resets of consumer groups, for `mqadmin`.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::members;
use super::topics::{self, BROKER_NAME};
use crate::groups::{Event, Request};
use crate::names;
use crate::settings::{
    BROADCAST, CONSUME, FIFO, GroupSettings, INVISIBLE_MS_MAX, MAX_ATTEMPTS, Properties, RETRY_DELAYS,
    TopicSettings,
};
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_catalog::reserved::RETRY_PREFIX;
use geminga_broker_gateway::{Fetch, GatewayError, Reader};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::{SubscriptionName, TopicName};
use serde::Deserialize;
use serde_json::{Value, json};

/// The most topics or queues that a request asks at a time.
const CONCURRENCY: usize = 16;
/// The group under which a request reads the time of a message.
pub(super) const TOOLS_GROUP: &str = "TOOLS_CONSUMER";

/// RocketMQ's other fields tune its own brokers.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupConfig {
    group_name: String,
    consume_enable: Option<bool>,
    consume_broadcast_enable: Option<bool>,
    consume_message_orderly: Option<bool>,
    retry_queue_nums: Option<i32>,
    retry_max_times: Option<u32>,
    group_retry_policy: Option<RetryPolicy>,
    attributes: Option<Properties>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RetryPolicy {
    #[serde(rename = "type")]
    kind: Option<String>,
    customized_retry_policy: Option<Customized>,
    exponential_retry_policy: Option<Exponential>,
}

#[derive(Deserialize)]
struct Customized {
    next: Vec<u64>,
}

#[derive(Deserialize)]
#[serde(default)]
struct Exponential {
    initial: u64,
    max: u64,
    multiplier: u64,
}

impl Default for Exponential {
    fn default() -> Self {
        Self { initial: 5000, max: 7_200_000, multiplier: 2 }
    }
}

impl RetryPolicy {
    /// `None` for the default.
    fn delays_ms(self) -> Option<Vec<u64>> {
        if self.kind.as_deref() != Some("EXPONENTIAL") {
            return self.customized_retry_policy.map(|it| it.next);
        }
        let Exponential { initial, max, multiplier } = self.exponential_retry_policy.unwrap_or_default();
        let max = max.min(INVISIBLE_MS_MAX);
        Some((0..32).map(|nth| initial.saturating_mul(multiplier.saturating_pow(nth)).min(max)).collect())
    }
}

impl GroupConfig {
    /// A default has no property, so that the setting of a topic still applies.
    fn properties(self) -> [(&'static str, Option<String>); 5] {
        let changed =
            |value: Option<bool>, default| value.filter(|it| *it != default).map(|it| it.to_string());
        let attempts = self.retry_max_times.map(|retries| retries.saturating_add(1));
        let delays = self.group_retry_policy.and_then(RetryPolicy::delays_ms);
        [
            (CONSUME, changed(self.consume_enable, true)),
            (BROADCAST, changed(self.consume_broadcast_enable, true)),
            (FIFO, changed(self.consume_message_orderly, false)),
            (
                MAX_ATTEMPTS,
                attempts.filter(|it| *it != GroupSettings::default().max_attempts).map(|it| it.to_string()),
            ),
            (RETRY_DELAYS, delays.map(|all| Vec::from_iter(all.iter().map(u64::to_string)).join(","))),
        ]
    }
}

pub(super) async fn update(caller: &Caller, request: &Command) -> Result<Command> {
    let config: GroupConfig = members::body(request)?;
    let invalid = ResponseCode::InvalidParameter;
    invalid.unless(
        config.retry_queue_nums.is_none_or(|count| count > 0),
        "retries cannot be turned off with retryQueueNums",
    )?;
    invalid
        .unless(config.attributes.as_ref().is_none_or(Properties::is_empty), "a group has no attributes")?;
    let topic = caller.topic(&format!("{RETRY_PREFIX}{}", names::group(&config.group_name)?))?;
    let namespace = Resource::Namespace(topic.name.namespace().clone());
    caller.client.session.check(Permission::Namespace(NamespaceOperation::CreateTopic), &namespace)?;
    let wanted = config.properties();
    let apply = |properties: &mut Properties| {
        for (name, value) in &wanted {
            match value {
                Some(value) => properties.insert((*name).to_owned(), value.clone()),
                None => properties.remove(*name),
            };
        }
    };
    let mut checked = Properties::new();
    apply(&mut checked);
    TopicSettings::parse(Properties::new())?.group(&checked)?;
    topics::ensure_for_group(caller, &topic, TopicOperation::UpdateMetadata).await?;
    topic.handle.update_properties(&apply).await?;
    Ok(Command::default())
}

/// RocketMQ's form of a map whose keys are queues. It is not valid JSON, because those keys are objects.
fn offset_table<'a>(rows: impl IntoIterator<Item = (&'a str, u32, Value)>, more_fields: &str) -> Command {
    let row = |(topic, queue, value)| {
        format!("{}:{value}", json!({ "brokerName": BROKER_NAME, "queueId": queue, "topic": topic }))
    };
    let rows = Vec::from_iter(rows.into_iter().map(row)).join(",");
    let mut response = Command::default();
    response.body = format!("{{{more_fields}\"offsetTable\":{{{rows}}}}}").into();
    response
}

/// The reader of `times` belongs to no group, so its reads do not count as the group's.
async fn queue_progress(reader: &Reader, times: Option<&Reader>, queue: u32) -> Result<Value, GatewayError> {
    let bounds = reader.bounds(queue).await?;
    let committed = reader.committed(queue).await?.unwrap_or(0);
    let mut last_ms = 0;
    if let Some(times) = times.filter(|_| committed > bounds.start) {
        let last =
            times.fetch(queue, Fetch { from: committed - 1, messages_max: 1, ..Fetch::default() }).await?;
        last_ms = last.deliveries.first().filter(|it| it.index < committed).map_or(0, |it| it.publish_ms);
    }
    Ok(
        json!({ "brokerOffset": bounds.end, "consumerOffset": committed, "pullOffset": committed, "lastTimestamp": last_ms }),
    )
}

/// The progress of each queue, and the messages per minute. Without `is_named`, a topic that the group has never read has none.
async fn topic_progress(
    cx: &Context,
    caller: &Caller,
    name: &TopicName,
    group: &SubscriptionName,
    is_named: bool,
) -> Result<(Vec<Value>, u64), GatewayError> {
    let topic = caller.client.session.topic(name);
    let stats = topic.stats().await?.subscriptions.remove(group.as_str());
    if stats.is_none() && !is_named {
        return Ok((Vec::new(), 0));
    }
    let reader = topic.reader(&cx.peer.client, Some(group.clone())).await?;
    let times = topic.reader(&cx.peer.client, SubscriptionName::parse(TOOLS_GROUP).ok()).await.ok();
    let queues = futures::stream::iter(0..topic.partitions(false).await?.max(1));
    let rows = queues.map(|queue| queue_progress(&reader, times.as_ref(), queue)).buffered(CONCURRENCY);
    Ok((rows.try_collect().await?, stats.map_or(0, |it| it.per_minute)))
}

pub(super) async fn progress(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let fields = &request.fields;
    let group = names::group(fields.get("consumerGroup"))?;
    let named = fields.get("topicList").split(';').chain([fields.get("topic")]).filter(|it| !it.is_empty());
    let mut names = named.map(|name| Ok(caller.topic(name)?.name.clone())).collect::<Result<Vec<_>>>()?;
    let is_named = !names.is_empty();
    if !is_named {
        names = topics::all(caller).await?;
    }
    let asked = Vec::from_iter(names.iter().map(|name| topic_progress(cx, caller, name, &group, is_named)));
    let answers: Vec<_> = futures::stream::iter(asked).buffered(CONCURRENCY).collect().await;
    let mut rows = Vec::new();
    let mut per_minute = 0;
    for (name, answer) in names.iter().zip(answers) {
        let (queues, rate) = match answer {
            Err(GatewayError::TopicNotFound(_)) => continue,
            Err(GatewayError::Forbidden(_)) if !is_named => continue,
            answer => answer?,
        };
        rows.extend((0..).zip(queues).map(|(queue, row)| (name.local(), queue, row)));
        per_minute += rate;
    }
    Ok(offset_table(rows, &format!("\"consumeTps\":{:.2},", per_minute as f64 / 60.0)))
}

pub(super) async fn groups_of_topic(caller: &Caller, request: &Command) -> Result<Command> {
    let stats = caller.topic(request.fields.get("topic"))?.handle.stats().await?;
    let groups = stats.subscriptions.keys().filter(|name| names::group(name).is_ok());
    Ok(Command::with_json(&json!({ "groupList": Vec::from_iter(groups) })))
}

pub(super) async fn connections(caller: &Caller, request: &Command) -> Result<Command> {
    let group = names::group(request.fields.get("consumerGroup"))?;
    let retry_topic = Resource::Topic(caller.topic(&format!("{RETRY_PREFIX}{group}"))?.name.clone());
    caller.client.session.check(Permission::Topic(TopicOperation::GetStats), &retry_topic)?;
    let answer = members::call(caller, group.as_str(), Request::Members).await?;
    let offline = || ResponseCode::ConsumerNotOnline.with(format!("the consumer group[{group}] not online"));
    let first = answer.descriptions.first().ok_or_else(offline)?;
    let connections = answer.members.iter().zip(&answer.descriptions).map(
        |(id, it)| json!({ "clientId": id, "clientAddr": it.address, "language": "OTHER", "version": it.version }),
    );
    Ok(Command::with_json(&json!({
        "connectionSet": Vec::from_iter(connections),
        "consumeType": if first.is_pulling { "CONSUME_ACTIVELY" } else { "CONSUME_PASSIVELY" },
        "messageModel": if first.is_broadcasting { "BROADCASTING" } else { "CLUSTERING" },
    })))
}

/// Where a reset moves one queue. Without `isForce`, it only moves backwards.
async fn reset_target(reader: &Reader, request: &Command, queue: u32) -> Result<u64> {
    let fields = &request.fields;
    let bounds = reader.bounds(queue).await?;
    if let Some(offset) = fields.optional::<i64>("offset")?.and_then(|it| u64::try_from(it).ok()) {
        let is_stored = (bounds.start..=bounds.end).contains(&offset);
        return ResponseCode::SystemError
            .unless(is_stored, "the offset is outside the queue")
            .map(|()| offset);
    }
    let target = match u64::try_from(fields.required::<i64>("timestamp")?) {
        Ok(time_ms) => reader.index_at(queue, time_ms).await?,
        Err(_) => bounds.end,
    };
    let limit = if fields.get("isForce") == "false" { reader.committed(queue).await? } else { None };
    Ok(target.min(limit.unwrap_or(target)))
}

/// Moves a group's offsets, and notifies its running consumers, which apply the reset at their next pull.
///
/// The first commit serves a consumer that takes over a queue during the reset. The second one overwrites what
/// consumers committed before the notification reached them.
pub(super) async fn reset(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    cx.peer.deps.core.require_level(Level::TENANT_ISOLATION, "a reset through mqadmin").await?;
    let group = names::group(request.fields.get("group"))?;
    let topic = caller.topic(request.fields.get("topic"))?;
    let count = topics::existing_queue_count(&topic).await?;
    let reader = topic.handle.reader(&cx.peer.client, Some(group.clone())).await?;
    let retry_topic = caller.topic(&format!("{RETRY_PREFIX}{group}"))?;
    let is_known = topic.handle.stats().await?.subscriptions.contains_key(group.as_str())
        || topics::queue_count(&retry_topic).await?.is_some();
    ResponseCode::GroupNotFound.unless(is_known, "the group does not exist")?;
    let only = request.fields.optional::<i64>("queueId")?.and_then(|it| u32::try_from(it).ok());
    let mut offsets = Vec::new();
    for queue in only.map_or(0..count, |queue| queue..queue.saturating_add(1)) {
        offsets.push((queue, reset_target(&reader, request, queue).await?));
    }
    let name = &topic.resource.name;
    let commit = || {
        futures::future::try_join_all(offsets.iter().map(|(queue, offset)| reader.commit(*queue, *offset)))
    };
    commit().await?;
    members::call(caller, group.as_str(), Request::Tell(Event::Reset(name.clone(), offsets.clone()))).await?;
    commit().await?;
    Ok(offset_table(offsets.into_iter().map(|(queue, offset)| (name.as_str(), queue, offset.into())), ""))
}
