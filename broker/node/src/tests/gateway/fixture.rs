//! One topic on two brokers, and clients of it. A message is written as a word: `key:text`, or text without a key.

use crate::simulated_cluster::{Broker, Cluster, elapse};
use crate::testing::{TestNode, topic};
use geminga_broker_gateway::testing::MetadataOnly;
pub(super) use geminga_broker_gateway::testing::{batch, message};
use geminga_broker_gateway::{
    Consumer, Delivery, Event, Poll, PublishOptions, Publisher, Receiver, SubscribeOptions, Topic,
};
use geminga_broker_rules::Client;
use geminga_broker_topic::Start;
use geminga_common::names::{SubscriptionName, TopicName};
use std::sync::Arc;
use std::time::Duration;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const LEASE: Duration = Duration::from_secs(60);

pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    /// The index of the clients' broker.
    pub(super) route: usize,
    /// The first one owns all partitions.
    brokers: Vec<Broker>,
    partitions: Vec<TopicName>,
}

impl Fixture {
    pub(super) async fn start(route: usize, count: u32) -> Self {
        let mut it =
            Self { cluster: Cluster::new().await, route, brokers: Vec::new(), partitions: vec![topic("t")] };
        it.cluster.formats.0.push(Arc::new(MetadataOnly));
        it.add_broker().await;
        if count > 0 {
            it.owner().admin.namespaces().create_partitioned(&topic("t"), count, [].into()).await.unwrap();
            it.partitions = (0..count).map(|index| topic("t").partition(index)).collect();
        }
        it.assign_and_add_broker().await;
        it
    }

    async fn add_broker(&mut self) {
        let broker = Box::pin(self.cluster.add_broker()).await;
        self.brokers.push(broker);
    }

    async fn assign_and_add_broker(&mut self) {
        elapse(1).await;
        for partition in &self.partitions {
            assert_eq!(self.owner().admin.owner(partition).await.unwrap().id, self.brokers[0].id);
        }
        self.add_broker().await;
    }

    pub(super) fn owner(&self) -> &TestNode {
        &self.brokers[0].server
    }

    /// Hands all partitions over to the other broker.
    pub(super) async fn move_bundles(&mut self) {
        self.brokers.reverse();
        let admin = &self.owner().admin;
        let id = &self.brokers[0].id;
        for name in &self.partitions {
            if admin.owner(name).await.unwrap().id != *id {
                let bundle = admin.namespaces().boundaries().of(name.namespace()).unwrap().bundle_of(name);
                Box::pin(self.owner().node.balancing().unload(&bundle, Some(id))).await.unwrap();
            }
        }
    }

    /// Replaces the owner. Its handles must not be used again.
    pub(super) async fn crash_owner(&mut self) {
        self.cluster.crash(&self.brokers.remove(0)).await;
        self.assign_and_add_broker().await;
    }

    /// Stops the broker that owns nothing. Later clients use the owner.
    pub(super) async fn crash_other(&mut self) {
        self.cluster.crash(&self.brokers[1]).await;
        self.route = 0;
    }

    pub(super) fn topic(&self) -> Topic {
        let broker = &self.brokers[self.route];
        broker.server.session.topic(&topic("t"))
    }

    fn client(&self) -> Arc<dyn Client> {
        self.brokers[self.route].server.core.client("test", "test")
    }

    pub(super) async fn publisher(&self) -> Publisher {
        self.topic().publisher(&self.client(), true).await.unwrap()
    }

    /// Publishes an entry for each word. Messages that are joined by `+` form a batch.
    pub(super) async fn publish(&self, words: &str) {
        let publisher = self.publisher().await;
        let publish = |word: &str| publisher.publish(&batch(word), PublishOptions::default());
        futures::future::try_join_all(words.split(' ').map(publish).collect::<Vec<_>>()).await.unwrap();
    }

    pub(super) async fn subscription(&self, options: SubscribeOptions) -> Consumer {
        self.topic().consumer(&self.client(), options).await.unwrap()
    }

    pub(super) async fn receiver(&self, options: SubscribeOptions, ceiling: u32) -> Receiver {
        let mut receiver = self.topic().receiver(&self.client(), options, LEASE).await.unwrap();
        receiver.set_ceiling(ceiling);
        receiver
    }

    /// The numbers of waiting, leased and deferred messages of the usual subscription.
    pub(super) async fn counts(&self) -> (u64, u64, u64) {
        elapse(1).await;
        let stats = &self.topic().stats().await.unwrap().subscriptions["s"];
        (stats.depth, stats.in_flight, stats.deferred)
    }
}

pub(super) fn name(text: &str) -> SubscriptionName {
    SubscriptionName::parse(text).unwrap()
}

pub(super) fn shared() -> SubscribeOptions {
    SubscribeOptions { name: name("s"), durable: true, fifo: false, start: Start::Unclaimed }
}

pub(super) fn up_to(messages_max: u32) -> Poll {
    Poll { messages_max, bytes_max: 1 << 20, lease: LEASE, wait: SECOND, filter: None }
}

/// The sorted bodies. One that is redelivered ends with `#` and its attempt.
pub(super) fn words(deliveries: &[Delivery]) -> String {
    let word = |it: &Delivery| match (String::from_utf8_lossy(&it.message.payload), it.receipt.attempt) {
        (text, 1) => text.into_owned(),
        (text, attempt) => format!("{text}#{attempt}"),
    };
    let mut words: Vec<_> = deliveries.iter().map(word).collect();
    words.sort();
    words.join(" ")
}

/// Polls until nothing arrives.
pub(super) async fn poll_all(subscription: &Consumer, poll: Poll) -> Vec<Delivery> {
    let mut all = Vec::new();
    while let more @ [_, ..] = &subscription.poll(poll.clone()).await.unwrap()[..] {
        all.extend_from_slice(more);
    }
    all
}

/// Acknowledges all messages that can be delivered now.
pub(super) async fn drain(subscription: &Consumer) -> String {
    let all = poll_all(subscription, up_to(100)).await;
    futures::future::try_join_all(all.iter().map(|it| subscription.ack(it.receipt))).await.unwrap();
    words(&all)
}

/// Receives until nothing arrives.
pub(super) async fn receive(receiver: &mut Receiver) -> Vec<Delivery> {
    let mut all = Vec::new();
    while let Ok(event) = tokio::time::timeout(SECOND, receiver.recv()).await {
        let Ok(Event::Delivery(delivery)) = event else { panic!("{event:?}") };
        all.push(delivery);
    }
    all
}
