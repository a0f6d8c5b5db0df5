//! The handle of a loaded topic.

use super::idle::Usage;
use super::indexed::batch_index;
use super::message::Message;
use super::publisher::{Append, Publish};
use super::request::{
    AdminRequest, Admitted, Attach, ConsumerRequest, ConsumerSpec, InTransaction, NewEntry, ProducerKey,
    ProducerSpec,
};
use super::subscriptions::replication::markers;
use super::suspended::SuspendedClients;
use crate::context::TopicContext;
use crate::indexed::assembler::Assembler;
use crate::indexed::bounds;
use crate::quota::{PublishPermit, PublishRates};
use crate::sink::Rejection;
use crate::state::TopicState;
use crate::state::continuation::{Continuation, Resume};
use crate::subscriptions::table::Subscriptions;
use geminga_bookie_client::registry::suspects::Suspect;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_rules::replication::Marker;
use geminga_broker_rules::transaction::buffer::Buffer;
use geminga_broker_rules::transaction::{Request, Response};
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::ids::Position;
use geminga_common::mailbox::Mailbox;
use geminga_common::names::TopicName;
use std::sync::Arc;

/// Sends requests to a loaded topic, which handles them in order. After the topic has been unloaded, every request
/// fails with [`TopicError::NotReady`]. Cheap to clone.
#[derive(Clone)]
pub struct TopicHandle {
    name: Arc<TopicName>,
    mailbox: Mailbox<Message>,
    pub(crate) usage: Arc<Usage>,
}

impl TopicHandle {
    pub(crate) fn new(name: Arc<TopicName>, mailbox: Mailbox<Message>, usage: Arc<Usage>) -> Self {
        Self { name, mailbox, usage }
    }

    /// Marks the topic as released if no request waits and only `known` handles exist. The caller must prevent that these
    /// are cloned during that time.
    pub fn try_release(&self, known: usize) -> bool {
        if Arc::strong_count(&self.usage) == known + 1 && self.mailbox.is_empty() {
            self.usage.release();
        }
        self.usage.is_released()
    }

    /// The topic's name.
    #[must_use]
    pub fn name(&self) -> &TopicName {
        &self.name
    }

