//! A session's access to topics by message index: appends, and reads without a subscription.

use super::{Producer, Session};
use crate::error::TopicError;
use crate::reply::Reply;
use crate::topic::{
    Activation, Appended, BatchRefusal, Client, LogReader, NewBatch, NewOwner, ProducerSink, ProducerSpec,
    SequenceIds, TopicHandle,
};
use geminga_broker_auth::TopicOperation;
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TopicName;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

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
        topics.context.level.require(Level::KAFKA, "the Kafka protocol").await?;
        // A partition exists before its first use.
        topics.open(name, name.partition_index().is_some()).await
    }

    /// Adds a producer. It counts for limits and stats like any other.
    pub async fn appender(&self, name: &TopicName, client: Arc<dyn Client>) -> Result<Appender, TopicError> {
        self.open(TopicOperation::Produce, name).await?;
        let (session, name) = (self.0.clone(), name.clone());
        let add = |spec| async move { session.producer(&name, spec, None).await };
        let appender = Appender::open(self.0.core.tasks(), client, self.role(), add).await?;
        appender.index_batches().await.map(|()| appender)
    }

    /// Opens a reader. The caller must check the permission to consume again before each read.
    pub async fn reader(&self, name: &TopicName, client: &Arc<dyn Client>) -> Result<LogReader, TopicError> {
        let topic = self.open(TopicOperation::Consume, name).await?;
        let client = self.0.core.topics.context.quotas.admit(name.namespace().tenant(), client).await?;
        LogReader::open(topic, Some(client)).await
    }

    /// Opens a reader that finds indexes, but cannot read entries.
    pub async fn describe(&self, name: &TopicName) -> Result<LogReader, TopicError> {
        LogReader::open(self.open(TopicOperation::GetStats, name).await?, None).await
    }

    /// Raises the first index of a reader's topic, at most to its end. Ledgers below it are deleted whatever the
    /// retention, once no subscription needs them.
    pub async fn truncate(&self, reader: &LogReader, index: u64) -> Result<(), TopicError> {
        self.0.check_topic(TopicOperation::Trim, reader.topic())?;
        reader.truncate(index).await
    }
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
        let (events, (reply, added)) = (Arc::new(Events::default()), Reply::channel());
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

    /// If a publish rate was exceeded since the last call, the time before which the caller must not append.
    #[must_use]
    pub fn take_pause(&self) -> Option<Mono> {
        self.events.paused_until.lock().take()
    }

    /// Waits for the publish budget and queues a batch. `reply` is called once it is durable. After an error, the
    /// batch may be stored all the same.
    pub async fn append(&self, batch: NewBatch, reply: Reply<Result<Appended, BatchRefusal>>) {
        let permit = self.producer.reserve(batch.payload.len() as u64).await;
        self.producer.topic.append((self.producer.key, self.role.clone()), batch, permit, reply);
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
    paused_until: Mutex<Option<Mono>>,
}

impl ProducerSink for Events {
    fn receipts(&self, _: Position, _: &[SequenceIds]) {}

    fn duplicates(&self, _: &[SequenceIds]) {}

    fn failed(&self, _: &[SequenceIds], _: &str) {}

    fn activated(&self, _: Activation) {}

    fn throttle(&self, until: Mono) {
        *self.paused_until.lock() = Some(until);
    }

    fn closed(&self, _: &TopicError) {
        self.is_closed.store(true, Relaxed);
    }

    fn moved(&self, _: &NewOwner) {
        self.is_closed.store(true, Relaxed);
    }
}
