//! A session's access to topics by message index: appends, and reads without a subscription.

use super::{Producer, Session};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_auth::TopicOperation;
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::{Client, Reply, TopicError};
use geminga_broker_topic::{
    Activation, Append, Appended, BatchRefusal, CopiedAt, LogReader, NewBatch, NewOwner, ProducerSink,
    ProducerSpec, SequenceIds, SubscriptionHandle, TopicHandle,
};
use geminga_common::ids::Position;
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The topics of a session as indexed logs. They must exist and belong to this broker.
pub struct Logs<'a>(pub &'a Session);

impl Logs<'_> {
    /// The role that owns the session's transactions; empty if authentication is off.
    #[must_use]
    pub fn role(&self) -> Arc<str> {
        self.0.principal.role()
    }

    async fn open(&self, operation: TopicOperation, name: &TopicName) -> Result<TopicHandle, TopicError> {
        self.0.check_topic(operation, name)?;
        let topics = &self.0.core.topics;
        // A partition exists before its first use.
        topics.open(name, name.partition_index().is_some()).await
    }

    /// Adds a producer. It counts for limits and stats like any other.
    pub async fn appender(&self, name: &TopicName, client: Arc<dyn Client>) -> Result<Appender, TopicError> {
        self.add_appender(name, client, false).await
    }

    /// Adds the only kind of producer that a mirror topic admits.
    pub async fn mirror_appender(
        &self,
        name: &TopicName,
        client: Arc<dyn Client>,
    ) -> Result<Appender, TopicError> {
        self.add_appender(name, client, true).await
    }

    fn add_appender<'a>(
        &'a self,
        name: &'a TopicName,
        client: Arc<dyn Client>,
        is_mirror: bool,
    ) -> BoxFuture<'a, Result<Appender, TopicError>> {
        Box::pin(async move {
            self.open(TopicOperation::Produce, name).await?;
            let session = self.0.clone();
            let name = name.clone();
            let add =
                |spec| async move { session.producer(&name, ProducerSpec { is_mirror, ..spec }, None).await };
            let appender = Appender::open(self.0.core.tasks(), client, self.role(), add).await?;
            appender.index_batches().await.map(|()| appender)
        })
    }

    /// Opens a reader. The caller must check the permission to consume again after each read.
    pub async fn reader(&self, name: &TopicName, client: &Arc<dyn Client>) -> Result<LogReader, TopicError> {
        let topic = self.open(TopicOperation::Consume, name).await?;
        let client = self.0.core.topics.context.quotas.admit(name.namespace().tenant(), client).await?;
        LogReader::open(topic, Some(client)).await
    }

    /// Gives access to a subscription, which need not exist.
    pub async fn cursor(
        &self,
        name: &TopicName,
        subscription: SubscriptionName,
    ) -> Result<SubscriptionHandle, TopicError> {
        self.0.check_subscription(TopicOperation::Consume, name, &subscription)?;
        let subscription = self.open(TopicOperation::Lookup, name).await?.subscription(subscription);
        subscription.check_name().map(|()| subscription)
    }

    /// Opens a reader that finds indexes, but cannot read entries.
    pub async fn describe(&self, name: &TopicName) -> Result<LogReader, TopicError> {
        LogReader::open(self.open(TopicOperation::GetStats, name).await?, None).await
    }

    /// Raises the first index of a reader's topic, at most to its end. Ledgers below it are deleted whatever the
    /// retention, once no subscription needs them.
    pub fn truncate<'a>(
        &'a self,
        reader: &'a LogReader,
        index: u64,
    ) -> BoxFuture<'a, Result<(), TopicError>> {
        Box::pin(async move {
            self.0.check_topic(TopicOperation::Trim, reader.topic())?;
            reader.truncate(index).await
        })
    }
}

