//! [`CursorLog`], the handle through which topics read and write their cursors.

use super::deps::Deps;
use super::error::{Failed, WriteError};
use super::open::{self, OpenError};
use super::queue::{Command, Done, QueueFull, Reply, Shared, Subscriptions};
use super::worker::Worker;
use crate::codec::Properties;
use crate::cursor::id::CursorId;
use crate::cursor::log_state::{Attachments, Cursors};
use crate::cursor::record::{ATTACHMENT_MAX, AttachmentKey, CursorImage, PROPERTIES_MAX, Record};
use crate::cursor::state::{Acked, Delta};
use crate::cursor::transactions::Change;
use bytes::Bytes;
use geminga_bookie_client::registry::suspects::Suspect;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::names::{Bundle, SubscriptionName};
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use tokio::sync::oneshot;

struct Handle(Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.queue.lock().abandoned = true;
        self.0.wake.notify_one();
    }
}

/// A handle on a cursor log.
#[derive(Clone)]
pub struct CursorLog {
    handle: Arc<Handle>,
}

impl std::fmt::Debug for CursorLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CursorLog").finish_non_exhaustive()
    }
}

impl CursorLog {
    /// Recovers and replays the log of a bundle, and starts its task. Writes nothing unless a ledger was left
    /// open.
    ///
    /// # Errors
    /// The log cannot be read completely. A partial log is never used.
    pub async fn open(deps: Deps, bundle: &Bundle) -> Result<Self, OpenError> {
        let opened = open::open(&deps, bundle).await?;
        let shared = Shared::new(deps.config.queue_bytes_max);
        let worker = Worker::new(deps.clone(), bundle, opened, shared.clone());
        deps.tasks.spawn(format!("cursor log {bundle}"), OnFailure::Log, worker.run());
        Ok(Self { handle: Arc::new(Handle(shared)) })
    }

    /// The cursors of a topic. Returns only after the returned state is durable.
    ///
    /// # Errors
    /// The log has failed permanently.
    pub async fn subscriptions(&self, topic: TopicId) -> Result<Subscriptions, WriteError> {
        Ok(self.topic(topic).await?.0)
    }

    /// The cursors and attachments of a topic. Returns only after the returned state is durable.
    ///
    /// # Errors
    /// The log has failed permanently.
    pub async fn topic(&self, topic: TopicId) -> Result<(Subscriptions, Attachments), WriteError> {
        let (reply, answer) = oneshot::channel();
        self.push(Command::Query(topic, reply), 64)?;
        answer.await.unwrap_or_else(|_| Err(self.failure().into()))
    }

    /// All cursors and attachments. Returns only after the returned state is durable.
    ///
    /// # Errors
    /// The log has failed permanently.
    pub async fn all(&self) -> Result<Cursors, WriteError> {
        let (reply, answer) = oneshot::channel();
        self.push(Command::All(reply), 0)?;
        answer.await.unwrap_or_else(|_| Err(self.failure().into()))
    }

