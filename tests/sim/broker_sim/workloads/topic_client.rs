//! Producers and consumers on a topic's owner, as the Pulsar protocol attaches them.

use super::{in_time, number};
use crate::broker::Broker;
use crate::cluster::{Attempt, retry, topic};
use crate::sim::{Seen, SimClock, count};
use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::{self, SubscribeOptions};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_topic::testing::{Event, Recorder};
use geminga_broker_topic::{
    Ack, AckedId, ConsumerSpec, InTransaction, InitialPosition, NewEntry, ProducerSpec, SequenceIds,
};
use geminga_common::clock::Clock as _;
use geminga_common::ids::{Position, TransactionId};
use geminga_common::names::TopicName;
use geminga_common::tasks::OnFailure;
use geminga_proto::payload::{encode_payload, parse_payload};
use geminga_proto::pulsar::MessageMetadata;
use std::sync::Arc;

/// Marks the end of a topic for [`read_all`].
const END: u64 = 1 << 60;

pub(super) fn encode(producer: &str, number: u64, transaction: Option<TransactionId>) -> Bytes {
    let metadata = MessageMetadata {
        producer_name: producer.to_owned(),
        sequence_id: number,
        publish_time: SimClock.wall_ms(),
        txnid_most_bits: transaction.map(|id| id.coordinator),
        txnid_least_bits: transaction.map(|id| id.number),
        ..Default::default()
    };
    let mut entry = BytesMut::new();
    encode_payload(&metadata, number.to_string().as_bytes(), &mut entry);
    entry.freeze()
}

fn decode(entry: &Bytes) -> u64 {
    number(parse_payload(entry.clone()).unwrap().payload())
}

/// Attaches in a task, so that the handle is closed even if the client has left by then.
async fn attach<T: Send + 'static>(
    broker: &Broker,
    open: BoxFuture<'static, Result<T, TopicError>>,
) -> Attempt<T> {
    let (reply, result) = Reply::channel();
    broker.core.tasks().spawn("attach", OnFailure::Log, open.map(|it| reply.send(it)));
    Ok(result.await?)
}

fn closed<T>(event: &Event) -> Attempt<T> {
    if matches!(event, Event::Moved(_)) {
        count(Seen::HandedOver);
    }
    Err(format!("{event:?}").into())
}

pub(super) struct Producer {
    handle: session::Producer,
    session: session::Session,
    events: Arc<Recorder>,
}

impl Producer {
    /// The broker generates a name if `name` is empty.
    pub(super) async fn open(broker: &Broker, topic: &TopicName, name: &str) -> Attempt<Self> {
        let session = broker.session.clone();
        let topic = topic.clone();
        let events = Recorder::new();
        let spec = ProducerSpec { name: name.to_owned(), ..events.producer_spec() };
        let open =
            async move { Ok(Self { handle: session.producer(&topic, spec, None).await?, session, events }) };
        attach(broker, open.boxed()).await
    }

    /// The number is also the sequence id.
    pub(super) async fn send(&self, number: u64, transaction: Option<TransactionId>) {
        let entry = NewEntry {
            ids: SequenceIds { first: number, highest: None },
            messages: 1,
            publish_ms: SimClock.wall_ms(),
            payload: encode(&self.handle.name, number, transaction).into(),
            chunk: false,
            is_delayed: false,
            encrypted: false,
        };
        self.handle.send(transaction.map(|id| self.session.in_transaction(id)), vec![entry], None).await;
    }

    /// The next confirmed number, with its position unless it was a duplicate.
    pub(super) async fn receipt(&self) -> Attempt<(u64, Option<Position>)> {
        match self.events.wait().await {
            Event::Receipt(number, position) => Ok((number, Some(position))),
            Event::Duplicate(number) => Ok((number, None)),
            other => closed(&other),
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.handle.close(None);
    }
}

pub(super) struct Consumer {
    pub(super) handle: session::Consumer,
    events: Arc<Recorder>,
}

impl Consumer {
    pub(super) async fn open(
        broker: &Broker,
        topic: &TopicName,
        subscription: &str,
        kind: SubscriptionType,
    ) -> Attempt<Self> {
        let session = broker.session.clone();
        let topic = topic.clone();
        let events = Recorder::new();
        let spec =
            ConsumerSpec { kind, initial: InitialPosition::Earliest, ..events.consumer_spec(subscription) };
        let options = SubscribeOptions { create_topic: true, schema: None };
        let open =
            async move { Ok(Self { handle: session.subscribe(&topic, spec, &options).await?, events }) };
        attach(broker, open.boxed()).await
    }

    pub(super) async fn exclusive(broker: &Broker, topic: &TopicName, subscription: &str) -> Attempt<Self> {
        Self::open(broker, topic, subscription, SubscriptionType::Exclusive)
            .await
            .inspect(|it| it.handle.flow(20))
    }

    pub(super) async fn receive(&self) -> Attempt<(u64, Position)> {
        self.handle.flow(1);
        match self.events.wait().await {
            Event::Entry(position, entry, _) => Ok((decode(&entry), position)),
            other => closed(&other),
        }
    }

    /// Returns when the acknowledgement is durable.
    pub(super) async fn ack(
        &self,
        positions: &[Position],
        transaction: Option<InTransaction>,
    ) -> Result<(), TopicError> {
        let (receipt, durable) = Reply::channel();
        let ids = positions
            .iter()
            .map(|&position| AckedId { position, batch_size: 0, ack_set: Vec::new() })
            .collect();
        let ack = Ack { cumulative: false, ids, properties: Vec::new(), receipt: Some(receipt) };
        match transaction {
            Some(transaction) => self.handle.ack_in(transaction, ack),
            None => self.handle.ack(ack),
        }
        durable.await
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.handle.close(None);
    }
}

pub(super) async fn create(local: &str, subscriptions: &[&str]) {
    let name = &topic(local);
    for subscription in subscriptions {
        retry("creator", Some(name), async |broker| Consumer::exclusive(broker, name, subscription).await)
            .await;
    }
}

/// Reloads a topic, and returns the backlog of a subscription.
pub(super) async fn read_all(local: &str, subscription: &str) -> Vec<u64> {
    let name = &topic(local);
    let client = &format!("{local} auditor");
    let mut backlog = Vec::new();
    let mut last = None;
    let read = retry(client, Some(name), async |broker| {
        broker.admin.topic(name).await?.unload().await;
        let producer = Producer::open(broker, name, "").await?;
        producer.send(END, None).await;
        producer.receipt().await?;
        let consumer = Consumer::exclusive(broker, name, subscription).await?;
        while let (number @ ..END, position) = consumer.receive().await? {
            backlog.extend((Some(position) > last).then_some(number));
            last = last.max(Some(position));
        }
        Ok(())
    });
    in_time(client, read.boxed_local()).await;
    backlog
}
