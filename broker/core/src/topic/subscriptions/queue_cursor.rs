//! A durable subscription that a protocol reads and acknowledges itself, without the topic's dispatcher.

use super::acks;
use super::admin::{BACKLOG_READ, committed_run, not_found};
use super::subscription::Subscription;
use super::table::Subscriptions;
use super::work::{WorkProtocol, WorkQueue};
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::context::TopicContext;
use crate::topic::conversion::{self, Origin};
use crate::topic::message::Message;
use crate::topic::state::TopicState;
use crate::topic::{AckedId, AdminRequest, SeekTarget, TopicHandle};
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_catalog::reserved::PROTOCOL_SUBSCRIPTIONS;
use geminga_broker_dispatch::work::Queue;
use geminga_broker_storage::cursor::{DurableFloor, LOST_CURSORS};
use geminga_broker_storage::managed_ledger::history::Wanted;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit, ReadOutcome};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::ops::Range;
use std::sync::Arc;

/// Whether a protocol keeps its messages with this subscription, so that nobody else may use, move or delete it.
pub(crate) fn is_reserved(name: &SubscriptionName) -> bool {
    PROTOCOL_SUBSCRIPTIONS.contains(&name.as_str())
}

/// An entry with unacknowledged messages.
pub struct QueueEntry {
    /// Its position.
    pub position: Position,
    /// The position at which to continue.
    pub after: Position,
    /// The indexes of its messages.
    pub indexes: Range<u64>,
    /// Its payload in the requested format.
    pub payload: Bytes,
}

/// The state of a [`QueueCursor`].
#[derive(Clone, Copy)]
pub struct CursorStatus {
    /// All entries below are acknowledged.
    pub floor: Position,
    /// Whether the topic has other subscriptions, or entries under a retention.
    pub is_shared: bool,
}

/// One subscription, for as long as its topic stays loaded. Requests take effect in the order of the calls.
pub struct QueueCursor {
    handle: TopicHandle,
    name: SubscriptionName,
    context: Arc<TopicContext>,
}

impl QueueCursor {
    pub(crate) async fn open(
        handle: TopicHandle,
        name: SubscriptionName,
        context: Arc<TopicContext>,
    ) -> Result<Self, TopicError> {
        let (reply, created) = Reply::channel();
        let new_name = name.clone();
        handle.resume(Message::Subscriptions).run(move |subs: &mut Subscriptions, topic| {
            // If this cursor was among the lost ones, starting at the end would skip its backlog.
            let lost = subs.by_name.get(LOST_CURSORS);
            let start = lost.map_or(SeekTarget::Latest, |it| SeekTarget::Entry(it.floor(topic), Vec::new()));
            if !topic.closing {
                super::admin::create(subs, topic, new_name, &start, [].into(), reply);
            }
        });
        match created.await {
            Ok(()) | Err(TopicError::Conflict(_)) => Ok(Self { handle, name, context }),
            Err(error) => Err(error),
        }
    }

