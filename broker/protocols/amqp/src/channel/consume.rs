//! `basic.consume`, `basic.cancel` and `basic.get`.

use super::context::{Context, arguments};
use super::deliveries::{Deliveries, Subscriber, UNACKED_MAX, consumer_key};
use crate::error::{Exception, ReplyCode};
use crate::names::{self, REPLY_QUEUE_PREFIX, REPLY_TO};
use crate::topology::{Queue, QueueEntry};
use amq_protocol::protocol::basic::{AMQPMethod, Consume, GetEmpty};
use geminga_broker_auth::TopicOperation;
use geminga_broker_queue::ConsumerOptions;
use std::sync::Arc;

fn priority(consume: &Consume) -> Result<i64, Exception> {
    let arguments = arguments(&consume.arguments)?;
    if arguments
        .table()
        .iter()
        .any(|(name, _)| name.starts_with(b"x-stream-") || name == b"x-consumer-timeout")
    {
        return Err(Exception::precondition("x-stream-* and x-consumer-timeout are not supported"));
    }
    let priority = arguments.table().get("x-priority").map_or(Some(0), |value| value.integer());
    priority.ok_or_else(|| Exception::precondition("invalid arg 'x-priority': expected an integer"))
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
    let (no_ack, priority) = (consume.no_ack, priority(consume)?);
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
    let _counted = (cx.consumers.try_take(1).ok_or_else(too_many)?, cx.metrics.consumers.clone());
    let entry = match queue {
        REPLY_TO => declare_reply_queue(cx, deliveries, no_ack).await?,
        _ => cx.queue(queue, TopicOperation::Consume).await?,
    };
    let (prefetch, credit) = deliveries.new_prefetch(no_ack);
    let key = consumer_key(deliveries.channel, cx.core.next_id());
    let options = ConsumerOptions { exclusive: consume.exclusive, priority, credit };
    let consumer = cx.writer.call(cx.handle(&entry).consume(options, &cx.inbox, key)).await?;
    let queue = entry.declared.name.clone();
    deliveries
        .consumers
        .insert(key, Subscriber { tag: tag.clone(), queue, consumer, no_ack, prefetch, _counted });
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
    let handle = cx.handle(&entry);
    // The request can wait behind publishes.
    let found = tokio::select! {
        biased;
        refusal = cx.access.consume_revoked(queue) => return Err(refusal),
        found = cx.writer.call(handle.get()) => found?,
    };
    match found {
        Some((delivery, remaining)) => deliveries.answer_get(cx, delivery, remaining, no_ack),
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
