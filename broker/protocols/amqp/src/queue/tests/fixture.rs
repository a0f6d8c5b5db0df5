//! One queue on two brokers, and clients of it.

use super::declarations::{Declarations, body, encode};
use crate::queue::client::{Consumer, Delivery, Event, Inbox, PendingConfirm, QueueHandle, Queues};
use crate::queue::types::{ConsumerOptions, Outcome, QueueError, QueueSpec, Settings};
use futures::FutureExt as _;
use geminga_broker_node::simulated_cluster::{Broker, Cluster, elapse};
use geminga_broker_node::testing::topic;
use geminga_broker_queue::DeathReason;
use geminga_common::names::SubscriptionName;
use std::sync::Arc;

/// Long enough for handles to reconnect and for acknowledgements to be stored.
pub(super) const SETTLE_MS: u64 = 2000;

/// The broker of a handle, as an index into [`Fixture::brokers`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    Forwarded,
}

pub(super) struct Fixture {
    pub(super) route: Route,
    pub(super) spec: QueueSpec,
    pub(super) protocol: Arc<Declarations>,
    pub(super) cluster: Cluster,
    /// The first one owns the queue's topic.
    pub(super) brokers: Vec<(Broker, Arc<Queues>)>,
}

impl Fixture {
    pub(super) async fn start(route: Route, durable: bool) -> Self {
        let spec = QueueSpec {
            name: "q".to_owned(),
            id: 1,
            topic: topic("q"),
            subscription: SubscriptionName::parse("queue").unwrap(),
            durable,
            auto_delete: false,
            home: 0,
            settings: Settings { dead_letters: true, ..Settings::default() },
        };
        let mut it = Self {
            route,
            spec,
            protocol: Arc::default(),
            cluster: Cluster::new().await,
            brokers: Vec::new(),
        };
        it.cluster.formats.0.push(Arc::new(crate::AmqpFormat));
        it.add_broker().await;
        it.assign().await;
        it.add_broker().await;
        it.spec.home = it.brokers[0].0.process;
        it
    }

    async fn add_broker(&mut self) {
        let broker = Box::pin(self.cluster.add_broker()).await;
        let queues = Queues::start(&broker.server.core, Arc::<Declarations>::downgrade(&self.protocol));
        self.brokers.push((broker, queues));
    }

    /// Assigns the bundle to the only broker.
    async fn assign(&self) {
        elapse(1).await;
        let only = &self.brokers[0].0;
        assert_eq!(only.server.admin.owner(&self.spec.topic).await.unwrap().id, only.id);
    }

    /// Hands the bundle over to the other broker, so direct handles become forwarded ones and the reverse.
    pub(super) async fn move_bundle(&mut self) {
        self.brokers.reverse();
        let next = &self.brokers[0].0;
        let topic = &self.spec.topic;
        let bundle =
            next.server.admin.namespaces().boundaries().of(topic.namespace()).unwrap().bundle_of(topic);
        Box::pin(next.server.node.balancing().unload(&bundle, Some(&next.id))).await.unwrap();
    }

    /// Replaces a broker. Its handles must not be used again.
    pub(super) async fn crash(&mut self, broker: Route) {
        self.cluster.crash(&self.brokers.remove(broker as usize).0).await;
        self.assign().await;
        self.add_broker().await;
    }

    pub(super) fn handle(&self) -> QueueHandle {
        self.handle_on(self.route)
    }

    pub(super) fn handle_on(&self, route: Route) -> QueueHandle {
        self.brokers[route as usize].1.handle(self.spec.clone())
    }

    pub(super) async fn send(&self, queue: &QueueHandle, body: &str) -> PendingConfirm {
        queue.publish(encode(self.cluster.clock.wall_ms(), None, 0, body)).await
    }

    /// Publishes one message for each word, and waits for the confirms.
    pub(super) async fn publish(&self, queue: &QueueHandle, words: &str) {
        let mut receipts = Vec::new();
        for word in words.split(' ') {
            receipts.push(self.send(queue, word).await);
        }
        futures::future::try_join_all(receipts).await.unwrap();
    }

    /// The bodies of the new dead letters, which must all have this reason.
    pub(super) async fn dead_letters(&self, reason: DeathReason) -> String {
        elapse(1).await;
        let (bodies, reasons): (Vec<_>, Vec<_>) = self.protocol.dead_letters.lock().drain(..).unzip();
        assert!(reasons.iter().all(|it| *it == reason), "{reasons:?}");
        bodies.join(" ")
    }

    pub(super) async fn is_deleted_after(&self, ms: u64) -> bool {
        elapse(ms).await;
        self.protocol.deleted.lock().contains(&self.spec.id)
    }
}

pub(super) async fn get(queue: &QueueHandle) -> Delivery {
    queue.get().await.unwrap().expect("a message").0
}

/// The numbers of ready and of unacknowledged messages.
pub(super) async fn depth(queue: &QueueHandle) -> (u64, u64) {
    queue.stats().await.map(|stats| (stats.ready, stats.unacked)).unwrap()
}

/// Settles the deliveries, and returns their bodies as words.
pub(super) fn settle(deliveries: impl IntoIterator<Item = Delivery>, outcome: Outcome) -> String {
    let settle = |delivery: Delivery| {
        delivery.token.settle(outcome);
        body(&delivery.payload)
    };
    deliveries.into_iter().map(settle).collect::<Vec<_>>().join(" ")
}

/// Acknowledges all ready messages, and checks that the depth was exact.
pub(super) async fn drain(queue: &QueueHandle) -> String {
    let mut all = Vec::new();
    for expected in (0..depth(queue).await.0).rev() {
        let (delivery, remaining) = queue.get().await.unwrap().expect("a message");
        assert_eq!(remaining, expected);
        all.push(settle([delivery], Outcome::Ack));
    }
    assert!(queue.get().await.unwrap().is_none());
    all.join(" ")
}

pub(super) fn credit(credit: u32) -> ConsumerOptions {
    ConsumerOptions { credit, ..ConsumerOptions::default() }
}

pub(super) struct Worker {
    pub(super) consumer: Consumer,
    pub(super) is_cancelled: bool,
    pub(super) is_drained: bool,
    inbox: Inbox,
}

impl Worker {
    pub(super) async fn start(queue: &QueueHandle, options: ConsumerOptions) -> Result<Self, QueueError> {
        let inbox = Inbox::default();
        Ok(Self {
            consumer: queue.consume(options, &inbox, 0).await?,
            is_cancelled: false,
            is_drained: false,
            inbox,
        })
    }

    /// The deliveries that have already arrived.
    pub(super) fn arrived(&mut self) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        while let Some((_, event)) = std::future::poll_fn(|task| self.inbox.poll(task)).now_or_never() {
            match event {
                Event::Delivery(delivery) => deliveries.push(delivery),
                Event::Cancelled => self.is_cancelled = true,
                Event::Drained => self.is_drained = true,
            }
        }
        deliveries
    }

    pub(super) async fn receive(&mut self) -> Vec<Delivery> {
        elapse(SETTLE_MS).await;
        self.arrived()
    }

    pub(super) async fn ack_all(&mut self) -> String {
        settle(self.receive().await, Outcome::Ack)
    }
}
