//! A channel's consumers and unacknowledged messages. Dropping them cancels the former and requeues the latter.

use super::context::{Context, count};
use crate::entry::Message;
use crate::error::Exception;
use crate::presence::Part;
use crate::queue::{Consumer, Delivery, Event, Outcome, Token};
use crate::wire::{Envelope, Value};
use amq_protocol::protocol::basic::{AMQPMethod, Cancel};
use geminga_common::budget::Permit;
use geminga_common::clock::Mono;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metrics::Counted;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The most unacknowledged messages of a channel, even without a prefetch limit.
pub(crate) const UNACKED_MAX: usize = 1 << 17;
/// The messages that may be on their way to a consumer without a prefetch limit.
const WINDOW: usize = 1024;
const DELIVERY_COUNT: &str = "x-delivery-count";
pub(super) const STREAM_OFFSET: &str = "x-stream-offset";

/// The key of a consumer in the connection's inbox. `id` is unique within the connection.
pub(crate) fn consumer_key(channel: u16, id: u64) -> u64 {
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
    pub(super) prefetch: Prefetch,
    pub(super) timeout: Option<Duration>,
    /// A stream takes no message back.
    pub(super) is_of_stream: bool,
    pub(super) _counted: (Permit, Counted),
    pub(super) _listed: Part,
}

/// The prefetch limit of a consumer, and its credit. A message that arrives beyond a limit returns to its queue.
#[derive(Default)]
pub(super) struct Prefetch {
    /// 0 for none.
    pub(super) limit: usize,
    unacked: usize,
    /// The messages that the queue may still send, or that wait in the channel.
    granted: usize,
    /// A message was returned, so those that are on their way must follow it to keep the order.
    is_returning: bool,
    /// It has lost the channel's last free place to another consumer, so its next message waits in the channel.
    was_passed_over: bool,
}

impl Prefetch {
    fn room(&self) -> usize {
        if self.limit == 0 { WINDOW } else { self.limit.saturating_sub(self.unacked) }
    }

    /// Returns the new credit.
    fn grant(&mut self, share: usize) -> u32 {
        self.is_returning &= self.granted > 0;
        let more = if self.is_returning { 0 } else { self.room().min(share).saturating_sub(self.granted) };
        self.granted += more;
        more as u32
    }
}

impl Subscriber {
    fn credit(&mut self, share: usize, bytes: usize) {
        let messages = self.prefetch.grant(if self.no_ack { WINDOW } else { share });
        if messages > 0 || bytes > 0 {
            self.consumer.credit(messages, bytes);
        }
    }
}

pub(super) struct Unacked {
    token: Token,
    /// `None` after `basic.get`.
    consumer: Option<u64>,
    timeout_at: Mono,
}

#[derive(Default)]
pub(super) struct Deliveries {
    pub(super) channel: u16,
    pub(super) consumers: BTreeMap<u64, Subscriber>,
    pub(super) unacked: BTreeMap<u64, Unacked>,
    /// Messages that wait for the channel's prefetch limit, at most one of each consumer.
    held: VecDeque<(u64, Delivery)>,
    /// The prefetch limit of each new consumer, or 0.
    consumer_prefetch: u16,
    /// The prefetch limit of all consumers together, or 0.
    channel_prefetch: u16,
    /// The unsettled messages of consumers.
    outstanding: usize,
    last_tag: u64,
    /// The queue behind the consumer of direct replies.
    pub(super) reply_queue: Option<String>,
    /// Whether all brokers know [`Outcome::Interrupted`].
    can_interrupt: bool,
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        // The messages must not be delivered to this channel again.
        self.consumers.clear();
        if self.can_interrupt {
            requeue_held(std::mem::take(&mut self.unacked).into_values().map(|it| (it.consumer, it.token)));
        }
    }
}

