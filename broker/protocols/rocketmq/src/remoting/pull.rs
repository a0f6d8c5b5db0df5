//! Pulls, which read a queue from an offset. An offset is the index of a message in its partition.

use super::consumer::{Consumer, selector};
use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::{Command, Fields};
use super::message::PROPERTY_BYTES_MAX;
use super::record::{self, BODY_BYTES_MAX, Locator, Place};
use super::{retries, topics};
use crate::client::{OpenReader, OpenTopic};
use crate::message::{REAL_TOPIC, identified, property};
use crate::metrics::Counter;
use crate::validation::BATCH_MAX;
use geminga_broker_catalog::reserved::RETRY_PREFIX;
use geminga_broker_gateway::{Delivery, Fetch, Fetched};
use geminga_common::budget::Permit;
use std::time::Duration;

const HAS_COMMIT: i32 = 1;
const MAY_WAIT: i32 = 2;
const HAS_FILTER: i32 = 4;
const HAS_CLASS_FILTER: i32 = 8;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// About the size of a record without its body and its user's properties.
const USUAL_HEAD_BYTES: usize = 256;

/// A pull has its filter, or else the client's last heartbeat has it.
fn filter_of(fields: &Fields, flags: i32, consumer: Option<&Consumer>) -> Result<Option<String>> {
    ResponseCode::InvalidFilter.unless(flags & HAS_CLASS_FILTER == 0, "class filters are not supported")?;
    if flags & HAS_FILTER != 0 {
        return selector(fields.get("expressionType"), fields.get("subscription"));
    }
    let subscription = consumer.and_then(|it| it.subscriptions.get(fields.get("topic")));
    let subscription = subscription.ok_or_else(|| {
        ResponseCode::SubscriptionNotFound.with("no heartbeat on this connection has named the topic")
    })?;
    let is_current = subscription.version >= fields.optional("subVersion")?.unwrap_or(0);
    ResponseCode::SubscriptionOutdated.unless(is_current, "the last heartbeat has an older filter")?;
    subscription.selector.clone().map_err(|reason| ResponseCode::InvalidFilter.with(reason))
}

fn fetch_of(fields: &Fields, consumer: Option<&Consumer>) -> Result<Fetch> {
    let flags = fields.required::<i32>("sysFlag")?;
    let limit = |name| fields.optional::<i64>(name).map(|it| it.filter(|it| *it > 0));
    Ok(Fetch {
        from: fields.required::<i64>("queueOffset")?.max(0) as u64,
        messages_max: limit("maxMsgNums")?.unwrap_or(1).min(BATCH_MAX as i64) as u32,
        bytes_max: limit("maxMsgBytes")?.map_or(usize::MAX, |it| it as usize).min(RESPONSE_BYTES_MAX),
        message_bytes_max: Some(BODY_BYTES_MAX + PROPERTY_BYTES_MAX),
        wait: Duration::from_millis(
            limit("suspendTimeoutMillis")?.filter(|_| flags & MAY_WAIT != 0).unwrap_or(0) as u64,
        ),
        filter: filter_of(fields, flags, consumer)?,
        commit: limit("commitOffset")?.filter(|_| flags & HAS_COMMIT != 0).map(|it| it as u64),
    })
}

/// Prepares a queue for a client's first pull. A push consumer's subscription keeps the messages from then on.
async fn start(
    caller: &Caller,
    topic: &OpenTopic,
    reader: &OpenReader,
    queue: u32,
    position: Option<u64>,
) -> Result<()> {
    topics::adopt(caller, topic).await?;
    if let Some(index) = position {
        reader.handle.start_at(queue, index).await.map_err(|error| topic.failed(error))?;
    }
    reader.started.lock().insert(queue);
    Ok(())
}

/// Makes the client continue at an offset that an administrator has chosen.
async fn moved_to(topic: &OpenTopic, reader: &OpenReader, queue: u32, offset: u64) -> Result<Command> {
    let bounds = reader.handle.bounds(queue).await.map_err(|error| topic.failed(error))?;
    let mut response = Command::success().with("minOffset", bounds.start).with("maxOffset", bounds.end);
    response.code = ResponseCode::OffsetMoved as i32;
    Ok(response.with("nextBeginOffset", offset).with("suggestWhichBrokerId", 0))
}

