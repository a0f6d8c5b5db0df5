//! Copies failed messages to their group's retry topic, and after the last attempt to its dead-letter topic.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::{Command, Fields};
use super::message::{DELAY_LEVEL, REAL_QUEUE, level_ms, stored_name};
use super::record::{Locator, OffsetId};
use super::topics::ensure_for_group;
use crate::calls::append_when_due;
use crate::client::OpenTopic;
use crate::message::{
    ID, REAL_TOPIC, RECONSUMED, TYPE, identified, is_timed, number, property, set_property,
};
use crate::metrics::Counter;
use crate::names;
use crate::timers::Target;
use futures::future::try_join_all;
use geminga_broker_auth::TopicOperation;
use geminga_broker_catalog::reserved::{DEAD_LETTER_PREFIX, RETRY_PREFIX};
use geminga_broker_gateway::{Delivery, Fetch, Message};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// RocketMQ's default, for clients that send no limit.
const RECONSUMED_MAX: i32 = 16;
/// The level of the first retry, which is 10 s.
const FIRST_LEVEL: i32 = 3;

async fn topic_of(
    caller: &Caller,
    prefix: &str,
    group: &str,
    operation: TopicOperation,
) -> Result<Arc<OpenTopic>> {
    let topic = caller.topic(&format!("{prefix}{}", names::group(group)?))?;
    ensure_for_group(caller, &topic, operation).await.map(|()| topic)
}

fn set_default(message: &mut Message, name: &str, value: impl ToString) {
    let name = stored_name(name);
    if property(message, &name).is_none() {
        set_property(message, &name, value);
    }
}

async fn message_at(
    source: &OpenTopic,
    group: &str,
    Locator { queue, index, .. }: Locator,
) -> Result<Message> {
    let reader = source.reader(group, false).await?;
    let fetch = Fetch { from: index, messages_max: 1, ..Fetch::default() };
    let mut fetched = reader.handle.fetch(queue, fetch).await.map_err(|error| source.failed(error))?;
    let found = fetched.deliveries.pop().filter(|it| it.index == index);
    found.map(identified).ok_or_else(|| ResponseCode::SystemError.with("no message has this offset"))
}

/// Finds the message that a client returns, and its topic. A listener may have changed the topic that the request names, so
/// the message's id decides. After an error, the client sends the message to the retry topic itself.
async fn returned(caller: &Caller, fields: &Fields, locator: Locator) -> Result<(Arc<OpenTopic>, Message)> {
    let group = names::group(fields.get("group"))?;
    let retry_topic = format!("{RETRY_PREFIX}{group}");
    let named = fields.get("originTopic");
    let consumer = caller.consumer(group.as_str());
    let subscribed = consumer.iter().flat_map(|it| it.subscriptions.keys()).map(String::as_str);
    let mut candidates: Vec<_> = subscribed.filter(|it| *it != retry_topic).collect();
    let id = fields.get("originMsgId");
    let is_certain = locator.is_retry || candidates == [named] || (id.is_empty() && candidates.len() == 1);
    if locator.is_retry {
        candidates = vec![&retry_topic];
    } else if candidates.is_empty() || (!id.is_empty() && !candidates.contains(&named)) {
        // The consumer may have unsubscribed while it held the message.
        candidates.push(named);
    }
    candidates.sort_by_key(|it| *it != named);
    let mut refusal = ResponseCode::SystemError.with("no topic of the group has this message at this offset");
    for name in candidates {
        let is_meant = |message: &Message| {
            is_certain || if id.is_empty() { name == named } else { property(message, ID) == Some(id) }
        };
        let read = async {
            let source = caller.topic(name)?;
            message_at(&source, group.as_str(), locator).await.map(|message| (source, message))
        };
        match read.await {
            Ok((source, message)) if is_meant(&message) => return Ok((source, message)),
            Ok(_) => {}
            Err(error) => refusal = error,
        }
    }
    Err(refusal)
}

