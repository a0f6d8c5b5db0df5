//! A connection's subscription to a channel, and its messages in flight.

use super::handshake::Handshake;
use crate::context::Context;
use crate::error::{Code, ProtocolError};
use crate::names::Name;
use crate::wire::{Frames, MESSAGE_TIMEOUT_MAX, MessageId, Verdict};
use geminga_broker_gateway::{Delivery, Event, GatewayError, Receipt, Receiver, Start, SubscribeOptions};
use geminga_common::clock::Mono;
use geminga_common::rng::Rng;
use rustc_hash::FxHashMap;
use std::time::Duration;

/// No more messages are encoded while this many bytes wait to be written.
pub(super) const OUTPUT_FULL: usize = 128 << 10;

pub(super) struct Consumer<'a> {
    cx: Context<'a>,
    receiver: Receiver,
    /// With the time of each delivery. `RDY` bounds the map.
    in_flight: FxHashMap<MessageId, (Receipt, Mono)>,
    timeout: Duration,
    /// The percentage of messages to deliver.
    sample: Option<(u64, Rng)>,
    is_closing: bool,
}

fn failed(cause: GatewayError) -> ProtocolError {
    Code::SUB_FAILED.because(cause)
}

impl<'a> Consumer<'a> {
    pub(super) async fn subscribe(
        cx: Context<'a>,
        handshake: &mut Handshake<'_>,
        topic: &Name,
        channel: &Name,
    ) -> Result<Self, ProtocolError> {
        if handshake.settings.heartbeat.is_none() {
            return Err(Code::INVALID.with("SUB needs heartbeats"));
        }
        let timeout = handshake.settings.message_timeout;
        let durable = !channel.is_ephemeral();
        let options =
            SubscribeOptions { name: channel.subscription(), durable, fifo: false, start: Start::Unclaimed };
        let (session, client) = handshake.identity().await?;
        let is_ephemeral = topic.is_ephemeral();
        let topic = cx.topic(session, topic);
        let receiver = topic.receiver(client, options, timeout).await.map_err(failed)?;
        if is_ephemeral {
            topic.make_ephemeral().await.map_err(failed)?;
        }
        let sample = handshake.settings.sample_rate.map(|percent| (percent, Rng::from_system()));
        Ok(Self { cx, receiver, in_flight: FxHashMap::default(), timeout, sample, is_closing: false })
    }

    pub(super) fn check_permission(&mut self) -> Result<(), ProtocolError> {
        self.receiver.check().map_err(failed)
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn set_ready(&mut self, count: u32) {
        if !self.is_closing {
            self.receiver.set_ceiling(count);
        }
    }

    /// Stops deliveries. The client may still answer the messages in flight.
    pub(super) fn close(&mut self) -> Result<(), ProtocolError> {
        if std::mem::replace(&mut self.is_closing, true) {
            return Err(Code::INVALID.with("CLS is allowed only once"));
        }
        self.receiver.set_ceiling(0);
        Ok(())
    }

    /// Waits for an event, or forever without a consumer. Cancel-safe.
    pub(super) async fn next(consumer: Option<&mut Self>) -> Result<Event, ProtocolError> {
        let Some(consumer) = consumer else { return std::future::pending().await };
        consumer.receiver.recv().await.map_err(failed)
    }

    /// Handles `first`, and the events that are ready behind it until the output is full.
    pub(super) fn handle(&mut self, first: Event, out: &mut Frames) {
        let mut next = Some(first);
        let now = self.cx.core().clock().mono();
        while let Some(event) = next {
            match event {
                Event::Delivery(delivery) => self.deliver(&delivery, now, out),
                Event::Expired(receipt, index) => {
                    self.cx.shared.metrics.timed_out.inc();
                    self.in_flight.remove(&MessageId::new(receipt.partition, index));
                }
            }
            next = if out.0.len() < OUTPUT_FULL { self.receiver.try_recv() } else { None };
        }
    }

    fn deliver(&mut self, delivery: &Delivery, now: Mono, out: &mut Frames) {
        let receipt = delivery.receipt;
        // As in nsqd, the channel loses the messages outside the sample.
        if self.sample.as_mut().is_some_and(|(percent, rng)| rng.below(100) >= *percent) {
            self.receiver.ack(receipt);
            return;
        }
        let id = MessageId::new(receipt.partition, delivery.index);
        self.in_flight.insert(id, (receipt, now));
        self.cx.shared.metrics.sent.inc();
        out.message(id, delivery.publish_ms, receipt.attempt, &delivery.message.payload);
    }

    /// Sends the `FIN`s so far to the channel.
    pub(super) fn flush(&mut self) {
        self.receiver.flush();
    }

    /// Applies `FIN`, `REQ` or `TOUCH`. Their failures are the only errors that leave the connection open.
    pub(super) fn answer(&mut self, id: MessageId, verdict: Verdict, out: &mut Frames) {
        if self.apply(id, verdict) {
            return;
        }
        let code = match verdict {
            Verdict::Finish => Code::FIN_FAILED,
            Verdict::Requeue(_) => Code::REQ_FAILED,
            Verdict::Touch => Code::TOUCH_FAILED,
        };
        self.cx.shared.metrics.errors.inc();
        out.error(&code.with(format!("message {} is not in flight on this connection", id.0.escape_ascii())));
    }

    fn apply(&mut self, id: MessageId, verdict: Verdict) -> bool {
        let Some((receipt, delivered)) = self.in_flight.remove(&id) else { return false };
        match verdict {
            Verdict::Finish => self.receiver.queue_ack(receipt),
            Verdict::Requeue(delay) => {
                self.cx.shared.metrics.requeued.inc();
                self.receiver.release(receipt, delay)
            }
            Verdict::Touch => {
                self.in_flight.insert(id, (receipt, delivered));
                let left = (delivered + MESSAGE_TIMEOUT_MAX).saturating_sub(self.cx.core().clock().mono());
                self.receiver.extend(receipt, self.timeout.min(left))
            }
        }
    }
}
