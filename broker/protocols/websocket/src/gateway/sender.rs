//! Sends the messages of one partition in order, and repeats the unanswered ones on a new channel when the
//! partition moves or its owner fails.

use super::connect::{ATTACH_TIMEOUT, Attachment, Gateway};
use super::frames::{EntryId, Frame, Role};
use super::unpack::{BATCH_MAX, MessageId};
use crate::error::Failure;
use axum::http::StatusCode;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::future::OptionFuture;
use geminga_broker_schema::SchemaVersion;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_proto::compression::compress;
use geminga_proto::payload::encode_payload;
use geminga_proto::pulsar::{CompressionType, MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

/// The size at which a batch is full, as in the Java client.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// An upper bound on what a message adds to a batch besides its payload and its own metadata.
const MEMBER_OVERHEAD: usize = 32;

/// The pause after a channel has ended. An owner that cannot store messages may still accept the producer.
const RESEND_PAUSE: Duration = Duration::from_millis(50);

/// A message to publish. A sequence id of 0 means none, unless the publisher's options say otherwise.
pub struct NewMessage {
    /// The message's metadata.
    pub metadata: MessageMetadata,
    /// The uncompressed payload.
    pub payload: Bytes,
}

/// The limits of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Batching {
    /// The most messages in a batch.
    pub messages_max: usize,
    /// How long a batch waits to fill.
    pub delay: Duration,
}

pub(super) struct SenderOptions {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) first_sequence_id: Option<u64>,
    pub(super) compression: CompressionType,
    pub(super) batching: Option<Batching>,
}

pub(super) struct Outgoing {
    pub(super) message: NewMessage,
    pub(super) needs_sequence_id: bool,
    pub(super) deadline: Option<Instant>,
    pub(super) reply: oneshot::Sender<Result<MessageId, Failure>>,
}

pub(super) struct Sender {
    gateway: Gateway,
    topic: TopicName,
    options: Arc<SenderOptions>,
    attachment: Option<Attachment>,
    /// The messages of each unanswered entry, oldest first.
    pending: VecDeque<Vec<Outgoing>>,
    next_sequence_id: u64,
}

impl Sender {
    pub(super) fn new(
        gateway: Gateway,
        topic: TopicName,
        options: Arc<SenderOptions>,
        attachment: Option<Attachment>,
    ) -> Self {
        let next_sequence_id = options.first_sequence_id.unwrap_or(0);
        Self { gateway, topic, options, attachment, pending: VecDeque::new(), next_sequence_id }
    }

