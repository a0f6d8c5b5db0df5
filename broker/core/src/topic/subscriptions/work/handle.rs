//! The interface between a protocol and its queue.

use super::close_matching;
use super::host::Work;
use super::loader::{Decoder, Loader};
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::continuation::Resume;
use crate::topic::indexed::assembler::Assembler;
use crate::topic::indexed::bounds;
use crate::topic::message::Message as TopicMessage;
use crate::topic::state::TopicState;
use crate::topic::subscriptions::subscription::Subscription;
use crate::topic::subscriptions::table::Subscriptions;
use crate::topic::{ConsumerRequest, TopicHandle};
use geminga_bookie_client::entry::Kind;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_dispatch::work::{Message, Queue, Sink, State, Stats};
use geminga_broker_storage::cursor::Log as _;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::any::Any;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

pub(super) type Content<P> = <<P as WorkProtocol>::Sink as Sink>::Content;

/// A protocol's side of one queue. No method may block.
pub trait WorkProtocol: Send + Sync + 'static {
    /// Receives the deliveries.
    type Sink: Sink<Content: Send> + Send;

    /// How long the result of [`Self::is_paused`] is used.
    const PAUSE_DELAY: Duration = Duration::from_millis(100);

    /// The format to which entries are converted.
    fn kind(&self) -> Kind;

    /// Appends the messages of an entry. After an error, the entry is set aside.
    fn split(&self, entry: &ReadEntry, out: &mut Vec<Message<Content<Self>>>) -> Result<(), String>;

    /// About how many bytes [`Self::split`] processes.
    fn decoding_cost(&self, _entry: &ReadEntry) -> usize {
        0
    }

    /// Whether a subscription with these properties delivers nothing. Only a consumer of the dispatcher is asked.
    fn is_paused(&self, _properties: &BTreeMap<String, String>) -> bool {
        false
    }

    /// Reports the first unacknowledged position, apart from entries whose delivery time has not come.
    fn reached(&self, _position: Position) {}

    /// Reports that the queue has ended, and drops all further requests.
    fn closed(&self);
}

/// Reaches a queue without keeping its topic loaded. Its allocation distinguishes it from later queues.
#[derive(Clone)]
pub(super) struct Address(Arc<(Resume<Subscriptions>, SubscriptionName)>);

impl Address {
    fn find<'a, P: WorkProtocol>(&self, subs: &'a mut Subscriptions) -> Option<&'a mut Work<P>> {
        let work: &mut dyn Any = subs.by_name.get_mut(&self.0.1)?.work.as_deref_mut()?;
        work.downcast_mut::<Work<P>>().filter(|it| Arc::ptr_eq(&it.loader.address.0, &self.0))
    }

    pub(super) fn run<P: WorkProtocol>(&self, request: impl FnOnce(&mut Work<P>) + Send + 'static) {
        let this = self.clone();
        self.0.0.run(move |subs, topic| {
            if let Some(work) = this.find(subs).filter(|_| !topic.closing) {
                work.now_ms = topic.wall_ms();
                work.deleted_below = topic.batches.as_ref().map_or(0, |it| it.truncated.0);
                request(work);
            }
        });
    }
}

/// A work queue on a subscription. Requests take effect in the order of the calls. Dropping the handle closes the queue,
/// which keeps its attempts and deadlines.
pub struct WorkQueue<P: WorkProtocol> {
    topic: TopicHandle,
    address: Address,
    consumer: Option<ConsumerKey>,
    protocol: PhantomData<P>,
}

impl<P: WorkProtocol> WorkQueue<P> {
    /// The queue takes the entries of `consumer`, or else scans the log.
    pub(in crate::topic) async fn open(
        topic: &TopicHandle,
        name: SubscriptionName,
        consumer: Option<ConsumerKey>,
        protocol: P,
        queue: Queue<P::Sink>,
    ) -> Result<Self, TopicError> {
        let address = Address(Arc::new((topic.resume(TopicMessage::Subscriptions), name)));
        let this = Self { topic: topic.clone(), address: address.clone(), consumer, protocol: PhantomData };
        let (reply, opened) = Reply::channel();
        let handle = topic.clone();
        this.address.0.0.run(move |subs, topic| {
            let is_free = |sub: &&mut Subscription| sub.work.is_none() && !sub.fenced && !topic.closing;
            let Some(sub) = subs.by_name.get_mut(&address.0.1).filter(is_free) else { return };
            if consumer.is_none() && !sub.consumers.is_empty() {
                let text = format!("subscription {} has consumers of another protocol", sub.name);
                return reply.send(Err(TopicError::Precondition(text)));
            }
            let decoder =
                Arc::new(Decoder { protocol, assembler: Assembler::new(&handle, topic.context.clone()) });
            let loader = Loader { decoder, address, job: None, progress: None };
            sub.work = Some(Box::new(Work::new(sub, topic, consumer, queue, loader)));
            if !sub.is_durable() {
                subs.ephemeral.get_or_insert_default().queues.insert(sub.name.clone());
            }
            reply.send(Ok(()));
        });
        opened.await.map(|()| this)
    }

