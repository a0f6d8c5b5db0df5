//! A channel's consumers and unacknowledged messages. Dropping them cancels the former and requeues the latter.

use super::context::{Context, count};
use crate::error::Exception;
use crate::format::Message;
use crate::metrics::Gauge;
use crate::wire::{Envelope, Property, Value};
use amq_protocol::protocol::basic::{AMQPMethod, Cancel};
use geminga_broker_queue::{Consumer, Delivery, Event, Outcome, Token};
use geminga_common::budget::Permit;
use std::collections::{BTreeMap, VecDeque};

/// The most unacknowledged messages of a channel, even without a prefetch limit.
pub(super) const UNACKED_MAX: usize = 1 << 17;
const DELIVERY_COUNT: &str = "x-delivery-count";

/// The key of a consumer in the connection's inbox. `id` is unique within the connection.
pub(super) fn consumer_key(channel: u16, id: u64) -> u64 {
    id << 16 | u64::from(channel)
}

pub(crate) fn channel_of(consumer_key: u64) -> u16 {
    consumer_key as u16
}

pub(super) struct Subscriber {
    pub(super) tag: String,
    pub(super) queue: String,
    pub(super) consumer: Consumer,
    pub(super) no_ack: bool,
    /// If so, an acknowledgement returns a message's credit. Otherwise sending it does.
    pub(super) has_prefetch: bool,
    pub(super) _counted: (Permit, Gauge),
}

pub(super) struct Unacked {
    token: Token,
    /// `None` after `basic.get`.
    consumer: Option<u64>,
}

#[derive(Default)]
pub(super) struct Deliveries {
    pub(super) channel: u16,
    /// Dropped before the messages, so that these are not delivered to this channel again.
    pub(super) consumers: BTreeMap<u64, Subscriber>,
    pub(super) unacked: BTreeMap<u64, Unacked>,
    /// Messages that wait for the channel's prefetch limit. Their consumers' credits bound them.
    held: VecDeque<(u64, Delivery)>,
    /// The prefetch limit of each new consumer, or 0.
    pub(super) consumer_prefetch: u16,
    /// The prefetch limit of all consumers together, or 0.
    pub(super) channel_prefetch: u16,
    /// The unsettled messages of consumers.
    outstanding: usize,
    last_tag: u64,
    /// The queue behind the consumer of direct replies.
    pub(super) reply_queue: Option<String>,
}

impl Deliveries {
    pub(super) fn new(channel: u16) -> Self {
        Self { channel, ..Self::default() }
    }

    pub(super) fn receive(&mut self, cx: &mut Context<'_>, key: u64, event: Event) {
        match event {
            Event::Delivery(delivery) if self.consumers.get(&key).is_some_and(|it| !it.no_ack) => {
                self.held.push_back((key, delivery));
                self.send_held(cx);
            }
            Event::Delivery(delivery) => self.deliver(cx, key, delivery),
            Event::Cancelled => {
                if let Some(tag) = self.cancel(key).filter(|_| cx.announces_cancel) {
                    cx.writer.out.basic(
                        self.channel,
                        AMQPMethod::Cancel(Cancel { consumer_tag: tag.into(), nowait: true }),
                    );
                }
            }
        }
    }

    /// Returns the consumer's tag. Its unacknowledged messages stay with the channel.
    pub(super) fn cancel(&mut self, key: u64) -> Option<String> {
        let Subscriber { tag, queue, .. } = self.consumers.remove(&key)?;
        self.reply_queue.take_if(|name| *name == queue);
        self.held.retain(|(other, _)| *other != key);
        Some(tag)
    }

    pub(super) fn send_held(&mut self, cx: &mut Context<'_>) {
        let limit = if self.channel_prefetch == 0 { UNACKED_MAX } else { self.channel_prefetch.into() };
        while self.outstanding < limit
            && let Some((key, delivery)) = self.held.pop_front()
        {
            self.deliver(cx, key, delivery);
        }
    }

    fn deliver(&mut self, cx: &mut Context<'_>, key: u64, delivery: Delivery) {
        let Some(subscriber) = self.consumers.get(&key) else { return };
        let (consumer, redelivered) = (subscriber.tag.as_str(), delivery.redelivered);
        self.write(cx, Envelope::Deliver { consumer, tag: self.last_tag + 1, redelivered }, &delivery);
        subscriber.consumer.credit((!subscriber.has_prefetch).into(), delivery.payload.len());
        self.record(delivery.token, Some(key), subscriber.no_ack);
    }

    pub(super) fn answer_get(
        &mut self,
        cx: &mut Context<'_>,
        delivery: Delivery,
        remaining: u64,
        no_ack: bool,
    ) {
        let (tag, redelivered) = (self.last_tag + 1, delivery.redelivered);
        self.write(cx, Envelope::GetOk { tag, redelivered, remaining: count(remaining) }, &delivery);
        self.record(delivery.token, None, no_ack);
    }

    fn write(&self, cx: &mut Context<'_>, envelope: Envelope<'_>, delivery: &Delivery) {
        let message = Message::decode(&delivery.payload).unwrap_or_default();
        let counted = (delivery.count > 0).then(|| {
            let mut properties = message.parsed_properties();
            let mut headers = properties.headers().without(&[DELIVERY_COUNT]);
            Value { tag: b'l', bytes: &u64::from(delivery.count).to_be_bytes() }
                .put_named(&mut headers, DELIVERY_COUNT);
            properties.set(Property::Headers, Some(&headers));
            properties.encode()
        });
        cx.writer.out.envelope(self.channel, envelope, message.exchange, message.routing_key);
        cx.writer.out.content(self.channel, counted.as_deref().unwrap_or(message.properties), message.body);
        cx.metrics.sent.increment();
    }

    fn record(&mut self, mut token: Token, consumer: Option<u64>, no_ack: bool) {
        self.last_tag += 1;
        if no_ack {
            return token.settle(Outcome::Ack);
        }
        token.mark_sent();
        self.outstanding += usize::from(consumer.is_some());
        self.unacked.insert(self.last_tag, Unacked { token, consumer });
    }

    /// Removes the messages that an acknowledgement names. With `multiple`, the tag 0 names all.
    pub(super) fn take(&mut self, tag: u64, multiple: bool) -> Result<Vec<(u64, Unacked)>, Exception> {
        let tags = match (tag, multiple) {
            (0, true) => 0..=u64::MAX,
            _ if !self.unacked.contains_key(&tag) => {
                return Err(Exception::precondition(format!("unknown delivery tag {tag}")));
            }
            (_, true) => 0..=tag,
            (_, false) => tag..=tag,
        };
        Ok(self.unacked.extract_if(tags, |_, _| true).collect())
    }

    /// Credit follows all outcomes, so that no later message overtakes a requeued one.
    pub(super) fn settle(&mut self, cx: &mut Context<'_>, messages: Vec<(u64, Unacked)>, outcome: Outcome) {
        let settle = |(_, it): (u64, Unacked)| {
            it.token.settle(outcome);
            it.consumer
        };
        let keys: Vec<_> = messages.into_iter().filter_map(settle).collect();
        self.outstanding -= keys.len();
        for run in keys.chunk_by(u64::eq) {
            if let Some(subscriber) = self.consumers.get(&run[0]).filter(|it| it.has_prefetch) {
                subscriber.consumer.credit(run.len() as u32, 0);
            }
        }
        self.send_held(cx);
    }
}
