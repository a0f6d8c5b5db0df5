//! `basic.consume`, `basic.cancel` and `basic.get`.

use super::context::{Context, arguments};
use super::declare::refuse_stream;
use super::deliveries::{Deliveries, STREAM_OFFSET, Subscriber, UNACKED_MAX, consumer_key};
use crate::error::{Exception, ReplyCode};
use crate::names::{self, REPLY_QUEUE_PREFIX, REPLY_TO};
use crate::presence;
use crate::queue::{ConsumerOptions, Start};
use crate::topology::{Queue, QueueEntry, age_ms, consumer_timeout};
use crate::wire::{Table, Value};
use amq_protocol::protocol::basic::{AMQPMethod, Consume, GetEmpty};
use geminga_broker_auth::TopicOperation;
use geminga_common::metrics::Counted;
use std::sync::Arc;

fn priority(arguments: Table<'_>) -> Result<i64, Exception> {
    let priority = arguments.get("x-priority").map_or(Some(0), |value| value.integer());
    priority.ok_or_else(|| Exception::precondition("invalid arg 'x-priority': expected an integer"))
}

pub(crate) fn stream_start(offset: Value<'_>, now_ms: u64) -> Option<Start> {
    Some(match (offset.tag, offset.integer(), offset.text()) {
        (b'T', Some(seconds), _) => Start::Time(u64::try_from(seconds).ok()?.saturating_mul(1000)),
        (_, Some(index), _) => Start::Index(index.try_into().unwrap_or(0)),
        (.., Some("first")) => Start::Index(0),
        (.., Some("last")) => Start::Last,
        (.., Some("next")) => Start::Index(u64::MAX),
        (.., age) => Start::Time(now_ms.saturating_sub(age_ms(age?)?)),
    })
}

/// Where a consumer starts, if its queue is a stream.
fn start(
    cx: &Context<'_>,
    entry: &QueueEntry,
    arguments: Table<'_>,
    prefetch: usize,
    no_ack: bool,
) -> Result<Option<Start>, Exception> {
    let is_stream = entry.parsed().settings.is_stream;
    let is_refused =
        |name: &[u8]| name.starts_with(b"x-stream-") && !(is_stream && name == STREAM_OFFSET.as_bytes());
    if let Some((name, _)) = arguments.iter().find(|(name, _)| is_refused(name)) {
        return Err(Exception::precondition(format!(
            "arg '{}' is not supported by this queue",
            String::from_utf8_lossy(name)
        )));
    }
    match (is_stream, no_ack, prefetch) {
        (false, ..) => return Ok(None),
        (_, true, _) => {
            return Err(ReplyCode::NotImplemented.with("the consumer of a stream must acknowledge"));
        }
        (.., 0) => return Err(Exception::precondition("the consumer of a stream needs a prefetch count")),
        _ => {}
    }
    let invalid = || {
        Exception::precondition(
            "invalid arg 'x-stream-offset': expected first, last, next, an offset, a timestamp or an age",
        )
    };
    let offset = arguments.get(STREAM_OFFSET).unwrap_or(Value::string("next"));
    stream_start(offset, cx.core.clock().wall_ms()).map(Some).ok_or_else(invalid)
}

/// Direct replies go through an exclusive queue that ends with its consumer.
async fn declare_reply_queue(
    cx: &mut Context<'_>,
    deliveries: &mut Deliveries,
    no_ack: bool,
) -> Result<Arc<QueueEntry>, Exception> {
    if !no_ack || deliveries.reply_queue.is_some() {
        return Err(Exception::precondition("a channel may have one reply consumer, which must set no-ack"));
    }
    let name = deliveries.reply_queue.insert(names::generate(REPLY_QUEUE_PREFIX)).clone();
    Ok(cx.declare(Queue { name, auto_delete: true, owner: Some(cx.owner), ..Queue::default() }).await?.0)
}

