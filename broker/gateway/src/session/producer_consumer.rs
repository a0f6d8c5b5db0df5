//! The handles of a producer and of a consumer.
//!
//! Only [`Producer::send`] waits. Every other method puts one request into the topic's mailbox, and
//! results arrive through a sink or a [`Reply`]. Dropping a handle does not detach the client. Its owner must
//! call `close`, unless the sink has reported `closed`.

use geminga_broker_catalog::clusters::source_cluster;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_rules::Reply;
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::replication::Marker;
use geminga_broker_schema::SchemaVersion;
use geminga_broker_topic::quota::{BudgetShares, PublishRates};
use geminga_broker_topic::snapshot::ConsumerStats;
use geminga_broker_topic::{
    Ack, Activation, Admitted, ConsumerRequest, InTransaction, LastMessage, NewEntry, ProducerKey, Rejection,
    SeekTarget, TopicHandle,
};
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use std::sync::Arc;

/// The bytes that a send counts against the publish budget in addition to its entry.
const SEND_OVERHEAD: usize = 256;

/// A producer on a topic. Cheap to clone.
#[derive(Clone)]
pub struct Producer {
    pub(super) topic: TopicHandle,
    pub(super) key: ProducerKey,
    pub(super) budget: BudgetShares,
    pub(super) rates: Arc<PublishRates>,
    /// The producer's name, which is generated if the client gave none.
    pub name: Arc<str>,
    /// The version of the producer's schema, if it has one.
    pub schema_version: Option<SchemaVersion>,
    /// The topic epoch, which rises with each new exclusive producer, at the time this producer was added.
    pub topic_epoch: Option<u64>,
    /// With deduplication, the highest sequence id that was stored under this name when the producer was added.
    pub last_sequence_id: Option<i64>,
    /// Whether the producer was queued for exclusive access. If so, it must not publish before the topic
    /// calls `ProducerSink::activated`.
    pub is_waiting: bool,
}

impl Producer {
    pub(super) fn new(
        topic: TopicHandle,
        admitted: Admitted,
        schema_version: Option<SchemaVersion>,
        budget: BudgetShares,
        rates: Arc<PublishRates>,
    ) -> Self {
        let Admitted { key, name, topic_epoch, last_sequence_id, ready } = admitted;
        Self {
            topic,
            key,
            budget,
            rates,
            name: name.into(),
            schema_version,
            topic_epoch,
            last_sequence_id,
            is_waiting: !ready,
        }
    }

    /// Records that a producer that waited has got exclusive access.
    pub fn activate(&mut self, activation: Activation) {
        self.topic_epoch = activation.topic_epoch;
        self.last_sequence_id = activation.last_sequence_id;
        self.is_waiting = false;
    }

    /// The name of the producer's topic.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        self.topic.name()
    }

    /// Queues entries in order, as fast as the publish rates and the tenant's share of the publish budget allow.
    /// This is the back-pressure on producers, so read nothing more from the client in the meantime. If the call is
    /// cancelled, only the first entries may have been queued.
    ///
    /// With a transaction, the entries are rejected unless it is open and has added the topic. `rejection` is a
    /// later send that the protocol refused; its error is sent after the receipts of these entries.
    pub async fn send(
        &self,
        transaction: Option<InTransaction>,
        entries: Vec<NewEntry>,
        rejection: Option<Rejection>,
    ) {
        if !self.rates.is_set() || entries.is_empty() {
            return self.queue(transaction, entries, rejection).await;
        }
        let amount_of =
            |it: &NewEntry| Amount { messages: it.messages.into(), bytes: it.payload.len() as u64 };
        let mut rest = entries.into_iter();
        loop {
            let (count, amount) = self.rates.next_turn(rest.as_slice().iter().map(amount_of));
            self.rates.admit(amount, false).await;
            if count == rest.len() {
                return self.queue(transaction, rest.collect(), rejection).await;
            }
            self.queue(transaction.clone(), rest.by_ref().take(count).collect(), None).await;
        }
    }

    async fn queue(
        &self,
        transaction: Option<InTransaction>,
        entries: Vec<NewEntry>,
        rejection: Option<Rejection>,
    ) {
        let sends = entries.len() + usize::from(rejection.is_some());
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum::<usize>() + sends * SEND_OVERHEAD;
        let permit = self.rates.budget(&self.budget).take(bytes as u64).await;
        self.topic.publish(self.key, transaction, entries, rejection, permit);
    }

    /// Passes a marker to the topic if this producer is a replicator. Call it once all earlier sends are stored.
    pub fn marker(&self, marker: Marker) {
        if let Some(cluster) = source_cluster(&self.name) {
            self.topic.marker(cluster.to_owned(), marker);
        }
    }

    /// Removes the producer. `reply`, if given, is called after the producer's last receipt.
    pub fn close(&self, reply: Option<Reply<()>>) {
        self.topic.remove_producer(self.key, reply);
    }
}

/// A consumer on a subscription. Cheap to clone.
#[derive(Clone)]
pub struct Consumer {
    topic: TopicHandle,
    subscription: SubscriptionName,
    key: ConsumerKey,
}

impl Consumer {
    pub(super) fn new(topic: TopicHandle, subscription: SubscriptionName, key: ConsumerKey) -> Self {
        Self { topic, subscription, key }
    }

    fn send(&self, request: ConsumerRequest) {
        self.topic.consumer_request(self.key, request);
    }

    /// The name of the consumer's topic.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        self.topic.name()
    }

    pub(super) fn subscription(&self) -> &SubscriptionName {
        &self.subscription
    }

    /// Allows the delivery of this many more messages.
    pub fn flow(&self, permits: u32) {
        self.send(ConsumerRequest::Flow(permits));
    }

    /// Acknowledges messages.
    pub fn ack(&self, ack: Ack) {
        self.send(ConsumerRequest::Ack(ack));
    }

    /// Acknowledges messages when a transaction commits. It must have added the subscription.
    pub fn ack_in(&self, transaction: InTransaction, ack: Ack) {
        self.send(ConsumerRequest::AckIn(Box::new((transaction, ack))));
    }

    /// Redelivers these entries, or all unacknowledged ones. Later deliveries carry `epoch`, if it is given.
    pub fn redeliver(&self, positions: Option<Vec<Position>>, epoch: Option<u64>) {
        self.send(ConsumerRequest::Redeliver { positions, epoch });
    }

    /// Closes all consumers of the subscription and moves its cursor to `to`. The reply is called once the
    /// move is durable.
    pub fn seek(&self, to: SeekTarget, reply: Reply<()>) {
        self.send(ConsumerRequest::Seek(self.subscription.clone(), to, reply));
    }

    /// Returns the id of the topic's last message and the subscription's mark-delete position.
    pub fn last_message(&self, reply: Reply<LastMessage>) {
        self.send(ConsumerRequest::LastMessage(self.subscription.clone(), reply));
    }

    /// Returns the consumer's stats.
    pub fn stats(&self, reply: Reply<ConsumerStats>) {
        self.send(ConsumerRequest::Stats(reply));
    }

    /// Deletes the subscription; with `force` even if it has other consumers.
    pub fn unsubscribe(&self, force: bool, reply: Reply<()>) {
        self.send(ConsumerRequest::Unsubscribe { force, reply });
    }

    /// Removes the consumer. Its unacknowledged messages go to other consumers.
    pub fn close(&self, reply: Option<Reply<()>>) {
        self.send(ConsumerRequest::Close(reply));
    }
}