    /// Sends an administrative request at once, and returns a future of its result.
    pub fn admin<T: Send + 'static, F: FnOnce(Reply<T>) -> AdminRequest>(
        &self,
        request: F,
    ) -> impl Future<Output = Result<T, TopicError>> + Send + use<T, F> {
        let (reply, result) = Reply::channel();
        self.mailbox.put(Message::Admin(Box::new(request(reply))));
        result
    }

    /// Unloads the topic, unless it is unloaded already.
    pub async fn unload(&self) {
        let _unloaded_either_way = self.admin(AdminRequest::Unload).await;
    }

    /// Whether both handles refer to the same topic task. A topic that is loaded again gets a new task.
    pub fn is_same(&self, other: &Self) -> bool {
        self.mailbox.is_same(&other.mailbox)
    }

    async fn ask<T: Send + 'static>(
        &self,
        message: impl FnOnce(Reply<T>) -> Message,
    ) -> Result<T, TopicError> {
        let (reply, result) = Reply::channel();
        self.mailbox.put(message(reply));
        result.await
    }

    /// Adds a producer, unless another client holds its name.
    pub async fn add_producer(&self, spec: ProducerSpec) -> Result<Attach<Admitted>, TopicError> {
        self.ask(|reply| Message::AddProducer(Box::new(spec), reply)).await
    }

    /// Sends its request at once, so the result is ready when a later request is answered.
    pub fn publish_rates(
        &self,
    ) -> impl Future<Output = Result<Arc<PublishRates>, TopicError>> + Send + use<> {
        let (reply, rates) = Reply::channel();
        self.resume(Message::Publisher).run(|publisher, _| reply.send(Ok(publisher.rates.clone())));
        rates
    }

    /// Queues a producer's sends. Its sink gets their results.
    pub fn publish(
        &self,
        producer: ProducerKey,
        transaction: Option<InTransaction>,
        entries: Vec<NewEntry>,
        rejection: Option<Rejection>,
        permit: PublishPermit,
    ) {
        self.mailbox.put(Message::Publish(Publish { producer, transaction, entries, rejection, permit }));
    }

    pub(crate) fn resume<P: 'static>(&self, wrap: fn(Continuation<P>) -> Message) -> Resume<P> {
        crate::message::resume(&self.mailbox, wrap)
    }

    /// Sends a request at once, which fails if the topic is closing.
    pub(crate) fn with_subscriptions<T, F>(
        &self,
        request: F,
    ) -> impl Future<Output = Result<T, TopicError>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut Subscriptions, &mut TopicState, Reply<T>) + Send + 'static,
    {
        let (reply, answer) = Reply::channel();
        self.resume(Message::Subscriptions).run(|subs, topic| {
            if !topic.closing {
                request(subs, topic, reply);
            }
        });
        answer
    }

    pub(crate) fn assembler(&self, context: Arc<TopicContext>) -> Assembler {
        Assembler { name: self.name().clone(), topic: self.resume(Message::Reader), context }
    }

    /// Finds the entry that holds a message index, or else the next entry, in the log or in the compacted view.
    pub async fn locate(&self, index: u64) -> Result<geminga_common::ids::Position, TopicError> {
        super::indexed::read::locate(&self.resume(Message::Reader), index).await
    }

    /// Hides an entry from all readers of committed messages, including later subscriptions, unless its delivery
    /// time has come. Returns whether it did.
    pub async fn hide_delayed(&self, position: Position, due_ms: u64) -> Result<bool, TopicError> {
        let hidden = self.with_subscriptions(move |_, topic, reply| {
            if due_ms <= topic.wall_ms() {
                return reply.send(Ok(false));
            }
            let end = topic.log.end();
            let buffer = topic.transactions.get_or_insert_with(|| Box::new(Buffer::recover(Vec::new(), end)));
            buffer.hide(position, Reply::new(move |stored| reply.send(stored.map(|_| true))));
        });
        hidden.await
    }

    /// The index of the first stored message at or after a position.
    pub async fn index_of(&self, at: Position) -> Result<u64, TopicError> {
        let index = self.with_subscriptions(move |_, topic, reply| {
            let at = topic.log.clamp(at);
            bounds::index_of(topic, at, reply);
        });
        index.await
    }

    /// The bytes of entries by which the backlog can grow within its quota, if it has one.
    pub async fn room_under_quota(&self) -> Result<Option<u64>, TopicError> {
        let room = self.with_subscriptions(|subs, topic, reply| {
            let log = &topic.log;
            let backlog =
                subs.lowest_floor().map_or(0, |floor| log.size_between(log.settle(floor), log.end()));
            reply.send(Ok(topic.policies.backlog.size.map(|quota| quota.limit.saturating_sub(backlog))));
        });
        room.await
    }

    /// Deletes the topic, unless it has a subscription or a client.
    pub async fn delete_if_unused(&self) -> Result<(), TopicError> {
        if self.with_subscriptions(|subs, _, reply| reply.send(Ok(subs.iter().next().is_some()))).await? {
            return Ok(());
        }
        match self.admin(|reply| AdminRequest::Delete(false, reply)).await {
            Err(TopicError::Precondition(_)) => Ok(()),
            result => result,
        }
    }

    /// Prepares the topic for [`Self::append`].
    pub async fn index_batches(&self) -> Result<(), TopicError> {
        let (reply, ready) = Reply::channel();
        self.resume(Message::Subscriptions).run(|subs, topic| {
            batch_index::create(topic, subs.cursor_log());
            batch_index::when_ready(topic, reply);
        });
        ready.await
    }

    /// Queues a batch.
    pub fn append(&self, append: Append) {
        self.mailbox.put(Message::Append(Box::new(append)));
    }

    /// Passes on a replication marker from another cluster.
    pub fn marker(&self, from: String, marker: Marker) {
        self.mailbox.put(Message::Subscriptions(Box::new(move |subs, topic| {
            markers::received(subs, topic, &from, marker);
            Ok(())
        })));
    }

    /// Removes a producer, and replies after its last receipt.
    pub fn remove_producer(&self, producer: ProducerKey, reply: Option<Reply<()>>) {
        self.mailbox.put(Message::RemoveProducer(producer, reply));
    }

    /// Adds a consumer, unless another client holds its subscription.
    pub async fn subscribe(&self, spec: ConsumerSpec) -> Result<Attach<ConsumerKey>, TopicError> {
        self.ask(|reply| Message::Subscribe(Box::new(spec), reply)).await
    }

    /// Queues a request of a consumer.
    pub fn consumer_request(&self, consumer: ConsumerKey, request: ConsumerRequest) {
        self.mailbox.put(Message::Consumer(consumer, request));
    }

    /// Whether the topic has no producer, no consumer and no entry.
    pub async fn is_unused(&self) -> Result<bool, TopicError> {
        self.ask(Message::IsUnused).await
    }

    /// Sends a request about transactions.
    pub async fn transaction(&self, request: Request) -> Result<Response, TopicError> {
        self.ask(|reply| Message::Transaction(request, reply)).await
    }

    /// Wakes the topic, so that it reads its policies again.
    pub fn policies_changed(&self) {
        self.mailbox.put(Message::PoliciesChanged);
    }

    /// Makes the open ledger probe bookies that seem to have failed.
    pub fn probe_bookies(&self, suspects: Arc<Vec<Suspect>>) {
        self.mailbox.put(Message::SuspectBookies(suspects));
    }

    /// Unloads the topic for a hand-over or a split, and returns its clients, which are not closed yet.
    pub async fn suspend(&self) -> SuspendedClients {
        self.ask(Message::Suspend).await.unwrap_or_default()
    }

    /// Ends the topic without writing or closing anything, because another broker owns it now.
    pub async fn abandon(&self) {
        let _ended_either_way = self.ask(Message::OwnershipLost).await;
    }

    /// Waits until all earlier requests are handled and no dispatch or read is in progress.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn settled(&self) {
        // Ignore the first answer: the task may handle it together with the earlier requests, before it
        // dispatches.
        let _first = self.ask(Message::IsSettled).await;
        while self.ask(Message::IsSettled).await == Ok(false) {
            tokio::task::yield_now().await;
        }
    }

    /// Returns a handle whose requests are never answered until the other returned value is dropped.
    #[cfg(any(test, feature = "test-util"))]
    pub fn stuck(name: TopicName) -> (Self, impl Sized) {
        let (mailbox, inbox) = geminga_common::mailbox::mailbox();
        (Self::new(Arc::new(name), mailbox, Arc::default()), inbox)
    }
}