/// Returns the consumer's tag.
pub(super) async fn consume(
    cx: &mut Context<'_>,
    deliveries: &mut Deliveries,
    queue: &str,
    consume: &Consume,
) -> Result<String, Exception> {
    let no_ack = consume.no_ack;
    let exclusive = consume.exclusive;
    let arguments = arguments(&consume.arguments)?;
    let priority = priority(arguments.table())?;
    let timeout = consumer_timeout(arguments.table())?;
    let tag = if consume.consumer_tag.is_empty() {
        names::generate("amq.ctag-")
    } else {
        consume.consumer_tag.to_string()
    };
    if tag.contains('\0') || deliveries.consumers.values().any(|other| other.tag == tag) {
        return Err(ReplyCode::NotAllowed.with(format!("consumer tag '{tag}' is invalid or in use")));
    }
    let too_many =
        || ReplyCode::NotAllowed.with(format!("a connection may have {} consumers", cx.consumers.limit()));
    let _counted = (cx.consumers.try_take(1).ok_or_else(too_many)?, Counted::new(&cx.metrics.consumers));
    let entry = match queue {
        REPLY_TO => declare_reply_queue(cx, deliveries, no_ack).await?,
        _ => cx.queue(queue, TopicOperation::Consume).await?,
    };
    let (prefetch, credit) = deliveries.new_prefetch(no_ack);
    let key = consumer_key(deliveries.channel, cx.core.next_id());
    let start = start(cx, &entry, arguments.table(), prefetch.limit, no_ack)?;
    let options = ConsumerOptions { exclusive, priority, credit, start };
    let consumer = cx.writer.call(cx.handle(&entry).consume(options, &cx.inbox, key)).await?;
    let queue = entry.declared.name.clone();
    let timeout = timeout.or(entry.parsed().consumer_timeout);
    let is_of_stream = start.is_some();
    let listed = presence::Consumer {
        tag: tag.clone(),
        queue: queue.clone(),
        arguments,
        no_ack,
        exclusive,
        prefetch: prefetch.limit,
        timeout,
    };
    let _listed = cx.listed.parts.insert((deliveries.channel, key), Some(listed));
    deliveries.consumers.insert(
        key,
        Subscriber {
            tag: tag.clone(),
            queue,
            consumer,
            no_ack,
            prefetch,
            timeout,
            is_of_stream,
            _counted,
            _listed,
        },
    );
    Ok(tag)
}

pub(super) async fn get(
    cx: &mut Context<'_>,
    deliveries: &mut Deliveries,
    queue: &str,
    no_ack: bool,
) -> Result<(), Exception> {
    if deliveries.unacked.len() >= UNACKED_MAX {
        return Err(Exception::precondition(format!(
            "the channel has {UNACKED_MAX} unacknowledged messages"
        )));
    }
    let entry = cx.queue(queue, TopicOperation::Consume).await?;
    refuse_stream(&entry, "basic.get")?;
    let handle = cx.handle(&entry);
    // The request can wait behind publishes.
    let found = tokio::select! {
        biased;
        refusal = cx.access.consume_revoked(queue) => return Err(refusal),
        found = cx.writer.call(handle.get()) => found?,
    };
    match found {
        Some((delivery, remaining)) => {
            deliveries.answer_get(cx, delivery, remaining, no_ack, entry.parsed().consumer_timeout)
        }
        None => cx.writer.out.basic(deliveries.channel, AMQPMethod::GetEmpty(GetEmpty {})),
    }
    Ok(())
}

/// Completes when the queue has removed the consumer. An unknown tag is no error.
pub(super) async fn cancel(
    cx: &mut Context<'_>,
    deliveries: &mut Deliveries,
    tag: &str,
) -> Result<(), Exception> {
    let Some((&key, subscriber)) = deliveries.consumers.iter().find(|(_, it)| it.tag == tag) else {
        return Ok(());
    };
    let queue = subscriber.consumer.queue().clone();
    deliveries.cancel(key);
    cx.writer.call(async { Ok::<_, Exception>(queue.stats().await) }).await.map(drop)
}
