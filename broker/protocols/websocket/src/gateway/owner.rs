//! The owner's end of a channel: one producer or consumer of a `Session`.

use super::frames::{
    Attach, Channel, ConsumerOptions, EntryHead, EntryId, Frame, Outbox, Role, Schema, Start,
    SubscriptionKind,
};
use crate::error::Failure;
use axum::http::StatusCode;
use futures::future::BoxFuture;
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::{Consumer, SubscribeOptions};
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::{Caller, WithBody};
use geminga_broker_rules::{Client, Reply, TopicError};
use geminga_broker_topic::{
    Ack, AckedId, Activation, ConsumerClosed, ConsumerSink, ConsumerSpec, DeliveredEntry, DeliveryInfo,
    InitialPosition, NewEntry, NewOwner, ProducerSink, ProducerSpec, Rejection, SeekTarget, SequenceIds,
    Wake, WriteGrant,
};
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// The bytes by which an entry may exceed the largest message, as on the Pulsar port.
const ENTRY_SLACK: usize = 10 << 10;

/// Serves the HTTP and WebSocket clients of all brokers on the topics that this broker owns.
pub fn serve_channels(core: &Arc<Core>) {
    core.rpc().serve_in_tasks(core, serve);
}

/// Serves a channel until the other end closes it.
async fn serve(core: Arc<Core>, caller: Option<Caller>, attach: Attach, mut channel: Channel) {
    let (Ok(topic), Some(caller)) = (TopicName::parse(&attach.topic), caller) else { return };
    let session = &match Session::of_caller(&core, caller).await {
        Ok(session) => session,
        Err(error) => return channel.sender.send(Frame::Closed(error.into()).into()),
    };
    let sink = Arc::new(ChannelSink {
        topic,
        connection: attach.connection,
        address: format!("/{}", attach.address),
        outbox: channel.sender.clone(),
    });
    let result = match attach.role {
        Role::Producer { name, schema } => produce(&core, session, &sink, name, schema, &mut channel).await,
        Role::Consumer(options) => consume(session, &sink, options, &mut channel).await,
    };
    if let Err(error) = result {
        sink.close(error);
    }
}

async fn produce(
    core: &Core,
    session: &Session,
    sink: &Arc<ChannelSink>,
    name: String,
    schema: Option<Schema>,
    channel: &mut Channel,
) -> Result<(), TopicError> {
    let spec = ProducerSpec { name, ..ProducerSpec::new(sink.clone(), sink.clone()) };
    let schema = schema.map(|schema| schema.into_data(core.clock().wall_ms()));
    let producer = session.producer(&sink.topic, spec, schema.as_ref()).await?;
    let schema_version = producer.schema_version.map(|version| version.0);
    sink.outbox.send(
        Frame::Attached { schema_version, last_sequence_id: producer.last_sequence_id, start: None }.into(),
    );
    while let Some(WithBody(
        Frame::Send { first, highest, messages, publish_ms, is_delayed, encrypted },
        entry,
    )) = channel.receive().await
    {
        let refusal =
            size_refusal(core, entry.len()).map(|it| sink.refusal(StatusCode::PAYLOAD_TOO_LARGE, &it));
        let ids = SequenceIds { first, highest };
        let entry = NewEntry {
            ids,
            messages,
            publish_ms,
            payload: entry.into(),
            chunk: false,
            encrypted,
            is_delayed,
        };
        let entries = if refusal.is_none() { vec![entry] } else { Vec::new() };
        tokio::select! {
            biased;
            () = producer.send(None, entries, refusal) => {}
            // The other end has reported the waiting sends as failed, or repeats them on another channel.
            () = channel.ended() => break,
        }
    }
    let (reply, closed) = Reply::channel();
    producer.close(Some(reply));
    closed.await
}

fn size_refusal(core: &Core, bytes: usize) -> Option<String> {
    let limit = core.config().max_message();
    let too_large =
        || format!("{}: the message has {bytes} bytes; the limit is {limit}", Code::MESSAGE_TOO_LARGE);
    (bytes > limit + ENTRY_SLACK).then(too_large).or_else(|| core.size_limits().refusal(bytes))
}

fn consumer_spec(sink: &Arc<ChannelSink>, options: ConsumerOptions) -> Result<ConsumerSpec, TopicError> {
    let subscription = SubscriptionName::parse(&options.subscription);
    let subscription = subscription.map_err(|error| TopicError::InvalidName(error.to_string()))?;
    let (initial, start) = match options.start {
        Start::Earliest => (InitialPosition::Earliest, None),
        Start::Latest => (InitialPosition::Latest, None),
        Start::At(entry) => (InitialPosition::Latest, Some(SeekTarget::Entry(entry.into(), Vec::new()))),
    };
    Ok(ConsumerSpec {
        name: options.name,
        kind: match options.kind {
            SubscriptionKind::Exclusive => SubscriptionType::Exclusive,
            SubscriptionKind::Failover => SubscriptionType::Failover,
            SubscriptionKind::Shared => SubscriptionType::Shared,
            SubscriptionKind::KeyShared => SubscriptionType::KeyShared,
        },
        durable: options.durable,
        priority: options.priority,
        reads_compacted: options.reads_compacted,
        initial,
        start,
        ..ConsumerSpec::new(sink.clone(), sink.clone(), subscription)
    })
}

