//! Operations on subscriptions for protocols that lease single messages to their clients.

use super::admin::{self, not_found};
use super::subscription::Subscription;
use super::table::Subscriptions;
use super::unclaimed::{RELEASED_PROPERTY, UNCLAIMED_SUBSCRIPTION};
use super::work::{self, WorkProtocol, WorkQueue};
use super::{attach, delayed_admin, replication};
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::indexed::bounds;
use crate::topic::message::Message;
use crate::topic::sink::{
    Client, ConsumerClosed, ConsumerSink, DeliveredEntry, DeliveryInfo, NewOwner, Wake,
};
use crate::topic::state::TopicState;
use crate::topic::{Attach, ConsumerSpec, SeekTarget, TopicHandle, is_reserved};
use crate::transaction::buffer::Buffer;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::LEASE_CONSUMER;
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_dispatch::work::{Queue, Stats};
use geminga_broker_storage::cursor::{CursorImage, LOST_CURSORS};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The placeholder has this property if no entry precedes its start.
const COMPLETE_PROPERTY: &str = "geminga.complete";

/// Where a new subscription starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Start {
    /// At the first stored message. The subscription replaces [`UNCLAIMED_SUBSCRIPTION`].
    Earliest,
    /// In the place of [`UNCLAIMED_SUBSCRIPTION`] if that exists, otherwise after the last message.
    Unclaimed,
}

/// The subscriptions of a loaded topic. The caller must authorize its clients.
#[derive(Clone)]
pub struct LeasedTopic(pub TopicHandle);

impl LeasedTopic {
    fn run(&self, request: impl FnOnce(&mut Subscriptions, &mut TopicState) + Send + 'static) {
        self.0.resume(Message::Subscriptions).run(|subs, topic| {
            if !topic.closing {
                request(subs, topic);
            }
        });
    }