    /// Runs a request on the topic's task. Messages are delivered afterwards, in the same turn.
    pub fn run(&self, request: impl FnOnce(&mut Work<P>) + Send + 'static) {
        self.address.run(request);
    }

    /// Like [`Self::run`], with an answer.
    pub async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(&mut Work<P>, Reply<T>) + Send + 'static,
    ) -> Result<T, TopicError> {
        let (reply, answer) = Reply::channel();
        self.run(|work| request(work, reply));
        answer.await
    }

    /// The counts once the queue has delivered and dropped what it can.
    pub async fn stats(&self) -> Result<Stats, TopicError> {
        self.ask(|work, reply| work.inquiries.push(reply)).await
    }

    /// Acknowledges the ready messages, and completes when that is durable.
    pub async fn purge(&self) -> Result<(), TopicError> {
        self.run(|work| work.is_purging = true);
        self.stats().await?;
        self.ask(Work::when_stored).await
    }
}

impl<P: WorkProtocol> Drop for WorkQueue<P> {
    fn drop(&mut self) {
        let address = self.address.clone();
        self.address.0.0.run(move |subs, topic| {
            if address.find::<P>(subs).is_some() && !topic.closing {
                close_matching(subs, topic, |sub| sub.name == address.0.1);
            }
        });
        self.consumer
            .into_iter()
            .for_each(|key| self.topic.consumer_request(key, ConsumerRequest::Close(None)));
    }
}

/// The counts of a subscription, also while its queue is closed. `ready` includes delayed entries.
/// A batch between acknowledged entries counts as one message until the queue has seen it.
pub(in crate::topic) fn count(sub: &mut Subscription, topic: &mut TopicState, reply: Reply<Stats>) {
    let mut stats = Stats::default();
    let mut batches = BTreeMap::new();
    let mut ignored = 0;
    if let Some(work) = &mut sub.work {
        stats = work.stats();
        let source = work.source();
        batches.extend(source.prefetched.iter().map(|it| (it.read.position, it.read.entry.header.messages)));
        batches.extend(source.places.batches());
        ignored = source.earlier_chunks();
    } else {
        let now_ms = topic.wall_ms();
        for (_, place, record) in sub.journal.rows(&sub.acks) {
            stats.held += u64::from(matches!(record.state, State::Held(at) if at > now_ms));
            stats.deferred += u64::from(matches!(record.state, State::Deferred(at) if at > now_ms));
            batches.insert(place.position, place.batch_size);
        }
    }
    if let Some(mut entries) = topic.set_aside.as_ref().map(|it| it.entries.clone()) {
        entries.remove_below(sub.acks.floor());
        entries.subtract(&sub.acks.acked().holes);
        ignored += entries.len();
    }
    // From here on, the indexes give the number of messages.
    let read = (!sub.consumers.is_empty()).then(|| sub.dispatcher.read_position());
    let touched = sub.acks.last_touched().map(|last| topic.log.next(last));
    let from = topic.log.clamp(read.into_iter().chain(touched).fold(sub.floor(topic), Position::max));
    // The cursor knows how many messages are left of a partly acknowledged batch.
    batches.extend(sub.acks.acked().batches.keys().map(|at| (*at, 0)));
    let seen = batches.range(..from).filter(|(at, _)| !sub.acks.is_acked(**at));
    let further =
        seen.map(|(at, size)| u64::from(sub.acks.unacked_in_batch(*at).unwrap_or(*size).saturating_sub(1)));
    let total = sub.acks.backlog(&topic.log) + further.sum::<u64>() + bounds::known(topic).end;
    ignored += stats.held + stats.deferred + topic.log.entries_between(from, topic.log.end());
    let counts = move |first: u64| Stats { ready: total.saturating_sub(first + ignored), ..stats };
    bounds::index_of(topic, from, Reply::new(move |first| reply.send(first.map(counts))));
}
