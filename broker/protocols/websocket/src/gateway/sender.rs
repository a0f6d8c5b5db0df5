//! Batches and numbers the messages of one partition, and enforces their send timeout.

use super::connect::{ATTACH_TIMEOUT, Gateway};
use super::frames::{Attach, EntryId, Frame, Role};
use super::unpack::{BATCH_MAX, MessageId};
use crate::error::Failure;
use axum::http::StatusCode;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::future::OptionFuture;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Channel, Client, Key, Requests, RouteError, WithBody};
use geminga_broker_rules::TopicError;
use geminga_broker_schema::SchemaVersion;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use geminga_proto::compression::compress;
use geminga_proto::payload::encode_payload;
use geminga_proto::pulsar::{CompressionType, MessageMetadata, SingleMessageMetadata};
use prost::Message as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

/// The size at which a batch is full, as in the Java client.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// An upper bound on what a message adds to a batch besides its payload and its own metadata.
const MEMBER_OVERHEAD: usize = 32;
/// Messages without a send timeout wait for the holder of the name for this many attempts, which take about 10 s.
const REFUSALS_MAX: u32 = 40;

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

/// Dropping a sender abandons its unanswered messages.
pub(super) struct Sender {
    core: Arc<Core>,
    batching: Option<Batching>,
    channel: Channel<Producer>,
    answered: Arc<Notify>,
}

impl Sender {
    pub(super) fn new(
        gateway: &Gateway,
        topic: TopicName,
        options: Arc<SenderOptions>,
        running: watch::Receiver<()>,
    ) -> Self {
        let key = Key::Topic(topic.clone());
        let batching = options.batching;
        let answered = Arc::<Notify>::default();
        let producer = Producer {
            opening: gateway.opening(&topic, &options.role),
            attached: Err(Failure::not_ready_in_time(&topic)),
            next_sequence_id: options.first_sequence_id.unwrap_or(0),
            topic,
            options,
            first: None,
            refusals: 0,
            answered: answered.clone(),
            _running: running,
        };
        let channel = Channel::new(gateway.session.clone(), key, producer);
        Self { core: gateway.core.clone(), batching, channel, answered }
    }

    /// Attaches before the first message, and returns the schema's version.
    pub(super) async fn attach(&self, waits_for_name: bool) -> Result<Option<u64>, Failure> {
        let (reply, attached) = oneshot::channel();
        self.channel.with(|producer, _| producer.first = Some((reply, waits_for_name)));
        let result =
            self.core.storage_timer().timeout(ATTACH_TIMEOUT, attached).await.ok().and_then(Result::ok);
        result.unwrap_or_else(|| self.channel.with(|producer, _| producer.attached.clone()))
    }

    /// Runs until `queue` is closed and all its messages are answered.
    pub(super) async fn run(self, mut queue: mpsc::Receiver<Outgoing>) {
        let mut is_open = true;
        loop {
            let oldest = self.channel.with(Producer::expire);
            if !is_open && oldest.is_none() {
                return;
            }
            tokio::select! {
                () = self.answered.notified(), if !is_open => {}
                Some(()) = OptionFuture::from(oldest.flatten().map(sleep_until)) => {}
                first = queue.recv(), if is_open => match first {
                    Some(first) => self.add(first, &mut queue).await,
                    None => is_open = false,
                },
            }
        }
    }

    /// Sends a message, with batching together with those that follow within the delay.
    async fn add(&self, first: Outgoing, queue: &mut mpsc::Receiver<Outgoing>) {
        let Some(batching) = self.batching else { return self.send(vec![first]) };
        let core = &self.core;
        let bytes_max = BATCH_BYTES_MAX.min(core.size_limits().announced(core.clock().mono()) / 2);
        // A delayed message is never batched, because an entry has one delivery time.
        let size = |NewMessage { metadata, payload }: &NewMessage| match metadata.deliver_at_time {
            Some(_) => bytes_max,
            None => metadata.encoded_len() + payload.len() + MEMBER_OVERHEAD,
        };
        let until = Instant::now() + batching.delay;
        let mut bytes = size(&first.message);
        let mut batch = vec![first];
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

    fn send(&self, entry: Vec<Outgoing>) {
        self.channel.push(entry);
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.channel
            .with(|producer, entries| entries.end(producer, Failure::temporary("the producer is closed")));
    }
}

/// The schema's version, or why the producer is not attached.
type Attached = Result<Option<u64>, Failure>;

struct Producer {
    topic: TopicName,
    opening: Attach,
    options: Arc<SenderOptions>,
    attached: Attached,
    next_sequence_id: u64,
    /// Waits for the first attachment. With `true`, also while another client holds the name.
    first: Option<(oneshot::Sender<Attached>, bool)>,
    /// How often in a row another client has held the name.
    refusals: u32,
    answered: Arc<Notify>,
    _running: watch::Receiver<()>,
}

impl Producer {
    /// Fails all entries if the oldest is overdue. Returns its deadline if it remains.
    fn expire(&mut self, entries: &mut Requests<Self>) -> Option<Option<Instant>> {
        let deadline = entries.iter().next()?.1[0].deadline;
        if deadline.is_none_or(|at| Instant::now() < at) {
            return Some(deadline);
        }
        let reason = "the message was not confirmed within the send timeout; it may have been stored";
        let late = Failure::temporary(format!("{}: {reason}", Code::TIMED_OUT));
        entries.fail_all(self, self.attached.as_ref().err().unwrap_or(&late));
        None
    }

