//! Keeps a connection linked to the groups of its shared subscriptions, wherever their shards move.

use crate::message::Message;
use crate::packet::Connect;
use crate::packet::encode::Envelope;
use crate::reason::Reason;
use crate::shard::group_link::{Ack, Join, Notice};
use crate::shard::{Shards, shard_of};
use crate::state::{Member, Session, Signal, Subscription, envelope};
use geminga_broker_gateway::Session as CoreSession;
use geminga_broker_rpc::{Channel, Client, Requests, RouteError, Sender, WithBody};
use geminga_broker_rules::TopicError;
use geminga_common::names::NamespaceName;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Acknowledges one message to its group. After its stream has ended, the group sends the message again.
struct Ticket(Sender<Ack>, Ack);

impl Ticket {
    fn acknowledge(self) {
        self.0.send(self.1);
    }
}

/// The windows of the groups bound `waiting`, and the session's window bounds `in_flight`.
#[derive(Default)]
struct Inbox {
    waiting: VecDeque<(Arc<Join>, Message, Ticket)>,
    in_flight: HashMap<u16, Ticket>,
}

pub(super) struct Memberships {
    shards: Arc<Shards>,
    namespace: NamespaceName,
    client_id: String,
    receive_max: u16,
    signal: Arc<Signal>,
    inbox: Arc<Mutex<Inbox>>,
    /// By filter.
    links: Mutex<HashMap<String, Channel<Link>>>,
}

impl Memberships {
    pub(super) fn new(
        shards: Arc<Shards>,
        namespace: NamespaceName,
        connect: &Connect,
        signal: Arc<Signal>,
    ) -> Self {
        let client_id = connect.client_id.clone();
        let receive_max = connect.receive_max;
        Self {
            shards,
            namespace,
            client_id,
            receive_max,
            signal,
            inbox: Arc::default(),
            links: Mutex::default(),
        }
    }

    fn request(&self, subscription: &Subscription) -> Arc<Join> {
        let member = Member { client_id: self.client_id.clone(), token: subscription.token };
        Arc::new(Join {
            namespace: self.namespace.clone(),
            filter: subscription.filter.clone(),
            member,
            receive_max: self.receive_max,
        })
    }

    /// Joins the group of a new subscription.
    pub(super) async fn join(&self, subscription: &Subscription) -> Result<(), Reason> {
        let (reply, joined) = oneshot::channel();
        let link = self.link(subscription, Some(reply));
        let joined = self.shards.deps.core.storage_timer().timeout(JOIN_TIMEOUT, joined).await;
        joined.ok().and_then(Result::ok).ok_or(Reason::Unavailable)??;
        self.links.lock().insert(subscription.filter.clone(), link);
        Ok(())
    }

    /// Links a resumed session to its group in the background.
    pub(super) fn resume(&self, subscription: &Subscription) {
        self.links.lock().insert(subscription.filter.clone(), self.link(subscription, None));
    }

    pub(super) fn leave(&self, filter: &str) {
        self.links.lock().remove(filter);
        self.inbox.lock().waiting.retain(|(join, ..)| join.filter != filter);
    }

    fn link(&self, subscription: &Subscription, joined: Option<Joined>) -> Channel<Link> {
        let join = self.request(subscription);
        let inbox = self.inbox.clone();
        let signal = self.signal.clone();
        let session = CoreSession::internal(&self.shards.deps.core, &self.namespace);
        let key = shard_of(&self.namespace, &join.filter).into();
        Channel::new(session, key, Link { join, inbox, signal, joined })
    }

    /// Returns the messages that can be sent now, and puts them in flight.
    pub(super) fn take(&self, session: &mut Session, now_ms: u64) -> Vec<(Message, Envelope)> {
        let mut inbox = self.inbox.lock();
        let mut deliveries = Vec::new();
        while session.outbound.has_room(1)
            && let Some((join, message, ticket)) = inbox.waiting.pop_front()
        {
            let Some(mut envelope) = envelope(&message, session.subscriptions.get(&join.filter)) else {
                continue;
            };
            if message.is_expired(now_ms) {
                ticket.acknowledge();
                continue;
            }
            session.outbound.start_shared(&mut envelope);
            if envelope.qos == 0 {
                ticket.acknowledge();
            } else {
                inbox.in_flight.insert(envelope.id, ticket);
            }
            deliveries.push((message, envelope));
        }
        deliveries
    }

    /// Passes a PUBACK on, if its message came from a group.
    pub(super) fn acknowledge(&self, id: u16) {
        if let Some(ticket) = self.inbox.lock().in_flight.remove(&id) {
            ticket.acknowledge();
        }
    }
}

type Joined = oneshot::Sender<Result<(), Reason>>;

/// The member's end of the stream to one group.
struct Link {
    join: Arc<Join>,
    inbox: Arc<Mutex<Inbox>>,
    signal: Arc<Signal>,
    joined: Option<Joined>,
}

impl Client for Link {
    type Router = CoreSession;
    type Open = Join;
    type Request = std::convert::Infallible;
    type Error = Reason;

    fn opening(&self) -> Join {
        Join::clone(&self.join)
    }

    fn command(&mut self, _: u64, never: &mut Self::Request) -> Result<Ack, Reason> {
        match *never {}
    }

    fn receive(&mut self, requests: &mut Requests<Self>, notice: WithBody<Notice>) -> Result<(), Reason> {
        match notice.0 {
            Notice::Joined(code) => {
                Reason::QuotaExceeded.unless(code != Reason::QuotaExceeded as u8)?;
                Reason::Unavailable.unless(code == Reason::Success as u8)?;
                self.joined.take().map(|reply| reply.send(Ok(())));
            }
            Notice::Message(position) => {
                let (message, sender) =
                    crate::format::decode(&notice.1).zip(requests.sender()).ok_or(Reason::Unavailable)?;
                let ticket = Ticket(sender.clone(), Ack(position));
                self.inbox.lock().waiting.push_back((self.join.clone(), message, ticket));
                self.signal.work.notify_one();
            }
        }
        Ok(())
    }

    fn error(&self, error: RouteError<TopicError>) -> Reason {
        TopicError::from(error).into()
    }

    fn disconnected(&mut self, _: &mut Requests<Self>, reason: &Reason) -> bool {
        self.inbox.lock().waiting.retain(|(.., ticket)| !ticket.0.is_closed());
        self.joined.take_if(|_| *reason != Reason::Unavailable).map(|reply| reply.send(Err(*reason)));
        true
    }

    fn standing(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }
}
