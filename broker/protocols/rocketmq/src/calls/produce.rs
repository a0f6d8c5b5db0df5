//! Sends messages, and recalls timed ones.

use super::check_back::CheckBack;
use super::transactions;
use crate::client::{Client, OpenTopic};
use crate::grpc::{Output, decode};
use crate::handles::Recall;
use crate::message::{ID, REAL_TOPIC, property, set_property, to_stored};
use crate::metrics::Counter;
use crate::timers::Target;
use crate::validation::decode_batch;
use crate::wire::{
    Code, Message, MessageType, RecallMessageRequest, RecallMessageResponse, SendMessageResponse,
    SendResultEntry, Status, ok,
};
use bytes::Bytes;
use geminga_broker_auth::Resource;
use geminga_broker_gateway as lease;
use geminga_broker_rules::quota::Arrival;
use geminga_common::checksum::crc32c;

pub(super) async fn send(client: &Client, check_back: &CheckBack, request: Bytes) -> Result<Output, Status> {
    let (kind, mut messages) =
        decode_batch(request, client.deps.core.config().max_message(), client.now_ms())?;
    let topic = client.topic(messages[0].topic.as_ref())?;
    let settings = topic.send_settings()?;
    if !settings.accepted_types().contains(&kind) {
        let text = format!("topic {} does not accept {} messages", topic.name, kind.as_str_name());
        return Err(Code::MessagePropertyConflictWithType.with(text));
    }
    let id_of =
        |it: &Message| it.system_properties.as_ref().map(|it| it.message_id.clone()).unwrap_or_default();
    let entry = |message: &Message| SendResultEntry {
        status: ok(),
        message_id: id_of(message),
        // RocketMQ sets it for every kind of message.
        transaction_id: id_of(message),
        ..SendResultEntry::default()
    };
    let mut entries: Vec<_> = messages.iter().map(entry).collect();
    if kind == MessageType::Transaction {
        entries[0].transaction_id = Box::pin(transactions::begin(client, &topic, messages.remove(0))).await?;
        if client.add_produced(&topic, true) {
            check_back.resume(topic.name.namespace());
        }
    } else if kind == MessageType::Delay && settings.appends_when_due {
        let message = to_stored(messages.remove(0));
        let partitions = topic.publisher().await?.partitions()?;
        let partition = crc32c(entries[0].message_id.as_bytes()) % partitions;
        let (index, handle) =
            Box::pin(append_when_due(client, &topic, partition, Arrival::New, message)).await?;
        entries[0].offset = index as i64;
        entries[0].recall_handle = handle;
    } else {
        let stored: Vec<_> = messages.into_iter().map(to_stored).collect();
        let published = topic.publish(Arrival::New, &stored).await?;
        entries.iter_mut().zip(published.index..).for_each(|(entry, index)| entry.offset = index as i64);
        if let Some((position, due_ms)) = published.position.zip(stored[0].deliver_at_ms) {
            let recall = Recall {
                partition: published.partition,
                position,
                due_ms,
                message_id: &entries[0].message_id,
            };
            entries[0].recall_handle = recall.handle(topic.name.as_str());
        }
    }
    client.deps.metrics.count(Counter::Received, entries.len());
    Ok(Output::of(&SendMessageResponse { status: ok(), entries }))
}

/// Stores a message outside its topic until its delivery time. Returns its index there, and its recall handle.
pub(crate) async fn append_when_due(
    client: &Client,
    topic: &OpenTopic,
    partition: u32,
    arrival: Arrival,
    mut message: lease::Message,
) -> Result<(u64, String), Status> {
    set_property(&mut message, REAL_TOPIC, topic.name.local());
    transactions::check_later_publish(client, topic, &message).await?;
    let message_id = &property(&message, ID).unwrap_or_default().to_owned();
    let due_ms = message.deliver_at_ms.unwrap_or(0);
    let target = Target { topic: topic.name.clone(), partition };
    let stored = client.deps.timers.store(&topic.timer_writer, arrival, &target, message).await?;
    let recall =
        |position| Recall { partition: partition | Recall::IN_TIMER_TOPIC, position, due_ms, message_id };
    Ok((stored.index, stored.position.map(|it| recall(it).handle(topic.name.as_str())).unwrap_or_default()))
}

pub(super) async fn recall(client: &Client, request: Bytes) -> Result<Output, Status> {
    let request: RecallMessageRequest = decode(request)?;
    let message_id = cancel(client, &*client.topic(request.topic.as_ref())?, &request.recall_handle).await?;
    Ok(Output::of(&RecallMessageResponse { status: ok(), message_id }))
}

/// Recalls a timed message, and returns its id.
pub(crate) async fn cancel(client: &Client, topic: &OpenTopic, handle: &str) -> Result<String, Status> {
    let Recall { partition, position, due_ms, message_id } = Recall::parse(handle, topic.name.as_str())
        .ok_or_else(|| Code::BadRequest.with("not a recall handle of this topic"))?;
    let is_cancelled = match partition.checked_sub(Recall::IN_TIMER_TOPIC) {
        Some(partition) => {
            client.session.check(transactions::PRODUCE, &Resource::Topic(topic.name.clone()))?;
            client
                .deps
                .timers
                .recall(&Target { topic: topic.name.clone(), partition }, position, message_id)
                .await?
        }
        None => topic.handle.cancel_delayed(partition, position, (ID, message_id)).await?,
    };
    // A repeated recall cancels nothing, and succeeds as in RocketMQ.
    Code::BadRequest.unless(is_cancelled || client.now_ms() < due_ms, "the message is already due")?;
    Ok(message_id.to_owned())
}
