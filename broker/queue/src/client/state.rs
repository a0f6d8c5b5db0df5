//! The unanswered requests and the consumers of a handle. They are sent again on each new link.

use crate::link::{Call, Command, Delivered, Notice, Sink};
use crate::mailbox::Mailbox;
use crate::types::{ConsumerOptions, Outcome, QueueError, Stats};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

pub(super) type Reply<T> = oneshot::Sender<Result<T, QueueError>>;

/// The right to settle one delivery. Dropping it returns the message to the queue. After the queue has moved it has
/// no effect, because the message is then delivered again.
pub struct Token {
    link: Sink<Command>,
    index: u64,
    outcome: Outcome,
}

impl Token {
    /// Records that a client has seen the message.
    pub fn mark_sent(&mut self) {
        self.outcome = Outcome::Requeue;
    }

    /// Ends the delivery.
    pub fn settle(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        (self.link)(Command::Settle(self.index, self.outcome), Bytes::new());
    }
}

/// A message for a client.
pub struct Delivery {
    /// The message in the protocol's format.
    pub payload: Bytes,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// How often it was requeued; 0 unless the queue has a delivery limit.
    pub count: u32,
    /// Settles the delivery.
    pub token: Token,
}

/// An event of a consumer.
pub enum Event {
    /// A message arrives.
    Delivery(Delivery),
    /// The queue was deleted, or refused the consumer after a move.
    Cancelled,
}

pub(super) struct Unconfirmed {
    pub(super) payload: Bytes,
    pub(super) reply: Reply<()>,
    pub(super) _window: [OwnedSemaphorePermit; 2],
}

pub(super) struct Attached {
    /// With the remaining credit.
    pub(super) options: ConsumerOptions,
    pub(super) bytes: i64,
    pub(super) inbox: Mailbox<(u64, Event)>,
    pub(super) key: u64,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) unconfirmed: BTreeMap<u64, Unconfirmed>,
    pub(super) calls: BTreeMap<u64, (Call, Reply<(Stats, Option<Delivery>)>)>,
    pub(super) consumers: BTreeMap<u64, Attached>,
    /// Notified when a link is needed.
    pub(super) demand: Arc<Notify>,
    pub(super) link: Option<Sink<Command>>,
    /// The highest id among the calls sent on this link.
    sent_call: u64,
    last_id: u64,
}

pub(super) type Shared = Arc<Mutex<State>>;

impl State {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        if self.link.is_none() {
            self.demand.notify_one();
        }
        self.last_id
    }

    pub(super) fn send(&self, command: Command, payload: Bytes) {
        if let Some(link) = &self.link {
            link(command, payload);
        }
    }

    /// A call waits for the earlier messages of the handle, so that it sees them.
    pub(super) fn send_calls(&mut self) {
        let barrier = self.unconfirmed.keys().next().copied().unwrap_or(u64::MAX);
        while let Some((&id, &(call, _))) =
            self.calls.range(self.sent_call + 1..).next().filter(|it| *it.0 < barrier)
        {
            self.send(Command::Call(id, call), Bytes::new());
            self.sent_call = id;
        }
    }

    pub(super) fn connected(&mut self, link: Sink<Command>) {
        self.calls.retain(|_, (_, reply)| !reply.is_closed());
        for (id, it) in self.consumers.iter().filter(|(id, _)| !self.calls.contains_key(id)) {
            link(Command::Call(*id, Call::Consume(it.options, it.bytes)), Bytes::new());
        }
        self.unconfirmed.iter().for_each(|(id, it)| link(Command::Publish(*id), it.payload.clone()));
        (self.link, self.sent_call) = (Some(link), 0);
        self.send_calls();
    }

    /// Fails everything that is pending, unless another attempt may succeed.
    pub(super) fn disconnected(&mut self, error: &QueueError) {
        self.link = None;
        if *error != QueueError::Unavailable {
            std::mem::take(&mut self.unconfirmed)
                .into_values()
                .for_each(|it| drop(it.reply.send(Err(error.clone()))));
            std::mem::take(&mut self.calls)
                .into_values()
                .for_each(|(_, reply)| drop(reply.send(Err(error.clone()))));
            std::mem::take(&mut self.consumers)
                .into_values()
                .for_each(|it| it.inbox.put((it.key, Event::Cancelled)));
        } else if !(self.unconfirmed.is_empty() && self.calls.is_empty() && self.consumers.is_empty()) {
            self.demand.notify_one();
        }
    }

    /// Fails when the link is closed.
    pub(super) fn receive(&mut self, notice: Notice, payload: Bytes) -> Result<(), QueueError> {
        let link = self.link.as_ref().ok_or(QueueError::Unavailable)?;
        let deliver = |Delivered { index, redelivered, count }| Delivery {
            payload,
            redelivered,
            count,
            token: Token { link: link.clone(), index, outcome: Outcome::Unsent },
        };
        match notice {
            Notice::Confirm(id, result) => {
                let _may_be_unwanted = self.unconfirmed.remove(&id).map(|it| it.reply.send(result));
                self.send_calls();
            }
            Notice::Answer(id, answer) => {
                let answer = answer.map(|(stats, delivered)| (stats, delivered.map(deliver)));
                if let Some((_, reply)) = self.calls.remove(&id) {
                    let _may_be_unwanted = reply.send(answer);
                } else if answer.is_err()
                    && let Some(consumer) = self.consumers.remove(&id)
                {
                    consumer.inbox.put((consumer.key, Event::Cancelled));
                }
            }
            Notice::Deliver(id, delivered) => {
                let delivery = deliver(delivered);
                if let Some(consumer) = self.consumers.get_mut(&id) {
                    consumer.options.credit = consumer.options.credit.saturating_sub(1);
                    consumer.bytes -= delivery.payload.len() as i64;
                    consumer.inbox.put((consumer.key, Event::Delivery(delivery)));
                }
            }
            Notice::Closed(error) => return Err(error),
        }
        Ok(())
    }
}