/// Returns the messages of consumers that have left, oldest first. A message that crashes its consumer is the oldest one
/// that it holds. The others must not exceed a delivery limit.
pub(crate) fn requeue_held<C: Ord>(messages: impl Iterator<Item = (C, Token)>) {
    let mut consumers = BTreeSet::new();
    for (consumer, token) in messages {
        if !consumers.insert(consumer) {
            token.settle(Outcome::Interrupted);
        }
    }
}

impl Deliveries {
    pub(super) fn new(channel: u16) -> Self {
        let mut deliveries = Self::default();
        deliveries.channel = channel;
        deliveries
    }

    fn room(&self) -> usize {
        let limit = if self.channel_prefetch == 0 { UNACKED_MAX } else { self.channel_prefetch.into() };
        limit.saturating_sub(self.outstanding)
    }

    /// The most credit of each of this many consumers. Under a common limit they get one message at a time.
    fn share(&self, consumers: usize) -> usize {
        self.room().min(if self.channel_prefetch > 0 && consumers > 1 { 1 } else { usize::MAX })
    }

    /// The state and the first credit of a new consumer.
    pub(super) fn new_prefetch(&self, no_ack: bool) -> (Prefetch, u32) {
        let (limit, share) = if no_ack {
            (0, WINDOW)
        } else {
            (self.consumer_prefetch.into(), self.share(self.consumers.len() + 1))
        };
        let mut prefetch = Prefetch { limit, ..Prefetch::default() };
        let credit = prefetch.grant(share);
        (prefetch, credit)
    }

    /// Handles `basic.qos`.
    pub(super) fn set_prefetch(&mut self, cx: &mut Context<'_>, count: u16, is_global: bool) {
        *(if is_global { &mut self.channel_prefetch } else { &mut self.consumer_prefetch }) = count;
        if !is_global && cx.quirks.changes_running_consumers {
            self.consumers
                .values_mut()
                .filter(|it| !it.no_ack)
                .for_each(|it| it.prefetch.limit = count.into());
        }
        self.resume_all(cx);
    }