async fn consume(
    session: &Session,
    sink: &Arc<ChannelSink>,
    options: ConsumerOptions,
    channel: &mut Channel,
) -> Result<(), TopicError> {
    let spec = consumer_spec(sink, options)?;
    let create = SubscribeOptions { create_topic: true, schema: None };
    let needs_start = !spec.durable;
    let consumer = session.subscribe(&sink.topic, spec, &create).await?;
    let served = async {
        let start = if needs_start { first_unacknowledged(&consumer).await? } else { None };
        sink.outbox.send(Frame::Attached { schema_version: None, last_sequence_id: None, start }.into());
        while let Some(WithBody(frame, _)) = channel.receive().await {
            handle(&consumer, sink, frame);
        }
        Ok(())
    };
    let result = served.await;
    let (reply, closed) = Reply::channel();
    consumer.close(Some(reply));
    closed.await.and(result)
}

async fn first_unacknowledged(consumer: &Consumer) -> Result<Option<EntryId>, TopicError> {
    let (reply, last) = Reply::channel();
    consumer.last_message(reply);
    Ok(last.await?.mark_delete.map(|(ledger, entry)| EntryId(ledger, (entry + 1) as u64)))
}

fn handle(consumer: &Consumer, sink: &Arc<ChannelSink>, frame: Frame) {
    match frame {
        Frame::Flow(permits) => consumer.flow(permits),
        Frame::Ack { entry, batch } => {
            let (index, batch_size) = batch.unwrap_or_default();
            let word = |nth| if nth == index / 64 { !(1 << (index % 64)) } else { u64::MAX };
            let ack_set = (0..batch_size.div_ceil(64)).map(word).collect();
            let ids = vec![AckedId { position: entry.into(), batch_size, ack_set }];
            consumer.ack(Ack { cumulative: false, ids, properties: Vec::new(), receipt: None });
        }
        Frame::Redeliver { entries, epoch } => {
            consumer.redeliver(entries.map(|ids| ids.into_iter().map(Position::from).collect()), Some(epoch));
        }
        Frame::Unsubscribe => {
            let sink = sink.clone();
            let answer = move |result: Result<(), TopicError>| {
                sink.outbox.send(
                    Frame::Unsubscribed(result.map_err(|error| Failure::of(&sink.topic, error))).into(),
                );
            };
            consumer.unsubscribe(false, Reply::new(answer));
        }
        _ => {}
    }
}

/// Turns the events of a producer or consumer into frames.
struct ChannelSink {
    topic: TopicName,
    connection: u64,
    address: String,
    outbox: Outbox,
}

impl ChannelSink {
    fn close(&self, reason: TopicError) {
        self.outbox.send(Frame::Closed(Failure::of(&self.topic, reason)).into());
        self.outbox.close();
    }

    /// Prepares the final answer to a send that is not stored. Later sends are not affected.
    fn refusal(&self, status: StatusCode, reason: &str) -> Rejection {
        let outbox = self.outbox.clone();
        let answer = Frame::Sent(Err(Failure::new(status, reason.to_owned())));
        Rejection { closes_producer: false, respond: Box::new(move || outbox.send(answer.into())) }
    }
}

impl Client for ChannelSink {
    fn id(&self) -> u64 {
        self.connection
    }

    fn address(&self) -> &str {
        &self.address
    }

    fn version(&self) -> &str {
        "Geminga-HTTP"
    }

    /// The broker at the other end checks its client's liveness, and closes the channel of a dead one.
    fn probe(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }
}

impl ProducerSink for ChannelSink {
    fn receipts(&self, first: Position, sends: &[SequenceIds]) {
        for entry in (first.entry.0..).take(sends.len()) {
            self.outbox.send(Frame::Sent(Ok(EntryId(first.ledger.0, entry))).into());
        }
    }

    fn duplicates(&self, sends: &[SequenceIds]) {
        sends.iter().for_each(|_| self.outbox.send(Frame::Sent(Ok(EntryId::DUPLICATE)).into()));
    }

    /// The other end repeats every unanswered send on a new channel.
    fn failed(&self, _: &[SequenceIds], _: &str) {}

    fn rejection(&self, _: SequenceIds, reason: &str) -> Option<Rejection> {
        Some(self.refusal(StatusCode::PRECONDITION_FAILED, reason))
    }

    /// These producers never wait for exclusive access.
    fn activated(&self, _: Activation) {}

    fn closed(&self, reason: &TopicError) {
        self.close(reason.clone());
    }

    fn moved(&self, _: &NewOwner) {
        self.close(TopicError::NotReady);
    }
}

impl ConsumerSink for ChannelSink {
    fn deliver(&self, info: DeliveryInfo, entries: &mut dyn Iterator<Item = DeliveredEntry<'_>>) {
        for entry in entries {
            let head = EntryHead {
                id: entry.position.into(),
                redelivery_count: entry.redelivery_count,
                ack_set: entry.ack_set.to_vec(),
                epoch: info.consumer_epoch.unwrap_or(0),
            };
            self.outbox.send(WithBody(Frame::Entry(head), entry.payload.clone()));
        }
    }

    fn is_writable_or_wait(&self, _: usize, wake: &dyn Fn() -> Wake) -> bool {
        self.outbox.has_credit_or(|| {
            let wake = wake();
            Box::new(|| wake(Box::new(Grant)))
        })
    }

    fn is_full(&self, _: bool) -> bool {
        false
    }

    fn active_changed(&self, _: bool) {}

    fn end_of_topic(&self) {
        self.outbox.send(Frame::EndOfTopic.into());
    }

    fn closed(&self, _: ConsumerClosed) {
        self.close(TopicError::NotReady);
    }

    fn moved(&self, _: &NewOwner) {
        self.close(TopicError::NotReady);
    }
}

/// A channel carries one consumer, so it takes no turns.
struct Grant;

impl WriteGrant for Grant {
    fn allows_read(&self) -> bool {
        true
    }

    fn request_read(&self, wake: Wake) {
        wake(Box::new(Self));
    }
}
