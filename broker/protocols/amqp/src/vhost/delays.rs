//! The messages of delayed exchanges. They are delayed messages of one topic, with the exchange as their key.
//! The broker that owns the topology routes them when they are due, so that they keep their order.

use crate::entry::Message;
use crate::queue::{PendingConfirm, QueueError};
use crate::topology::{DELAY, delay_ms};
use crate::wire::Value;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use geminga_broker_catalog::reserved::DELAYED_TOPIC;
use geminga_broker_gateway::{
    self as gateway, Core, GatewayError, Mover, PublishOptions, Publisher, Session, Start,
};
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_broker_rpc::{Room, Window};
use geminga_broker_rules::Client;
use geminga_broker_rules::quota::Arrival;
use geminga_common::names::{Domain, NamespaceName, SubscriptionName, TopicName};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The bytes of messages that are not stored yet, with [`OVERHEAD`] for each.
const WINDOW_BYTES: usize = 4 << 20;
const OVERHEAD: usize = 512;

type Waiting = (Arrival, gateway::Message, oneshot::Sender<Result<(), QueueError>>, Room);

pub(super) struct Delays {
    topic: gateway::Topic,
    client: Arc<dyn Client>,
    waiting: Mailbox<Waiting>,
    window: Window,
}

fn subscription() -> SubscriptionName {
    SubscriptionName::parse("delayed-exchanges").expect("a valid subscription name")
}

fn refusal(error: GatewayError) -> QueueError {
    match error {
        GatewayError::Unavailable(_) => QueueError::Unavailable,
        error => QueueError::Refused(error.to_string()),
    }
}

/// The message as its queues get it. As in RabbitMQ, a negative delay shows that it has waited.
pub(super) fn when_due(stored: &[u8], now_ms: u64) -> Option<Bytes> {
    let message = Message::decode(stored)?;
    let waited = -(delay_ms(message.parsed_properties().headers())? as i64);
    let properties = &message.properties_with(DELAY, Value { tag: b'l', bytes: &waited.to_be_bytes() });
    Some(Message { arrival_ms: now_ms, properties, ..message }.encode())
}

impl Delays {
    pub(super) fn new(core: &Arc<Core>, namespace: &NamespaceName) -> Self {
        let name =
            TopicName::new(Domain::Persistent, namespace.clone(), DELAYED_TOPIC).expect("a valid topic name");
        Self {
            topic: Session::internal(core, namespace).topic(&name),
            client: core.client("local", "amqp"),
            waiting: Mailbox::default(),
            window: Window::new(WINDOW_BYTES),
        }
    }

    /// Waits for room, then queues a message for an exchange.
    pub(super) async fn add(&self, arrival: Arrival, exchange: String, payload: Bytes) -> PendingConfirm {
        let due = |it: Message<'_>| Some(it.arrival_ms + delay_ms(it.parsed_properties().headers())?);
        let deliver_at_ms = Message::decode(&payload).and_then(due);
        let (reply, receipt) = PendingConfirm::channel();
        let room = self.window.reserve(payload.len() + OVERHEAD).await;
        self.waiting.put((
            arrival,
            gateway::Message { key: Some(exchange), deliver_at_ms, payload, ..Default::default() },
            reply,
            room,
        ));
        receipt
    }

    async fn create(&self) -> Result<(), GatewayError> {
        self.topic.create().await?;
        self.topic.create_subscription(&subscription(), Start::Earliest).await
    }

    async fn publisher(&self, arrival: Arrival) -> Result<Publisher, GatewayError> {
        self.create().await?;
        // The topic keeps the messages even if an administrator has deleted the subscription.
        self.topic.publisher_for(arrival, &self.client, true).await
    }

    /// Stores the queued messages in order.
    pub(super) async fn store(&self) -> Infallible {
        // One for each kind of arrival.
        let mut publishers: [Option<Result<Publisher, GatewayError>>; 2] = [None, None];
        let mut storing = FuturesUnordered::new();
        let options = PublishOptions { partition: Some(0), is_local: true, ..PublishOptions::default() };
        loop {
            let batch = tokio::select! {
                batch = self.waiting.take_all() => batch,
                Some(()) = storing.next() => continue,
            };
            for (arrival, message, reply, room) in batch {
                let opened = match &mut publishers[arrival as usize] {
                    Some(opened) => opened,
                    missing => missing.insert(Box::pin(self.publisher(arrival)).await),
                };
                let stored =
                    opened.as_ref().map(|it| it.publish(&[message], options)).map_err(GatewayError::clone);
                storing.push(async move {
                    let _may_be_unwanted =
                        reply.send(async { stored?.await.map(drop) }.await.map_err(refusal));
                    drop(room);
                });
            }
            publishers.iter_mut().for_each(|slot| drop(slot.take_if(|opened| opened.is_err())));
        }
    }

    pub(super) async fn mover(&self) -> Result<Mover<'_>, GatewayError> {
        self.create().await?;
        Mover::open(&self.topic, &self.client, subscription()).await
    }
}