    async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut Subscriptions, &mut TopicState, Reply<T>) + Send + 'static,
    ) -> Result<T, TopicError> {
        let (reply, answer) = Reply::channel();
        self.run(|subs, topic| request(subs, topic, reply));
        answer.await
    }

    /// Creates [`UNCLAIMED_SUBSCRIPTION`] unless the topic has a subscription. Readers and replicators do not count.
    pub fn keep_unclaimed(&self, reply: Reply<()>) {
        self.run(|subs, topic| {
            let counts = |sub: &Subscription| {
                (sub.is_durable() && !is_replicator(sub.name.as_str()))
                    || sub.consumers.values().any(|it| it.spec.name == LEASE_CONSUMER)
            };
            if subs.iter().any(counts) || subs.creating.keys().any(|name| *name != *UNCLAIMED_SUBSCRIPTION) {
                return reply.send(Ok(()));
            }
            let mut image = attach::new_cursor(topic, topic.log.end());
            image.properties.insert(RELEASED_PROPERTY.to_owned(), "true".to_owned());
            if topic.log.clamp(topic.log.first_position()) >= topic.log.end() {
                image.properties.insert(COMPLETE_PROPERTY.to_owned(), "true".to_owned());
            }
            attach::create(subs, topic, UNCLAIMED_SUBSCRIPTION.clone(), image, reply);
        });
    }

    /// Deletes the placeholder once another subscription exists.
    pub async fn claim(&self) -> Result<(), TopicError> {
        let name = UNCLAIMED_SUBSCRIPTION.clone();
        match self.ask(|subs, topic, reply| admin::delete(subs, topic, name, true, reply)).await {
            Err(TopicError::SubscriptionNotFound(_)) => Ok(()),
            result => result,
        }
    }

    /// The position at which a new subscription would start.
    pub async fn position_of(&self, start: Start) -> Result<Position, TopicError> {
        self.ask(move |subs, topic, reply| reply.send(Ok(new_cursor(subs, topic, start).acked.floor))).await
    }

    /// Creates a durable subscription unless it exists. With `is_automatic`, the topic's policy must allow that.
    pub async fn create(
        &self,
        name: SubscriptionName,
        start: Start,
        is_automatic: bool,
    ) -> Result<(), TopicError> {
        replication::check_name(&name)?;
        if is_reserved(&name) || name == *UNCLAIMED_SUBSCRIPTION {
            return Err(TopicError::NotAllowed(format!("subscription {name} is reserved")));
        }
        let created = self.ask(move |subs, topic, reply| match subs.get(&name) {
            Some(sub) if sub.fenced => reply.send(Err(TopicError::NotReady)),
            Some(_) => reply.send(Ok(())),
            None if is_automatic && !topic.policies.auto_create_subscriptions => {
                reply.send(Err(not_found(&name)))
            }
            None => {
                let image = new_cursor(subs, topic, start);
                attach::create(subs, topic, name, image, reply);
            }
        });
        created.await?;
        self.claim().await
    }

    /// Runs a work queue as a consumer. A durable subscription must exist. With a start, it is not durable.
    pub async fn work<P: WorkProtocol>(
        &self,
        client: Arc<dyn Client>,
        name: SubscriptionName,
        kind: SubscriptionType,
        start: Option<Position>,
        protocol: P,
    ) -> Result<WorkQueue<P>, TopicError> {
        let spec = ConsumerSpec {
            name: LEASE_CONSUMER.to_owned(),
            kind,
            durable: start.is_none(),
            start: start.map(|at| SeekTarget::Entry(at, Vec::new())),
            ..ConsumerSpec::new(client, Arc::new(Bypassed), name.clone())
        };
        let attached = self.ask(|subs, topic, reply| match subs.get(&spec.subscription) {
            None if spec.durable => reply.send(Err(not_found(&spec.subscription))),
            _ => attach::subscribe(subs, topic, Box::new(spec), reply),
        });
        match attached.await? {
            Attach::Done(key) => WorkQueue::open(&self.0, name, Some(key), protocol, Queue::default()).await,
            Attach::HeldBy(_) => Err(TopicError::EXCLUSIVE_CONSUMER),
        }
    }

    /// Hides an entry from all readers of committed messages, including later subscriptions, unless its delivery
    /// time has come. Returns whether it did.
    pub async fn hide_delayed(&self, position: Position, due_ms: u64) -> Result<bool, TopicError> {
        let hidden = self.ask(move |_, topic, reply| {
            if due_ms <= topic.wall_ms() {
                return reply.send(Ok(false));
            }
            let end = topic.log.end();
            let buffer = topic.transactions.get_or_insert_with(|| Box::new(Buffer::recover(Vec::new(), end)));
            buffer.hide(position, Reply::new(move |stored| reply.send(stored.map(|_| true))));
        });
        hidden.await
    }

    /// Counts the messages of a subscription by their state. `ready` includes delayed entries.
    pub async fn count(&self, name: SubscriptionName) -> Result<Stats, TopicError> {
        let counts = self.ask(move |subs, topic, reply| match subs.by_name.get_mut(&name) {
            Some(sub) => work::count(sub, topic, reply),
            None => reply.send(Err(not_found(&name))),
        });
        counts.await
    }

    /// Counts a subscription's delayed entries, including those that its dispatcher has not read.
    pub async fn count_delayed(&self, name: SubscriptionName) -> Result<u64, TopicError> {
        self.ask(move |subs, topic, reply| delayed_admin::count_indexed(subs, topic, &name, reply)).await
    }

    /// The index of the first stored message at or after a position.
    pub async fn index_of(&self, at: Position) -> Result<u64, TopicError> {
        let index = self.ask(move |_, topic, reply| {
            let at = topic.log.clamp(at);
            bounds::index_of(topic, at, reply);
        });
        index.await
    }

    /// A subscription's first unacknowledged position, and its properties.
    pub async fn status(
        &self,
        name: SubscriptionName,
    ) -> Result<(Position, BTreeMap<String, String>), TopicError> {
        let status = self.ask(move |subs, _, reply| {
            let sub = subs.get(&name).filter(|sub| !sub.is_being_deleted).ok_or_else(|| not_found(&name));
            reply.send(sub.map(|sub| (sub.acks.floor(), sub.properties.clone())));
        });
        status.await
    }
}

fn new_cursor(subs: &Subscriptions, topic: &TopicState, start: Start) -> CursorImage {
    let placeholder = subs.get(&UNCLAIMED_SUBSCRIPTION);
    let (position, predecessor) = match start {
        Start::Earliest => (
            topic.log.first_position(),
            placeholder.filter(|it| it.properties.contains_key(COMPLETE_PROPERTY)),
        ),
        Start::Unclaimed => (topic.log.end(), placeholder),
    };
    let mut image = attach::new_cursor(topic, position);
    // If this cursor was among the lost ones, a later start would skip its backlog.
    if let Some(predecessor) = subs.by_name.get(LOST_CURSORS).or(predecessor) {
        image.acked = predecessor.acks.acked().clone();
    }
    image
}

/// The sink of a work queue's consumer. The queue takes the entries on the topic's task, and notices there when the
/// consumer is closed.
struct Bypassed;

impl ConsumerSink for Bypassed {
    fn deliver(&self, _: DeliveryInfo, _: &mut dyn Iterator<Item = DeliveredEntry<'_>>) {}

    fn is_writable_or_wait(&self, _: usize, _: &dyn Fn() -> Wake) -> bool {
        true
    }

    fn is_full(&self, _: bool) -> bool {
        false
    }

    fn active_changed(&self, _: bool) {}

    fn end_of_topic(&self) {}

    fn closed(&self, _: ConsumerClosed) {}

    fn moved(&self, _: &NewOwner) {}
}
