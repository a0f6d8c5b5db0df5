//! The consumers of a handle, and the order of its calls and messages.

use crate::queue::link::{Call, Command, Delivered, Notice, Open};
use crate::queue::owner::{Owners, Placement};
use crate::queue::types::{ConsumerOptions, Outcome, QueueError, QueueSpec, Start, Stats};
use bytes::Bytes;
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_broker_rpc::{Client, Requests, Room, RouteError, Sender, WithBody};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::quota::Arrival;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::retry::Backoff;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time after which a queue that must stay loaded is loaded again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

pub(super) type Reply<T> = oneshot::Sender<Result<T, QueueError>>;

/// The right to settle one delivery. Dropping it returns the message to the queue. After the queue has moved it has
/// no effect, because the message is then delivered again.
pub struct Token {
    link: Sender<WithBody<Command>>,
    index: u64,
    /// What a drop reports. `None` once the delivery is settled.
    fallback: Option<Outcome>,
}

impl Token {
    /// The message's index in its topic.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Records that a client has seen the message.
    pub fn mark_sent(&mut self) {
        self.fallback = Some(Outcome::Requeue);
    }

    /// Call it before the settlement. `annotations` is an encoded map of AMQP 1.0 to add to the message, or empty.
    pub fn amend(&self, has_failed: bool, annotations: Bytes) {
        self.link.send(WithBody(Command::Amend { index: self.index, has_failed }, annotations));
    }

    /// Ends the delivery.
    pub fn settle(mut self, outcome: Outcome) {
        self.fallback = None;
        self.link.send(Command::Settle(self.index, outcome).into());
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        if let Some(outcome) = self.fallback {
            self.link.send(Command::Settle(self.index, outcome).into());
        }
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
    /// How many of these requeues were no failures.
    pub released: u32,
    /// Settles the delivery.
    pub token: Token,
}

/// An event of a consumer.
pub enum Event {
    /// A message arrives.
    Delivery(Delivery),
    /// The queue was deleted, or refused the consumer after a move.
    Cancelled,
    /// The consumer's drain has ended, so it has no credit.
    Drained,
}

pub(super) enum Pending {
    Publish {
        client: u64,
        arrival: Arrival,
        is_offer: bool,
        payload: Bytes,
        reply: Reply<()>,
        _room: [Room; 2],
    },
    Call(Call, Reply<(Stats, Option<Delivery>)>),
    /// Answered once an auto-delete queue has seen the cancellation of a consumer with these options.
    Cancellation(ConsumerOptions),
}

pub(super) struct Attached {
    /// With the remaining credit.
    pub(super) options: ConsumerOptions,
    pub(super) bytes: i64,
    pub(super) inbox: Mailbox<(u64, Event)>,
    pub(super) key: u64,
    /// Set during a drain, to whether it ends at once.
    pub(super) drain: Option<bool>,
}

impl Attached {
    /// Records where the consumer of a stream continues on a new link.
    fn continue_at(&mut self, index: u64) {
        self.options.start = self.options.start.and(Some(Start::Index(index)));
    }
}

pub(super) struct State {
    spec: QueueSpec,
    pub(super) consumers: BTreeMap<u64, Attached>,
    /// A link is needed even without requests.
    pub(super) keeps_loaded: bool,
    /// Calls by barrier and id. Each is sent when the messages with lower ids than its barrier are confirmed.
    held: BTreeMap<(u64, u64), Pending>,
    /// Also keeps a local queue's unread inputs, which may hold this channel's sender, from being dropped under its lock.
    owners: Arc<Owners>,
}

impl State {
    pub(super) fn new(spec: QueueSpec, owners: Arc<Owners>) -> Self {
        Self { spec, consumers: BTreeMap::new(), keeps_loaded: false, held: BTreeMap::new(), owners }
    }

    /// A call waits for the earlier messages of the handle, so that it sees them.
    pub(super) fn add_call(&mut self, requests: &mut Requests<Self>, id: u64, call: Pending) {
        self.held.insert((id, id), call);
        self.send_calls(requests);
    }

    /// Lets a call wait only for the earlier messages of its own client.
    pub(super) fn overtake_others(&mut self, requests: &mut Requests<Self>, id: u64, own: u64) {
        let Some(call) = self.held.remove(&(id, id)) else { return };
        let is_own = |it: &Pending| matches!(it, Pending::Publish { client, .. } if *client == own);
        let barrier = requests.iter().rfind(|(at, it)| *at < id && is_own(it)).map_or(0, |(at, _)| at + 1);
        self.held.insert((barrier, id), call);
        self.send_calls(requests);
    }

    fn send_calls(&mut self, requests: &mut Requests<Self>) {
        if self.held.is_empty() {
            return;
        }
        let oldest =
            requests.iter().find(|it| matches!(it.1, Pending::Publish { .. })).map_or(u64::MAX, |it| it.0);
        while let Some(first) = self.held.first_entry().filter(|it| it.key().0 <= oldest) {
            let ((_, id), call) = first.remove_entry();
            requests.insert(self, id, call);
        }
    }