    pub(super) fn receive(&mut self, cx: &mut Context<'_>, key: u64, event: Event) {
        match event {
            Event::Delivery(delivery) => self.deliver(cx, key, delivery),
            Event::Drained => {}
            Event::Cancelled => {
                if let Some(tag) = self.cancel(key).filter(|_| cx.quirks.announces_cancel) {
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

    fn resume_all(&mut self, cx: &mut Context<'_>) {
        while self.room() > 0
            && let Some((key, delivery)) = self.held.pop_front()
        {
            self.deliver(cx, key, delivery);
        }
        let share = self.share(self.consumers.len());
        self.consumers.values_mut().for_each(|it| it.credit(share, 0));
    }

    fn deliver(&mut self, cx: &mut Context<'_>, key: u64, delivery: Delivery) {
        let has_room = self.room() > 0;
        let bytes = delivery.payload.len();
        let Some(&mut Subscriber { no_ack, timeout, is_of_stream, ref mut prefetch, .. }) =
            self.consumers.get_mut(&key)
        else {
            return;
        };
        let is_wanted = !prefetch.is_returning && prefetch.room() > 0;
        if !is_of_stream && is_wanted && !has_room && prefetch.was_passed_over && prefetch.granted == 1 {
            return self.held.push_back((key, delivery));
        }
        let is_sent = no_ack || is_of_stream || (is_wanted && has_room);
        prefetch.granted = prefetch.granted.saturating_sub(1);
        prefetch.is_returning = !is_sent;
        prefetch.was_passed_over = !is_sent;
        if is_sent {
            prefetch.unacked += usize::from(!no_ack);
            let consumer = self.consumers[&key].tag.as_str();
            let redelivered = delivery.redelivered;
            self.write(
                cx,
                Envelope::Deliver { consumer, tag: self.last_tag + 1, redelivered },
                &delivery,
                is_of_stream,
            );
            self.record(cx, delivery.token, Some(key), no_ack, timeout);
        } else {
            delivery.token.settle(Outcome::Unsent);
        }
        let share = self.share(self.consumers.len());
        self.consumers.get_mut(&key).into_iter().for_each(|it| it.credit(share, bytes));
    }

    pub(super) fn answer_get(
        &mut self,
        cx: &mut Context<'_>,
        delivery: Delivery,
        remaining: u64,
        no_ack: bool,
        timeout: Option<Duration>,
    ) {
        let tag = self.last_tag + 1;
        let redelivered = delivery.redelivered;
        self.write(cx, Envelope::GetOk { tag, redelivered, remaining: count(remaining) }, &delivery, false);
        self.record(cx, delivery.token, None, no_ack, timeout);
    }

    fn write(&self, cx: &mut Context<'_>, envelope: Envelope<'_>, delivery: &Delivery, is_of_stream: bool) {
        let message = Message::decode(&delivery.payload).unwrap_or_default();
        let header = match is_of_stream {
            true => Some((STREAM_OFFSET, delivery.token.index())),
            false => (delivery.count > 0).then(|| (DELIVERY_COUNT, delivery.count.into())),
        };
        let counted = header.map(|(name, number)| {
            message.properties_with(name, Value { tag: b'l', bytes: &number.to_be_bytes() })
        });
        cx.writer.out.envelope(self.channel, envelope, message.exchange, message.routing_key);
        let properties = counted.as_deref().unwrap_or(message.properties);
        cx.writer.out.content(self.channel, properties, message.body, &delivery.payload);
        cx.metrics.sent.inc();
    }

    fn record(
        &mut self,
        cx: &mut Context<'_>,
        mut token: Token,
        consumer: Option<u64>,
        no_ack: bool,
        timeout: Option<Duration>,
    ) {
        self.last_tag += 1;
        if no_ack {
            return token.settle(Outcome::Ack);
        }
        token.mark_sent();
        self.can_interrupt = self.can_interrupt || cx.core.has_level(Level::TENANT_ISOLATION);
        self.outstanding += usize::from(consumer.is_some());
        let timeout_at = timeout.map_or(Mono::MAX, |it| cx.core.clock().mono().saturating_add(it));
        cx.timeout_at = cx.timeout_at.min(timeout_at);
        self.unacked.insert(self.last_tag, Unacked { token, consumer, timeout_at });
    }

    /// When the first unacknowledged message times out.
    pub(super) fn timeout_at(&self) -> Mono {
        self.unacked.values().map(|it| it.timeout_at).fold(Mono::MAX, Mono::min)
    }

    /// Removes the messages that an acknowledgement names. With `multiple`, the tag 0 names all.
    pub(super) fn take(&mut self, tag: u64, multiple: bool) -> Result<Vec<(u64, Unacked)>, Exception> {
        let unknown = || Exception::precondition(format!("unknown delivery tag {tag}"));
        let last = match (tag, multiple) {
            (_, false) => return Ok(vec![self.unacked.remove_entry(&tag).ok_or_else(unknown)?]),
            (0, true) => u64::MAX,
            (_, true) if self.unacked.contains_key(&tag) => tag,
            (_, true) => return Err(unknown()),
        };
        Ok(self.unacked.extract_if(..=last, |_, _| true).collect())
    }

    /// Credit follows all outcomes, so that no later message overtakes a requeued one.
    pub(super) fn settle(&mut self, cx: &mut Context<'_>, messages: Vec<(u64, Unacked)>, outcome: Outcome) {
        let settle = |(_, it): (u64, Unacked)| {
            it.token.settle(outcome);
            it.consumer
        };
        let keys: Vec<_> = messages.into_iter().filter_map(settle).collect();
        let was_limited = self.channel_prefetch > 0 || self.room() == 0;
        self.outstanding -= keys.len();
        let share = if was_limited { 0 } else { self.room() };
        for run in keys.chunk_by(u64::eq) {
            if let Some(subscriber) = self.consumers.get_mut(&run[0]) {
                subscriber.prefetch.unacked -= run.len();
                subscriber.credit(share, 0);
            }
        }
        if was_limited {
            self.resume_all(cx);
        }
    }
}