    /// Creates a cursor durably.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn create(
        &self,
        topic: TopicId,
        subscription: SubscriptionName,
        image: CursorImage,
    ) -> Result<CursorId, WriteError> {
        check_properties(&image.properties)?;
        check_numbers(&image.ack_properties)?;
        let size = 128 + subscription.as_str().len() + image.acked.size();
        let (reply, answer) = oneshot::channel();
        self.push(Command::Create { topic, subscription, image, reply }, size)?;
        answer.await.unwrap_or_else(|_| Err(self.failure().into()))
    }

    /// Removes a cursor.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn delete(&self, cursor: CursorId) -> Result<(), WriteError> {
        self.write(Record::Delete(cursor), 64).await
    }

    /// Removes all cursors of a topic. Succeeds if there are none.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn delete_topic(&self, topic: TopicId) -> Result<(), WriteError> {
        self.write(Record::DeleteTopic(topic), 64).await
    }

    /// Persists a seek by replacing the cursor's ack state, which may move it backwards. Acks queued earlier
    /// are applied first.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn reset(&self, cursor: CursorId, acked: Acked) -> Result<(), WriteError> {
        let size = 64 + acked.size();
        self.write(Record::Reset(cursor, acked), size).await
    }

    /// Replaces the properties of a subscription.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn update_properties(
        &self,
        cursor: CursorId,
        properties: Properties,
    ) -> Result<(), WriteError> {
        let size = 64 + check_properties(&properties)?;
        self.write(Record::Properties(cursor, properties), size).await
    }

    /// Queues the replacement of an attachment at once, or its deletion if `value` is empty. The returned
    /// future has the outcome, and need not be awaited.
    pub fn attach(
        &self,
        topic: TopicId,
        key: AttachmentKey,
        value: Bytes,
    ) -> impl Future<Output = Result<(), WriteError>> + Send + use<> {
        let size = value.len();
        let (done, answer) = oneshot::channel();
        let queued = if size > ATTACHMENT_MAX {
            Err(WriteError::TooLarge { size })
        } else {
            self.push(Command::Write(Record::Attach(topic, key, value), reply_to(done)), 64 + size)
        };
        async move {
            queued?;
            answer.await.unwrap_or(Err(Failed::Closed.into()))
        }
    }

    /// Queues changes to a topic's attachments.
    ///
    /// `done` is called once they and all earlier writes are durable. A full queue does not refuse them, because the
    /// caller cannot undo them; their clients wait for the results instead.
    pub fn attach_all(
        &self,
        topic: TopicId,
        changes: impl IntoIterator<Item = (AttachmentKey, Bytes)>,
        done: Done,
    ) {
        let records = changes.into_iter().map(|(key, value)| Record::Attach(topic, key, value)).collect();
        let _reported_to_done = self.push(Command::AttachAll(records, Reply::new(done)), 0);
    }

    /// Like [`Self::attach_all`], for a topic's transaction state.
    pub fn change_transactions(&self, topic: TopicId, changes: Vec<Change>, done: Done) {
        let encode = |(key, value): Change| {
            (AttachmentKey::Transaction(key), value.map(|it| it.encode()).unwrap_or_default())
        };
        self.attach_all(topic, changes.into_iter().map(encode), done);
    }

    /// The id, entry count and size in bytes of each ledger of the log.
    ///
    /// # Errors
    /// The log has failed permanently.
    pub async fn ledgers(&self) -> Result<Vec<(LedgerId, u64, u64)>, WriteError> {
        let (reply, answer) = oneshot::channel();
        self.push(Command::Ledgers(reply), 64)?;
        answer.await.map_err(|_| self.failure().into())
    }

    /// Queues a cursor's new acks for writing. `done` is called once they are durable, or with an error.
    ///
    /// # Errors
    /// The queue is full. The error returns the delta and the callback.
    pub fn persist(&self, cursor: CursorId, delta: Delta, done: Done) -> Result<(), QueueFull> {
        if let Err(error) = check_numbers(delta.ack_properties.as_deref().unwrap_or_default()) {
            done(Err(error));
            return Ok(());
        }
        let shared = &self.handle.0;
        let size = delta.size();
        let mut queue = shared.queue.lock();
        if let Some(failed) = queue.failed.clone() {
            drop(queue); // unlock first: the callback may use this log again
            done(Err(failed.into()));
            return Ok(());
        }
        if queue.bytes > 0 && queue.bytes + size > shared.bytes_max {
            return Err(QueueFull { delta, done });
        }
        queue.bytes += size;
        queue.commands.push(Command::Write(Record::Delta(cursor, delta), Reply::new(done)));
        drop(queue);
        shared.wake.notify_one();
        Ok(())
    }

    /// Writes the queued requests and closes the open ledger, so that the next owner need not recover it. All
    /// later calls fail.
    ///
    /// # Errors
    /// The log has failed, or the close could not be committed. The next owner then recovers the ledger.
    pub async fn close(&self) -> Result<(), WriteError> {
        let (done, answer) = oneshot::channel();
        self.push(Command::Close(reply_to(done)), 0)?;
        answer.await.unwrap_or_else(|_| Err(self.failure().into()))
    }

    async fn write(&self, record: Record, size: usize) -> Result<(), WriteError> {
        let (done, answer) = oneshot::channel();
        self.push(Command::Write(record, reply_to(done)), size)?;
        answer.await.unwrap_or_else(|_| Err(self.failure().into()))
    }

    /// Reports bookies that are suspected to be down. The writer probes those in the open ledger's ensemble,
    /// and replaces any that does not respond with its expected id and incarnation.
    pub fn probe(&self, suspects: Arc<Vec<Suspect>>) {
        self.handle.0.queue.lock().suspects.push(suspects);
        self.handle.0.wake.notify_one();
    }

    /// Whether the log has failed permanently or is closed, and must be opened again.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.handle.0.queue.lock().failed.is_some()
    }

    /// Completes when [`Self::has_failed`] has become true.
    pub async fn ended(&self) {
        self.handle.0.ended.cancelled().await;
    }

    /// Whether another handle on this log exists.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.handle) > 1
    }

    /// Closes the open ledger if nothing was written since the previous call. The next write opens a new one.
    pub fn close_idle_ledger(&self) {
        self.handle.0.queue.lock().is_idle_check_due = true;
        self.handle.0.wake.notify_one();
    }

    fn push(&self, command: Command, size: usize) -> Result<(), WriteError> {
        let shared = &self.handle.0;
        let mut queue = shared.queue.lock();
        if let Some(failed) = &queue.failed {
            let failed = failed.clone();
            drop(queue); // unlock before the command is dropped: its callback may use this log
            return Err(failed.into());
        }
        if size > 0 && queue.bytes > 0 && queue.bytes + size > shared.bytes_max {
            drop(queue);
            return Err(WriteError::Busy);
        }
        queue.bytes += size;
        queue.commands.push(command);
        drop(queue);
        shared.wake.notify_one();
        Ok(())
    }

    fn failure(&self) -> Failed {
        self.handle.0.queue.lock().failed.clone().unwrap_or(Failed::Closed)
    }
}

fn reply_to(done: oneshot::Sender<Result<(), WriteError>>) -> Reply {
    Reply::new(Box::new(move |result| drop(done.send(result))))
}

fn check_properties(properties: &Properties) -> Result<usize, WriteError> {
    check_size(properties.iter().map(|(key, value)| key.len() + value.len() + 20).sum())
}

fn check_numbers(properties: &[(String, u64)]) -> Result<usize, WriteError> {
    check_size(properties.iter().map(|(key, _)| key.len() + 20).sum())
}

fn check_size(size: usize) -> Result<usize, WriteError> {
    if size > PROPERTIES_MAX { Err(WriteError::TooLarge { size }) } else { Ok(size) }
}
