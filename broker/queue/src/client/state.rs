//! The unanswered requests and the consumers of a handle. They are sent again on each new link.

use crate::link::{Call, Command, Delivered, Notice, Sink};
use crate::mailbox::Mailbox;
use crate::types::{ConsumerOptions, Outcome, QueueError, Stats};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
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
    pub(super) client: u64,
    pub(super) payload: Bytes,
    pub(super) reply: Reply<()>,
    pub(super) _window: [OwnedSemaphorePermit; 2],
}

pub(super) struct PendingCall {
    call: Call,
    reply: Reply<(Stats, Option<Delivery>)>,
    /// The call is sent when the messages with lower ids than this are confirmed.
    barrier: u64,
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
    pub(super) calls: BTreeMap<u64, PendingCall>,
    pub(super) consumers: BTreeMap<u64, Attached>,
    /// Notified when a link is needed.
    pub(super) demand: Arc<Notify>,
    pub(super) link: Option<Sink<Command>>,
    /// A link is needed even without requests.
    pub(super) keeps_loaded: bool,
    /// The barriers and ids of the calls that were not sent on this link.
    unsent: BTreeSet<(u64, u64)>,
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
    pub(super) fn add_call(&mut self, id: u64, call: Call, reply: Reply<(Stats, Option<Delivery>)>) {
        self.calls.insert(id, PendingCall { call, reply, barrier: id });
        self.unsent.insert((id, id));
        self.send_calls();
    }

    /// Lets a call wait only for the earlier messages of its own client.
    pub(super) fn overtake_others(&mut self, id: u64, client: u64) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let own = self.unconfirmed.range(..id).rfind(|(_, it)| it.client == client);
        call.barrier = own.map_or(0, |(id, _)| id + 1);
        if self.unsent.remove(&(id, id)) {
            self.unsent.insert((call.barrier, id));
            self.send_calls();
        }
    }

    fn send_calls(&mut self) {
        let oldest = self.unconfirmed.keys().next().copied().unwrap_or(u64::MAX);
        while let Some(&(_, id)) = self.unsent.first().filter(|(barrier, _)| *barrier <= oldest) {
            self.unsent.pop_first();
            if let Some(pending) = self.calls.get(&id) {
                self.send(Command::Call(id, pending.call), Bytes::new());
            }
        }
    }

    pub(super) fn connected(&mut self, link: Sink<Command>) {
        self.calls.retain(|_, it| !it.reply.is_closed());
        for (id, it) in self.consumers.iter().filter(|(id, _)| !self.calls.contains_key(id)) {
            link(Command::Call(*id, Call::Consume(it.options, it.bytes)), Bytes::new());
        }
        self.unconfirmed.iter().for_each(|(id, it)| link(Command::Publish(*id), it.payload.clone()));
        self.link = Some(link);
        self.unsent = self.calls.iter().map(|(id, it)| (it.barrier, *id)).collect();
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
                .for_each(|it| drop(it.reply.send(Err(error.clone()))));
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
                if let Some(PendingCall { reply, .. }) = self.calls.remove(&id) {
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