pub(super) async fn send_back(cx: &Context, caller: &Caller, request: &Command) -> Result<Command> {
    let fields = &request.fields;
    let group = fields.get("group");
    let offset = fields.required("offset")?;
    let level = fields.required::<i32>("delayLevel")?;
    let (source, mut message) = returned(caller, fields, Locator::of_offset(offset)).await?;
    let reconsumed = number(&message, RECONSUMED);
    set_default(&mut message, "RETRY_TOPIC", &source.resource.name);
    set_default(&mut message, "ORIGIN_MESSAGE_ID", OffsetId(cx.local, offset));
    set_property(&mut message, RECONSUMED, reconsumed.saturating_add(1));
    set_property(&mut message, &stored_name("WAIT"), false);
    if is_timed(&message) {
        message.properties.retain(|(name, _)| name != TYPE);
    }
    let arrival = caller.client.deps.core.arrival_of_copy(source.name.tenant());
    if level < 0 || reconsumed >= fields.optional("maxReconsumeTimes")?.unwrap_or(RECONSUMED_MAX) {
        dead_letter_topic(caller, group, &mut message, 0).await?.publish(arrival, &[message]).await?;
        return Ok(Command::default());
    }
    let topic = topic_of(caller, RETRY_PREFIX, group, TopicOperation::Produce).await?;
    let level = if level == 0 { reconsumed.saturating_add(FIRST_LEVEL) } else { level };
    message.deliver_at_ms = Some(caller.client.now_ms() + level_ms(level));
    message.properties.retain(|(name, _)| !name.starts_with("rocketmq.system.TIMER_DEL"));
    set_property(&mut message, DELAY_LEVEL, level);
    set_property(&mut message, REAL_QUEUE, 0);
    append_when_due(&caller.client, &topic, 0, arrival, message).await?;
    Ok(Command::default())
}

/// Makes a message a dead letter with the delay level that RocketMQ gives it, and returns its topic.
async fn dead_letter_topic(
    caller: &Caller,
    group: &str,
    message: &mut Message,
    level: i32,
) -> Result<Arc<OpenTopic>> {
    let topic = topic_of(caller, DEAD_LETTER_PREFIX, group, TopicOperation::Produce).await?;
    message.deliver_at_ms = None;
    set_property(message, DELAY_LEVEL, level);
    caller.client.deps.metrics.count(Counter::DeadLettered, 1);
    Ok(topic)
}

/// The topic for a message that a client sends to a retry topic itself. An orderly consumer does that after its last
/// attempt, and any other if it could not send the message back.
pub(super) async fn target_of_sent(
    caller: &Caller,
    group: &str,
    message: &mut Message,
    limit: Option<i32>,
) -> Result<Arc<OpenTopic>> {
    let is_orderly = caller.consumer(group).is_some_and(|it| it.membership.is_orderly.load(Relaxed));
    if is_orderly || number(message, RECONSUMED) > limit.unwrap_or(RECONSUMED_MAX) {
        return dead_letter_topic(caller, group, message, -1).await;
    }
    topic_of(caller, RETRY_PREFIX, group, TopicOperation::Produce).await
}

/// Passes the messages that another protocol has delayed in their topic to the group's retry topic, when they are due.
/// That is part of consuming them, so it needs no permission to produce.
pub(super) async fn defer(
    caller: &Caller,
    group: &str,
    source: &OpenTopic,
    early: Vec<Delivery>,
) -> Result<()> {
    let topic = topic_of(caller, RETRY_PREFIX, group, TopicOperation::Lookup).await?;
    let target = Target { topic: topic.name.clone(), partition: 0 };
    let arrival = caller.client.deps.core.arrival_of_copy(source.name.tenant());
    let copies = early.into_iter().map(identified).map(|mut message| {
        set_property(&mut message, &stored_name("RETRY_TOPIC"), &source.resource.name);
        set_property(&mut message, REAL_TOPIC, topic.name.local());
        caller.client.deps.timers.store(&topic.timer_writer, arrival, &target, message)
    });
    Ok(try_join_all(copies).await.map(drop)?)
}