    /// Runs until `queue` is closed and all its messages are answered.
    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<Outgoing>) {
        let mut is_open = true;
        while is_open || !self.pending.is_empty() {
            let deadline = self.pending.front().and_then(|entry| entry[0].deadline);
            if self.attachment.is_none() && !self.pending.is_empty() {
                self.attach(deadline).await;
                continue;
            }
            let answer = OptionFuture::from(self.attachment.as_mut().map(|it| it.channel.receive()));
            tokio::select! {
                biased;
                Some(answer) = answer => match answer {
                    Ok((Frame::Sent(result), _)) => self.answer_oldest(&result),
                    _ => {
                        self.attachment = None;
                        tokio::time::sleep(RESEND_PAUSE).await;
                    }
                },
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => {
                    let reason = "the message was not confirmed within the send timeout; it may have been stored";
                    self.fail_all(&Failure::temporary(format!("{}: {reason}", Code::TIMED_OUT)));
                }
                first = queue.recv(), if is_open => match first {
                    Some(first) => self.add(first, &mut queue).await,
                    None => is_open = false,
                },
            }
        }
        OptionFuture::from(self.attachment.map(|attachment| attachment.channel.finish())).await;
    }

    async fn attach(&mut self, deadline: Option<Instant>) {
        let until = deadline.unwrap_or_else(|| Instant::now() + ATTACH_TIMEOUT);
        match self.gateway.attach(&self.topic, &self.options.role, until, true).await {
            Ok(attachment) => {
                self.attachment = Some(attachment);
                std::mem::take(&mut self.pending).into_iter().for_each(|entry| self.send(entry));
            }
            Err(failure) if failure.is_temporary && deadline.is_none() => {}
            Err(failure) => self.fail_all(&failure),
        }
    }

    /// Sends a message, with batching together with those that follow within the delay.
    async fn add(&mut self, first: Outgoing, queue: &mut mpsc::Receiver<Outgoing>) {
        let Some(batching) = self.options.batching else { return self.send(vec![first]) };
        let core = &self.gateway.core;
        let bytes_max = BATCH_BYTES_MAX.min(core.size_limits().announced(core.clock().mono()) / 2);
        // A delayed message is never batched, because an entry has one delivery time.
        let size = |NewMessage { metadata, payload }: &NewMessage| match metadata.deliver_at_time {
            Some(_) => bytes_max,
            None => metadata.encoded_len() + payload.len() + MEMBER_OVERHEAD,
        };
        let (until, mut bytes, mut batch) =
            (Instant::now() + batching.delay, size(&first.message), vec![first]);
        while batch.len() < batching.messages_max
            && bytes < bytes_max
            && let Ok(Some(next)) = timeout_at(until, queue.recv()).await
        {
            if bytes + size(&next.message) > bytes_max {
                self.send(std::mem::take(&mut batch));
                bytes = 0;
            }
            bytes += size(&next.message);
            batch.push(next);
        }
        self.send(batch);
    }

    fn send(&mut self, mut entry: Vec<Outgoing>) {
        if let Some(attachment) = &self.attachment {
            let stored = attachment.last_sequence_id.filter(|_| self.options.first_sequence_id.is_none());
            let lowest = stored.and_then(|last| u64::try_from(last).ok()).map_or(0, |last| last + 1);
            for Outgoing { message, needs_sequence_id, .. } in &mut entry {
                // A repeated message keeps its id, so that deduplication recognises it.
                if std::mem::take(needs_sequence_id) {
                    message.metadata.sequence_id = self.next_sequence_id.max(lowest);
                }
                self.next_sequence_id =
                    self.next_sequence_id.max(message.metadata.sequence_id.saturating_add(1));
            }
            match encode(&self.options, attachment.schema_version, &entry) {
                Ok((frame, bytes)) => attachment.channel.outbox.push_with_body(&frame, &bytes),
                Err(failure) => return self.answer(entry, &Err(failure)),
            }
        }
        self.pending.push_back(entry);
    }

    fn answer_oldest(&mut self, result: &Result<EntryId, Failure>) {
        if let Some(entry) = self.pending.pop_front() {
            self.answer(entry, result);
        }
    }

    fn answer(&self, entry: Vec<Outgoing>, result: &Result<EntryId, Failure>) {
        let (partition, size) = (self.topic.partition_index(), entry.len() as u32);
        for (outgoing, index) in entry.into_iter().zip(0..) {
            let batch = (size > 1).then_some((index, size));
            drop(outgoing.reply.send(result.clone().map(|entry| MessageId { partition, entry, batch })));
        }
    }

    /// Fails all unanswered messages, and drops the channel on which their answers could still arrive.
    fn fail_all(&mut self, failure: &Failure) {
        self.attachment = None;
        while !self.pending.is_empty() {
            self.answer_oldest(&Err(failure.clone()));
        }
    }
}

fn encode(
    options: &SenderOptions,
    schema_version: Option<u64>,
    entry: &[Outgoing],
) -> Result<(Frame, BytesMut), Failure> {
    let first = &entry[0].message;
    let (mut metadata, mut payload) = (first.metadata.clone(), first.payload.clone());
    if let [_, .., last] = entry {
        (metadata.properties, metadata.event_time) = (Vec::new(), None);
        metadata.num_messages_in_batch = Some(entry.len() as i32);
        metadata.highest_sequence_id = Some(last.message.metadata.sequence_id);
        payload = encode_batch(entry);
    }
    metadata.producer_name.clone_from(&options.name);
    metadata.schema_version = schema_version.map(|version| SchemaVersion(version).to_bytes());
    // An encrypted dead letter keeps the size, codec and batch of its original.
    if metadata.encryption_keys.is_empty() {
        metadata.uncompressed_size = Some(payload.len() as u32);
    }
    if options.compression != CompressionType::None {
        metadata.compression = Some(options.compression as i32);
        let compressed = compress(options.compression as i32, &payload);
        payload =
            compressed.map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error.to_string()))?.into();
    }
    let frame = Frame::Send {
        first: metadata.sequence_id,
        highest: metadata.highest_sequence_id,
        messages: metadata.num_messages_in_batch().clamp(1, BATCH_MAX as i32) as u32,
        publish_ms: metadata.publish_time,
        is_delayed: metadata.deliver_at_time.is_some(),
        encrypted: !metadata.encryption_keys.is_empty(),
    };
    let mut bytes = BytesMut::new();
    encode_payload(&metadata, &payload, &mut bytes);
    Ok((frame, bytes))
}

fn encode_batch(entry: &[Outgoing]) -> Bytes {
    let mut batch = BytesMut::new();
    for NewMessage { metadata, payload } in entry.iter().map(|outgoing| &outgoing.message) {
        let header = SingleMessageMetadata {
            properties: metadata.properties.clone(),
            partition_key: metadata.partition_key.clone(),
            payload_size: payload.len() as i32,
            null_value: metadata.null_value,
            event_time: metadata.event_time,
            sequence_id: Some(metadata.sequence_id),
            ..Default::default()
        };
        batch.put_u32(header.encoded_len() as u32);
        header.encode(&mut batch).expect("BytesMut grows as needed");
        batch.put_slice(payload);
    }
    batch.freeze()
}
