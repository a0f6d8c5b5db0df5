//! Keeps a connection linked to the groups of its shared subscriptions, wherever their shards move.

use crate::message::Message;
use crate::packet::Connect;
use crate::packet::encode::Envelope;
use crate::reason::Reason;
use crate::shard::Shards;
use crate::shard::group_link::{GroupLink, Join, Ticket};
use crate::state::{Member, Session, Signal, Subscription, envelope};
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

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
    /// Stops the task of each filter.
    tasks: Mutex<HashMap<String, DropGuard>>,
}

impl Memberships {
    pub(super) fn new(
        shards: Arc<Shards>,
        namespace: NamespaceName,
        connect: &Connect,
        signal: Arc<Signal>,
    ) -> Self {
        let (client_id, receive_max) = (connect.client_id.clone(), connect.receive_max);
        Self {
            shards,
            namespace,
            client_id,
            receive_max,
            signal,
            inbox: Arc::default(),
            tasks: Mutex::default(),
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
        let join = self.request(subscription);
        let link =
            timeout(JOIN_TIMEOUT, open(&self.shards, &join)).await.map_err(|_| Reason::Unavailable)??;
        self.spawn(join, Some(link));
        Ok(())
    }

    /// Links a resumed session to its group in the background.
    pub(super) fn resume(&self, subscription: &Subscription) {
        self.spawn(self.request(subscription), None);
    }

    pub(super) fn leave(&self, filter: &str) {
        self.tasks.lock().remove(filter);
        self.inbox.lock().waiting.retain(|(join, ..)| join.filter != filter);
    }

    fn spawn(&self, join: Arc<Join>, mut link: Option<GroupLink>) {
        let tasks = self.shards.deps.core.tasks();
        let (shards, inbox, signal, stop) =
            (self.shards.clone(), self.inbox.clone(), self.signal.clone(), tasks.token().child_token());
        self.tasks.lock().insert(join.filter.clone(), stop.clone().drop_guard());
        let receive = async move {
            loop {
                if link.is_none() {
                    link = open(&shards, &join).await.ok();
                }
                while let Some(link) = &mut link
                    && let Some((message, ticket)) = link.next().await
                {
                    inbox.lock().waiting.push_back((join.clone(), message, ticket));
                    signal.work.notify_one();
                }
                link = None;
                inbox.lock().waiting.retain(|(.., ticket)| !ticket.is_void());
                sleep(RETRY_INTERVAL).await;
            }
        };
        tasks.spawn("mqtt group member", OnFailure::Log, async move {
            stop.run_until_cancelled(receive).await;
        });
    }

    /// Returns the messages that can be sent now, and puts them in flight.
    pub(super) fn take(&self, session: &mut Session, now_ms: u64) -> Vec<(Message, Envelope)> {
        let (mut inbox, mut deliveries) = (self.inbox.lock(), Vec::new());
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

async fn open(shards: &Shards, join: &Join) -> Result<GroupLink, Reason> {
    loop {
        match Box::pin(GroupLink::open(shards, join)).await {
            Err(Reason::Unavailable) => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}