    pub(super) fn cancel(&mut self, requests: &mut Requests<Self>, consumer: u64) {
        requests.send(Command::Cancel(consumer).into());
        let was_held = self.held.extract_if(.., |(_, id), _| *id == consumer).count() > 0;
        let had_started = requests.remove(consumer).is_none() && !was_held;
        if let Some(it) = self.consumers.remove(&consumer).filter(|_| had_started && self.spec.auto_delete) {
            requests.push(
                self,
                Pending::Cancellation(ConsumerOptions { credit: 0, exclusive: false, ..it.options }),
            );
        }
    }
}

impl Client for State {
    type Router = Placement;
    type Open = Open;
    type Request = Pending;
    type Error = QueueError;

    const BACKOFF: Backoff = Backoff::new(RETRY_INTERVAL, RETRY_INTERVAL);

    fn opening(&self) -> Open {
        Open(self.spec.clone())
    }

    fn command(&mut self, id: u64, request: &mut Pending) -> Result<WithBody<Command>, QueueError> {
        Ok(match request {
            Pending::Publish { arrival: Arrival::Moved, payload, .. }
                if self.owners.core.has_level(Level::TENANT_ISOLATION) =>
            {
                WithBody(Command::Move(id), payload.clone())
            }
            Pending::Publish { is_offer: true, payload, .. } => WithBody(Command::Offer(id), payload.clone()),
            Pending::Publish { payload, .. } => WithBody(Command::Publish(id), payload.clone()),
            Pending::Call(call, _) => Command::Call(id, *call).into(),
            Pending::Cancellation(_) => Command::Call(id, Call::Stats).into(),
        })
    }

    fn fail(&self, request: Pending, error: QueueError) {
        match request {
            Pending::Publish { reply, .. } => drop(reply.send(Err(error))),
            Pending::Call(_, reply) => drop(reply.send(Err(error))),
            Pending::Cancellation(_) => {}
        }
    }

    fn error(&self, error: RouteError<TopicError>) -> QueueError {
        TopicError::from(error).into()
    }

    fn connected(&mut self, requests: &mut Requests<Self>) {
        let is_new = |id: u64| requests.contains(id) || self.held.keys().any(|it| it.1 == id);
        for (id, it) in self.consumers.iter().filter(|(id, _)| !is_new(**id)) {
            requests.send(Command::Call(*id, Call::Consume(it.options, it.bytes)).into());
            if let Some(at_once) = it.drain {
                requests.send(Command::Drain { consumer: *id, at_once }.into());
            }
        }
        // A new owner does not know that the queue has had a consumer.
        for (id, it) in requests.iter() {
            if let Pending::Cancellation(options) = it {
                requests.send(Command::Call(id, Call::Consume(*options, 0)).into());
                requests.send(Command::Cancel(id).into());
            }
        }
        let is_wanted = |it: &Pending| !matches!(it, Pending::Call(_, reply) if reply.is_closed());
        self.held.retain(|_, it| is_wanted(it));
        requests.resend(self, is_wanted);
    }

    fn disconnected(&mut self, _: &mut Requests<Self>, error: &QueueError) -> bool {
        if *error != QueueError::Unavailable {
            std::mem::take(&mut self.held).into_values().for_each(|it| self.fail(it, error.clone()));
            std::mem::take(&mut self.consumers)
                .into_values()
                .for_each(|it| it.inbox.put((it.key, Event::Cancelled)));
        }
        *error == QueueError::Unavailable
    }

    fn standing(&self) -> Option<Duration> {
        if self.consumers.is_empty() {
            self.keeps_loaded.then_some(RELOAD_INTERVAL)
        } else {
            Some(Duration::ZERO)
        }
    }

    fn receive(&mut self, requests: &mut Requests<Self>, notice: WithBody<Notice>) -> Result<(), QueueError> {
        let WithBody(notice, payload) = notice;
        let link = requests.sender().ok_or(QueueError::Unavailable)?;
        let deliver = |Delivered { index, redelivered, count, released }| Delivery {
            payload,
            redelivered,
            count,
            released,
            token: Token { link: link.clone(), index, fallback: Some(Outcome::Unsent) },
        };
        match notice {
            Notice::Confirm(id, result) => {
                if let Some(Pending::Publish { reply, .. }) = requests.remove(id) {
                    let _may_be_unwanted = reply.send(result);
                }
                self.send_calls(requests);
            }
            Notice::Answer(id, answer) => {
                if let (Some(consumer), Ok((_, Some(first)))) = (self.consumers.get_mut(&id), &answer) {
                    consumer.continue_at(first.index);
                }
                let answer = answer.map(|(stats, delivered)| (stats, delivered.map(deliver)));
                if let Some(Pending::Call(_, reply)) = requests.remove(id) {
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
                    consumer.continue_at(delivered.index + 1);
                    consumer.bytes -= delivery.payload.len() as i64;
                    consumer.inbox.put((consumer.key, Event::Delivery(delivery)));
                }
            }
            Notice::Drained(id) => {
                if let Some(consumer) = self.consumers.get_mut(&id) {
                    consumer.options.credit = 0;
                    consumer.drain = None;
                    consumer.inbox.put((consumer.key, Event::Drained));
                }
            }
            Notice::Closed(error) => return Err(error),
        }
        Ok(())
    }
}
