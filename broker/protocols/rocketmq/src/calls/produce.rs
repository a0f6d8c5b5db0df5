//! Sends messages, and recalls timed ones.

use super::check_back::CheckBack;
use super::transactions;
use crate::client::Client;
use crate::grpc::{Output, decode};
use crate::handles::Recall;
use crate::message::{ID, to_stored};
use crate::metrics::Counter;
use crate::validation::decode_batch;
use crate::wire::{
    Code, Message, MessageType, RecallMessageRequest, RecallMessageResponse, SendMessageResponse,
    SendResultEntry, Status, ok,
};
use bytes::Bytes;

pub(super) async fn send(client: &Client, check_back: &CheckBack, request: Bytes) -> Result<Output, Status> {
    let (kind, mut messages) =
        decode_batch(request, client.deps.core.config().max_message(), client.now_ms())?;
    let topic = client.topic(messages[0].topic.as_ref())?;
    let settings = topic.send_settings()?;
    if !settings.accepted_types().contains(&kind) {
        let text = format!("topic {} does not accept {} messages", topic.name, kind.as_str_name());
        return Err(Code::MessagePropertyConflictWithType.with(text));
    }
    let entry = |message: &Message| SendResultEntry {
        status: ok(),
        message_id: message.system_properties.as_ref().map(|it| it.message_id.clone()).unwrap_or_default(),
        ..SendResultEntry::default()
    };
    let mut entries: Vec<_> = messages.iter().map(entry).collect();
    if kind == MessageType::Transaction {
        entries[0].transaction_id =
            Box::pin(transactions::prepare(client, &topic, &settings, messages.remove(0))).await?;
        if client.add_produced(&topic, true) {
            check_back.resume(topic.name.namespace());
        }
    } else {
        let stored: Vec<_> = messages.into_iter().map(to_stored).collect();
        let published = topic.publish(&stored).await?;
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

pub(super) async fn recall(client: &Client, request: Bytes) -> Result<Output, Status> {
    let request: RecallMessageRequest = decode(request)?;
    let topic = client.topic(request.topic.as_ref())?;
    let Recall { partition, position, due_ms, message_id } =
        Recall::parse(&request.recall_handle, topic.name.as_str())
            .ok_or_else(|| Code::BadRequest.with("not a recall handle of this topic"))?;
    let is_cancelled = topic.handle.cancel_delayed(partition, position, (ID, message_id)).await?;
    // A repeated recall cancels nothing, and succeeds as in RocketMQ.
    Code::BadRequest.unless(is_cancelled || client.now_ms() < due_ms, "the message is already due")?;
    Ok(Output::of(&RecallMessageResponse { status: ok(), message_id: message_id.to_owned() }))
}
