//! Operations on subscriptions for protocols that lease single messages to their clients.

use super::admin::{self, not_found};
use super::subscription::Subscription;
use super::table::Subscriptions;
use super::unclaimed::UNCLAIMED_SUBSCRIPTION;
use super::{acks, attach, filtering, replication};
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::indexed::bounds;
use crate::topic::message::Message;
use crate::topic::state::TopicState;
use crate::topic::{Ack, AckedId, Attach, ConsumerRequest, ConsumerSpec, TopicHandle, is_reserved};
use crate::transaction::buffer::Buffer;
use bytes::Bytes;
use geminga_bookie_client::entry::Header;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_storage::cursor::{CursorImage, LOST_CURSORS};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The placeholder has this property if no entry precedes its start.
const COMPLETE_PROPERTY: &str = "geminga.complete";
const CONSUMER_NAME: &str = "geminga-leases";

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
                    || sub.consumers.values().any(|it| it.spec.name == CONSUMER_NAME)
            };
            if subs.iter().any(counts) || subs.creating.keys().any(|name| *name != *UNCLAIMED_SUBSCRIPTION) {
                return reply.send(Ok(()));
            }
            let mut image = attach::new_cursor(topic, topic.log.end());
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

    /// Adds a consumer. A durable subscription must exist.
    pub async fn subscribe(&self, spec: ConsumerSpec) -> Result<LeaseConsumer, TopicError> {
        let (name, spec) =
            (spec.subscription.clone(), ConsumerSpec { name: CONSUMER_NAME.to_owned(), ..spec });
        let attached = self.ask(|subs, topic, reply| match subs.get(&spec.subscription) {
            None if spec.durable => reply.send(Err(not_found(&spec.subscription))),
            _ => attach::subscribe(subs, topic, Box::new(spec), reply),
        });
        match attached.await? {
            Attach::Done(key) => Ok(LeaseConsumer { topic: self.clone(), name, key }),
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

    /// How many more messages than entries follow the last entry that a subscription has delivered or acknowledged.
    pub async fn batched_ahead(&self, name: SubscriptionName) -> Result<u64, TopicError> {
        let count = self.ask(move |subs, topic, reply| {
            let Some(sub) = subs.get(&name) else { return reply.send(Ok(0)) };
            let read = (!sub.consumers.is_empty()).then(|| sub.dispatcher.read_position());
            let touched = sub.acks.last_touched().map(|last| topic.log.next(last));
            let from = topic.log.clamp(read.into_iter().chain(touched).fold(sub.floor(topic), Position::max));
            let entries = topic.log.entries_between(from, topic.log.end());
            let end = bounds::known(topic).end;
            let count = move |first: u64| end.saturating_sub(first + entries);
            bounds::index_of(topic, from, Reply::new(move |first| reply.send(first.map(count))));
        });
        count.await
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

/// A consumer that keeps its entries until they are acknowledged, and redelivers messages itself. Dropping it closes it.
pub struct LeaseConsumer {
    topic: LeasedTopic,
    name: SubscriptionName,
    key: ConsumerKey,
}

impl LeaseConsumer {
    /// Allows the delivery of this many more messages.
    pub fn flow(&self, permits: u32) {
        self.topic.0.consumer_request(self.key, ConsumerRequest::Flow(permits));
    }

    /// Acknowledges messages. The reply comes once that would survive a move, or with `durably` a crash.
    pub fn ack(&self, ids: Vec<AckedId>, durably: bool, reply: Reply<()>) {
        let key = self.key;
        self.topic.run(move |subs, topic| {
            if subs.by_consumer.contains_key(&key) {
                let (receipt, applied) = if durably { (Some(reply), None) } else { (None, Some(reply)) };
                acks::acknowledge(
                    subs,
                    topic,
                    key,
                    Ack { cumulative: false, ids, properties: Vec::new(), receipt },
                );
                applied.into_iter().for_each(|reply| reply.send(Ok(())));
            }
        });
    }

    /// Stores the redelivery counts of entries. They no longer count for the limits on unacknowledged messages, so
    /// that those which wait for a retry do not stop the subscription.
    pub fn record_failures(&self, mut counts: Vec<(Position, u32)>) {
        let key = self.key;
        self.topic.run(move |subs, topic| {
            let Some(sub) = subs.of_consumer(key) else { return };
            counts.retain(|(position, _)| !sub.acks.is_acked(*position));
            for (position, _) in &counts {
                sub.dispatcher.acked_partially(*position, 0);
            }
            sub.dispatcher.restore_redelivery_counts(&mut counts);
            sub.redelivery_counts_changed(topic);
        });
    }

    /// Reads an entry as the subscription delivers it, unless it is acknowledged. For a partly acknowledged batch, it
    /// also returns one bit for each unacknowledged message.
    pub async fn read(&self, position: Position) -> Result<Option<(Header, Bytes, Vec<u64>)>, TopicError> {
        let name = self.name.clone();
        let read = self.topic.ask(move |subs, topic, reply| {
            let done = subs.resume.reply(move |subs, topic, read: Result<Option<ReadEntry>, TopicError>| {
                reply.send(read.map(|read| as_delivered(subs, topic, &name, read?)));
            });
            topic.read_entry(position, done);
        });
        read.await
    }
}

impl Drop for LeaseConsumer {
    fn drop(&mut self) {
        self.topic.0.consumer_request(self.key, ConsumerRequest::Close(None));
    }
}

fn as_delivered(
    subs: &mut Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    read: ReadEntry,
) -> Option<(Header, Bytes, Vec<u64>)> {
    let at = read.position;
    let sub = subs.by_name.get_mut(name).filter(|sub| !sub.acks.is_acked(at) && topic.is_committed(at))?;
    let old_floor = sub.acks.floor();
    let filtered = filtering::apply(sub, topic, std::slice::from_ref(&read), read.after());
    acks::after_change(sub, &mut subs.durable, topic, old_floor, topic.now());
    let entry = filtered.map_or(Some(read), |(mut selected, _)| selected.pop())?.entry;
    Some((entry.header, entry.payload, sub.acks.remaining(at).unwrap_or_default().to_vec()))
}