/// How a batch relates to the client's earlier batches.
#[derive(Clone, Copy, Default, Debug)]
pub struct AppendOptions {
    /// Whether a producer that the topic does not know may start with this batch if its sequence number is not 0. If
    /// not, the client must repeat it. With `None`, it is out of order unless the topic has forgotten a producer.
    pub may_be_first: Option<bool>,
    /// An earlier batch of the same request has waited for the rates of the tenant and of the resource group. This
    /// one is only charged to them, because a request that takes too long is repeated as a whole.
    pub continues_request: bool,
    /// Set exactly if the producer is that of a mirror.
    pub copied_at: Option<CopiedAt>,
}

/// A producer whose batches are answered with their message index. Dropping it closes the producer.
pub struct Appender {
    producer: Producer,
    role: Arc<str>,
    events: Arc<Events>,
}

impl Appender {
    /// Runs `add` in a task of its own, so that the producer is closed even if the caller is cancelled.
    pub(super) async fn open<F: Future<Output = Result<Producer, TopicError>> + Send + 'static>(
        tasks: &TaskGroup,
        client: Arc<dyn Client>,
        role: Arc<str>,
        add: impl FnOnce(ProducerSpec) -> F,
    ) -> Result<Self, TopicError> {
        let events = Arc::new(Events::default());
        let (reply, added) = Reply::channel();
        let adding = add(ProducerSpec::new(client, events.clone()));
        tasks.spawn("add producer", OnFailure::Log, async move {
            reply.send(adding.await.map(|producer| Self { producer, role, events }));
        });
        added.await
    }

    /// Prepares the topic for batches with a sequence. From then on it is never deleted for inactivity.
    pub async fn index_batches(&self) -> Result<(), TopicError> {
        self.producer.topic.index_batches().await
    }

    /// The name of the producer's topic.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        self.producer.topic()
    }

    /// Whether the broker has closed the producer, so that all further appends fail.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.events.is_closed.load(Relaxed)
    }

    /// Whether a publish rate is exceeded, so that the next append is going to wait.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        self.producer.rates.holding().is_some()
    }

    /// Waits for the publish rates and the publish budget, and queues a batch. `reply` is called once it is
    /// durable. After an error, the batch may be stored all the same. A cancelled call stores nothing.
    pub fn append(
        &self,
        batch: NewBatch,
        reply: Reply<Result<Appended, BatchRefusal>>,
    ) -> impl Future<Output = ()> {
        self.append_with(batch, AppendOptions::default(), reply).map(drop)
    }

    /// Like [`Self::append`], with options. Returns whether the request's next batch may set `continues_request`.
    pub async fn append_with(
        &self,
        batch: NewBatch,
        options: AppendOptions,
        reply: Reply<Result<Appended, BatchRefusal>>,
    ) -> bool {
        let Producer { topic, key, budget, rates, .. } = &self.producer;
        let amount = Amount { messages: batch.messages.into(), bytes: batch.payload.len() as u64 };
        let has_overtaken =
            rates.is_set() && !self.is_closed() && rates.admit(amount, options.continues_request).await;
        let permit = rates.budget(budget).take(amount.bytes).await;
        topic.append(Append {
            producer: *key,
            role: self.role.clone(),
            batch,
            may_be_first: options.may_be_first,
            copied_at: options.copied_at,
            permit,
            reply,
        });
        !has_overtaken
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.producer.close(None);
    }
}

/// The events of an [`Appender`]. The results of its batches go to their own replies.
#[derive(Default)]
struct Events {
    is_closed: AtomicBool,
}

impl ProducerSink for Events {
    fn receipts(&self, _: Position, _: &[SequenceIds]) {}

    fn duplicates(&self, _: &[SequenceIds]) {}

    fn failed(&self, _: &[SequenceIds], _: &str) {}

    fn activated(&self, _: Activation) {}

    fn closed(&self, _: &TopicError) {
        self.is_closed.store(true, Relaxed);
    }

    fn moved(&self, _: &NewOwner) {
        self.is_closed.store(true, Relaxed);
    }
}