pub(super) async fn pull(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    charge: &mut Option<Permit>,
) -> Result<Command> {
    let fields = &request.fields;
    let group = request.fields.get("consumerGroup");
    let topic = caller.topic(fields.get("topic"))?;
    let queue = fields.required("queueId")?;
    let consumer = caller.consumer(group);
    let fetch = fetch_of(fields, consumer.as_deref())?;
    let reader = topic.reader(group, true).await?;
    if let Some(reason) = consumer.as_ref().and_then(|it| it.refusal) {
        return Err(ResponseCode::NoPermission.with(reason));
    }
    let from = fetch.from;
    let reset = || consumer.as_ref()?.membership.resets.take(&topic.resource.name, queue, from);
    if let Some(offset) = reset() {
        return Box::pin(moved_to(&topic, &reader, queue, offset)).await;
    }
    let has_retries = consumer.as_ref().is_some_and(|it| it.has_retries);
    if !reader.started.lock().contains(&queue) {
        Box::pin(start(
            caller,
            &topic,
            &reader,
            queue,
            Some(fetch.commit.unwrap_or(from)).filter(|_| has_retries),
        ))
        .await?;
    }
    let Some(fetched) = cx.closed.run_until_cancelled(reader.handle.fetch(queue, fetch)).await else {
        return Ok(Command::default());
    };
    if let Some(offset) = reset() {
        return Box::pin(moved_to(&topic, &reader, queue, offset)).await;
    }
    let Fetched { mut deliveries, next, first, end } = fetched.map_err(|error| topic.failed(error))?;
    if has_retries {
        let now_ms = caller.client.now_ms();
        let is_early = |it: &mut Delivery| {
            it.message.deliver_at_ms > Some(now_ms) && property(&it.message, REAL_TOPIC).is_none()
        };
        let early: Vec<_> = deliveries.extract_if(.., is_early).collect();
        if !early.is_empty() {
            Box::pin(retries::defer(caller, group, &topic, early)).await?;
        }
    }
    let (code, next) = match from.clamp(first, end.max(first)) {
        moved if moved != from => (ResponseCode::OffsetMoved, moved),
        _ if !deliveries.is_empty() => (ResponseCode::Success, next),
        _ if next > from => (ResponseCode::NoMatchingMessage, next),
        _ => (ResponseCode::NoNewMessage, next),
    };
    let mut response = Command::success().with("minOffset", first).with("maxOffset", end);
    let bytes = deliveries.iter().map(|it| it.message.payload.len() + USUAL_HEAD_BYTES).sum::<usize>();
    *charge = cx.closed.run_until_cancelled(cx.budget.take(bytes as u64)).await;
    cx.peer.deps.metrics.count(Counter::Sent, deliveries.len());
    let mut body = Vec::with_capacity(bytes);
    let next = put_records(cx, &mut body, group, &topic.resource.name, queue, deliveries).unwrap_or(next);
    response.code = code as i32;
    response.body = body.into();
    Ok(response.with("nextBeginOffset", next).with("suggestWhichBrokerId", 0))
}

/// Appends the deliveries to a response's body. Returns the index of the first one that does not fit.
fn put_records(
    cx: &Context,
    body: &mut Vec<u8>,
    group: &str,
    topic: &str,
    queue: u32,
    deliveries: Vec<Delivery>,
) -> Option<u64> {
    let is_retry = topic.strip_prefix(RETRY_PREFIX) == Some(group);
    let cluster = &cx.peer.deps.core.config().cluster;
    for delivery @ Delivery { index, publish_ms: stored_ms, .. } in deliveries {
        let offset = Locator { is_retry, queue, index }.to_offset();
        let place = Place { cluster, host: cx.local, topic, queue, index, offset, stored_ms, is_half: false };
        let length = body.len();
        record::put(body, &identified(delivery), &place);
        // Bodies that gRPC's producers have compressed grow here.
        if length > 0 && body.len() > BODY_BYTES_MAX {
            body.truncate(length);
            return Some(index);
        }
    }
    None
}