    fn answer(&self, entry: Vec<Outgoing>, result: &Result<EntryId, Failure>) {
        let partition = self.topic.partition_index();
        let size = entry.len() as u32;
        for (outgoing, index) in entry.into_iter().zip(0..) {
            let batch = (size > 1).then_some((index, size));
            drop(outgoing.reply.send(result.clone().map(|entry| MessageId { partition, entry, batch })));
        }
        self.answered.notify_one();
    }
}

impl Client for Producer {
    type Router = Session;
    type Open = Attach;
    type Request = Vec<Outgoing>;
    type Error = Failure;

    fn opening(&self) -> Attach {
        self.opening.clone()
    }

    fn command(&mut self, _: u64, entry: &mut Vec<Outgoing>) -> Result<WithBody<Frame>, Failure> {
        for Outgoing { message, needs_sequence_id, .. } in &mut *entry {
            // A repeated message keeps its id, so that deduplication recognises it.
            if std::mem::take(needs_sequence_id) {
                message.metadata.sequence_id = self.next_sequence_id;
            }
            self.next_sequence_id = self.next_sequence_id.max(message.metadata.sequence_id.saturating_add(1));
        }
        encode(&self.options, self.attached.clone()?, entry)
    }

    fn receive(&mut self, entries: &mut Requests<Self>, frame: WithBody<Frame>) -> Result<(), Failure> {
        match frame.0 {
            Frame::Attached { schema_version, last_sequence_id, .. } => {
                let stored = last_sequence_id.filter(|_| self.options.first_sequence_id.is_none());
                let lowest = stored.and_then(|last| u64::try_from(last).ok()).map_or(0, |last| last + 1);
                self.attached = Ok(schema_version);
                self.next_sequence_id = self.next_sequence_id.max(lowest);
                self.first.take().map(|(reply, _)| reply.send(Ok(schema_version)));
                entries.resend(self, |_| true);
            }
            Frame::Sent(result) => self.answer(entries.remove_oldest().unwrap_or_default(), &result),
            Frame::Closed(failure) => return Err(failure),
            _ => return Err(Failure::unreachable("unexpected frame")),
        }
        Ok(())
    }

    fn fail(&self, entry: Vec<Outgoing>, failure: Failure) {
        self.answer(entry, &Err(failure));
    }

    fn error(&self, error: RouteError<TopicError>) -> Failure {
        Failure::of_route(&self.topic, error)
    }

    /// Entries are encoded with the contents of [`Frame::Attached`], so they wait for it.
    fn connected(&mut self, _: &mut Requests<Self>) {}

    fn disconnected(&mut self, entries: &mut Requests<Self>, failure: &Failure) -> bool {
        let was_attached = std::mem::replace(&mut self.attached, Err(failure.clone())).is_ok();
        self.refusals = if was_attached || !failure.is_conflict() { 0 } else { self.refusals + 1 };
        // The holder of the name may be this client's previous channel.
        let has_time = self.refusals < REFUSALS_MAX
            || entries.iter().next().is_some_and(|it| it.1[0].deadline.is_some());
        let waits = failure.is_conflict() && self.first.as_ref().map_or(has_time, |(_, waits)| *waits);
        let is_retried = was_attached || failure.is_temporary || waits;
        self.first.take_if(|_| !is_retried).map(|(reply, _)| reply.send(Err(failure.clone())));
        is_retried
    }

    fn standing(&self) -> Option<Duration> {
        self.first.as_ref().map(|_| Duration::ZERO)
    }
}

fn encode(
    options: &SenderOptions,
    schema_version: Option<u64>,
    entry: &[Outgoing],
) -> Result<WithBody<Frame>, Failure> {
    let first = &entry[0].message;
    let mut metadata = first.metadata.clone();
    let mut payload = first.payload.clone();
    if let [_, .., last] = entry {
        metadata.properties = Vec::new();
        metadata.event_time = None;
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
    Ok(WithBody(frame, bytes.freeze()))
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