    fn run<T: Send + 'static>(
        &self,
        reply: Reply<T>,
        request: impl FnOnce(&mut Subscription, &mut DurableFloor, &mut TopicState, Reply<T>) + Send + 'static,
    ) {
        let name = self.name.clone();
        self.handle.resume(Message::Subscriptions).run(move |subs: &mut Subscriptions, topic| {
            match subs.by_name.get_mut(&name) {
                Some(sub) if sub.fenced || topic.closing => {}
                Some(sub) => request(sub, &mut subs.durable, topic, reply),
                None => reply.send(Err(not_found(&name))),
            }
        });
    }

    /// Runs a work queue on the subscription.
    pub async fn work<P: WorkProtocol>(
        &self,
        protocol: P,
        queue: Queue<P::Sink>,
    ) -> Result<WorkQueue<P>, TopicError> {
        WorkQueue::open(&self.handle, self.name.clone(), None, protocol, queue).await
    }

    /// The current state.
    pub async fn status(&self) -> Result<CursorStatus, TopicError> {
        let (reply, status) = Reply::channel();
        let name = self.name.clone();
        self.handle.resume(Message::Subscriptions).run(move |subs, topic| {
            let is_retained = topic.policies.keeps_entries() && topic.log.first_position() < topic.log.end();
            let is_shared = is_retained || subs.by_name.values().nth(1).is_some();
            let acks = subs.get(&name).map(|sub| &sub.acks).ok_or_else(|| not_found(&name));
            reply.send(acks.map(|it| CursorStatus { floor: it.floor(), is_shared }));
        });
        status.await
    }

    /// Reads some committed, unacknowledged entries at or after `from`. Empty if there are none.
    pub async fn read(&self, from: Position, kind: Kind) -> Result<Vec<QueueEntry>, TopicError> {
        let entries = loop {
            let (reply, read) = Reply::channel();
            self.run(reply, move |sub, durable, topic, reply| match next_read(sub, durable, topic, from) {
                Some(outcome) => topic.after_read(outcome, move |read| reply.send(Ok(read.map(Some)))),
                None => reply.send(Ok(Ok(None))),
            });
            match read.await? {
                Err(ReadError::Lost(first, last)) => {
                    self.run(Reply::<()>::new(drop), move |sub, durable, topic, _| {
                        acks::skip_lost(sub, durable, topic, first, last)
                    });
                }
                Err(error) => return Err(TopicError::read(&error)),
                Ok(Some(entries)) if entries.is_empty() => {}
                Ok(entries) => break entries.unwrap_or_default(),
            }
        };
        let converted =
            conversion::convert(&self.context, self.handle.name(), entries, Origin::Log, kind).await;
        let describe = |read: ReadEntry| QueueEntry {
            position: read.position,
            after: read.after(),
            indexes: read.indexes(),
            payload: read.entry.payload,
        };
        Ok(converted.map_err(|error| TopicError::read(&error))?.into_iter().map(describe).collect())
    }

    /// Acknowledges messages. With a receipt they are stored at once, otherwise within `cursor_write_ms`.
    pub fn ack(&self, ids: Vec<AckedId>, receipt: Option<Reply<()>>) {
        self.run(Reply::<()>::new(drop), move |sub, durable, topic, _| {
            let old_floor = sub.acks.floor();
            ids.iter().for_each(|id| acks::acknowledge_one(sub, topic, id));
            sub.writes.receipts.extend(receipt);
            acks::after_change(sub, durable, topic, old_floor, topic.now());
        });
    }

    /// Deletes a topic, unless it has a subscription or a client.
    pub(crate) async fn delete_unused_topic(handle: &TopicHandle) -> Result<(), TopicError> {
        let (reply, is_subscribed) = Reply::channel();
        handle
            .resume(Message::Subscriptions)
            .run(move |subs: &mut Subscriptions, _| reply.send(Ok(subs.by_name.values().next().is_some())));
        if is_subscribed.await? {
            return Ok(());
        }
        match handle.admin(|reply| AdminRequest::Delete(false, reply)).await {
            Err(TopicError::Precondition(_)) => Ok(()),
            result => result,
        }
    }

    /// Deletes the subscription; with `and_topic` also the topic, unless it is shared or has other clients.
    pub async fn delete(&self, and_topic: bool) -> Result<(), TopicError> {
        if and_topic && !self.status().await?.is_shared {
            match self.handle.admin(|reply| AdminRequest::Delete(false, reply)).await {
                Err(TopicError::Precondition(_)) => {}
                result => return result,
            }
        }
        let (reply, deleted) = Reply::channel();
        let name = self.name.clone();
        self.handle.resume(Message::Subscriptions).run(move |subs: &mut Subscriptions, topic| {
            if !topic.closing {
                super::admin::delete(subs, topic, name, true, reply);
            }
        });
        deleted.await
    }
}

/// Starts a read of the next committed, unacknowledged entries, if there are any. A read without entries has only
/// loaded the ledger list, and must be repeated.
pub(super) fn next_read(
    sub: &mut Subscription,
    durable: &mut DurableFloor,
    topic: &mut TopicState,
    from: Position,
) -> Option<ReadOutcome> {
    let old_floor = sub.acks.floor();
    let from = from.max(sub.acks.floor());
    let run = committed_run(sub, topic, from, BACKLOG_READ.entries as u64);
    let skipped_to = run.as_ref().map_or(topic.stable_end(), |run| run.first);
    if topic.transactions.is_some() && from < skipped_to {
        // Aborted entries must not hold the floor.
        sub.acks.ack_range(from, skipped_to, &topic.log);
        acks::after_change(sub, durable, topic, old_floor, topic.now());
    }
    let run = run?;
    if !topic.log.is_listed(run.first)
        && let Some(ledgers) = topic.log.ledgers()
    {
        return Some(ledgers.list(Wanted::Ledger(run.first.ledger)));
    }
    Some(topic.log.read(
        run.first,
        ReadLimit { entries: run.entries as usize, ..BACKLOG_READ },
        ReadClass::Tail,
    ))
}
