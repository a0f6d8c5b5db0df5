//! The event loop of a queue. It handles the commands of all handles in order. Any error ends it.

use super::dispatch::{Dispatch, History};
use super::placement::remote_owner;
use super::store::Store;
use super::writer::{Publish, Writer};
use crate::link::{Call, Command, Notice, Sink};
use crate::mailbox::Mailbox;
use crate::types::{DeleteIf, Overflow, QueueError, QueueSpec};
use bytes::Bytes;
use futures::future::OptionFuture;
use geminga_common::clock::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
const READ_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long consumers have to return after a move or a lost link, before the queue may delete itself.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);
/// How long a requested deletion waits for the dead letters, whose target may keep refusing them.
const DEAD_LETTER_WAIT: Duration = Duration::from_secs(10);
/// How long a queue that seems idle waits for its appends.
const FLUSH_WAIT: Duration = Duration::from_millis(100);

pub(super) type Links = BTreeMap<u64, Sink<Notice>>;

/// Each names its link.
pub(super) enum Input {
    Attach(u64, Sink<Notice>),
    Command(u64, Command, Bytes),
    Detach(u64),
}

impl Input {
    pub(super) fn attached(&self) -> Option<(u64, Sink<Notice>)> {
        if let Self::Attach(link, notices) = self { Some((*link, notices.clone())) } else { None }
    }
}

/// The part of an idle queue that stays in memory.
pub(super) struct Idle {
    pub(super) history: History,
    pub(super) delete_at: Mono,
    /// When the queue or its first message expires.
    pub(super) due: Mono,
    /// The end of its topic.
    pub(super) end: u64,
}

pub(super) struct Task<'a> {
    spec: &'a QueueSpec,
    dispatch: Dispatch<'a>,
    writer: &'a Writer,
    links: &'a mut Links,
    /// The messages and bytes that were admitted and may not be in the backlog yet.
    admitted: (u64, u64),
    /// The links and ids of `get` calls that wait for the dispatch rate.
    gets: VecDeque<(u64, u64)>,
    /// The `delete` calls that wait for dead letters, with their deadlines.
    deletions: VecDeque<((u64, u64), DeleteIf, Mono)>,
    /// When the queue is deleted unless it has a consumer.
    delete_at: Mono,
    /// Consumers may be reconnecting, so the queue does not delete itself before this time.
    keep_until: Mono,
    maintain_at: Mono,
    /// The time of the last command or new message.
    used_at: Mono,
    /// Reads have failed, and are not tried again before this time.
    stalled_until: Mono,
}

impl<'a> Task<'a> {
    pub(super) fn new(dispatch: Dispatch<'a>, writer: &'a Writer, links: &'a mut Links) -> Self {
        let (spec, maintain_at) =
            (dispatch.backlog.spec, dispatch.core.clock().mono() + MAINTENANCE_INTERVAL);
        let (admitted, gets, stalled_until) = Default::default();
        Self {
            spec,
            dispatch,
            writer,
            links,
            admitted,
            gets,
            deletions: VecDeque::new(),
            delete_at: Mono::MAX,
            keep_until: Mono::ZERO,
            maintain_at,
            used_at: maintain_at - MAINTENANCE_INTERVAL,
            stalled_until,
        }
    }

    fn now(&self) -> Mono {
        self.dispatch.core.clock().mono()
    }

    fn store(&mut self) -> Option<&mut Store> {
        self.dispatch.backlog.store.as_mut()
    }

    fn restart_expiry(&mut self, grace: Duration) {
        self.delete_at = self
            .spec
            .settings
            .expires_ms
            .map_or(Mono::MAX, |it| self.now() + grace + Duration::from_millis(it));
    }

    /// Returns when the queue is idle. `delete_at` is from its previous run, if that ended so.
    pub(super) async fn run(
        mut self,
        inputs: &Mailbox<Input>,
        delete_at: Option<Mono>,
    ) -> Result<Idle, QueueError> {
        self.restart_expiry(RECONNECT_GRACE);
        if let Some(delete_at) = delete_at {
            self.delete_at = delete_at;
        } else if self.store().is_some_and(|store| !store.is_new) {
            self.keep_until = self.now() + RECONNECT_GRACE;
        }
        // Its broker has stopped, so its consumers are gone unless they reconnect from another one.
        if self.spec.auto_delete && !self.spec.durable && self.spec.home != self.dispatch.core.process() {
            self.delete_at = self.now() + RECONNECT_GRACE;
        }
        let mut wait = self.advance().await?.min(self.next_timer().saturating_sub(self.now()));
        loop {
            let appended =
                OptionFuture::from(self.dispatch.backlog.store.as_mut().map(|it| it.reader.changed()));
            let mut is_used = true;
            tokio::select! {
                batch = inputs.take_all() => {
                    // These links must be closed even if an earlier input ends the queue.
                    self.links.extend(batch.iter().filter_map(Input::attached));
                    is_used = batch.iter().any(|it| matches!(it, Input::Command(..)));
                    for input in batch {
                        self.handle(input).await?;
                    }
                }
                Some(()) = OptionFuture::from(self.dispatch.dead_lettering.as_mut()) => {
                    self.dispatch.dead_lettered();
                }
                Some(()) = appended => {}
                () = self.writer.ended.cancelled() => return Err(QueueError::Unavailable),
                () = tokio::time::sleep(wait) => is_used = false,
            }
            if is_used {
                self.used_at = self.now();
            }
            self.store().map_or(Ok(()), Store::follow)?;
            if self.now() >= self.maintain_at {
                Box::pin(self.maintain()).await?;
                if let Some(idle) = Box::pin(self.try_release()).await? {
                    return Ok(idle);
                }
            }
            self.answer_gets().await?;
            self.answer_deletions().await?;
            self.delete_if_due().await?;
            wait = self.advance().await?.min(self.next_timer().saturating_sub(self.now()));
            self.store().into_iter().for_each(Store::flush);
            self.dispatch.report(self.now());
        }
    }

    fn next_timer(&self) -> Mono {
        let is_idle = self.dispatch.consumers.len() == 0 && self.dispatch.dead_lettering.is_none();
        let deletion = is_idle.then_some(self.delete_at.max(self.keep_until));
        let get = self.gets.front().map(|_| self.dispatch.paused_until);
        deletion
            .into_iter()
            .chain(get)
            .chain(self.deletions.front().map(|it| it.2))
            .fold(self.next_maintenance(), Mono::min)
    }

    /// A queue that nobody has used since its last maintenance needs the next one only after the idle time.
    fn next_maintenance(&self) -> Mono {
        let (core, last) = (self.dispatch.core, self.maintain_at - MAINTENANCE_INTERVAL);
        let may_end = self.links.is_empty() || (!self.spec.durable && self.spec.home != core.process());
        if may_end || last < self.used_at + MAINTENANCE_INTERVAL {
            return self.maintain_at;
        }
        self.maintain_at.max(last + core.config().idle_timeout())
    }

    fn is_unused(&self) -> bool {
        let stats = self.dispatch.stats();
        stats.unacked + stats.consumers == 0
            && self.dispatch.dead_lettering.is_none()
            && self.gets.is_empty()
            && self.deletions.is_empty()
            && self.now() >= self.used_at + self.dispatch.core.config().idle_timeout()
    }

    /// Ends a durable queue that is unused and has no deadline within the idle time.
    async fn try_release(&mut self) -> Result<Option<Idle>, QueueError> {
        if !self.is_unused() || tokio::time::timeout(FLUSH_WAIT, self.writer.flush()).await.is_err() {
            return Ok(None);
        }
        let due = self.now().saturating_add(self.advance().await?).min(self.delete_at);
        let is_idle = self.is_unused() && due > self.now() + self.dispatch.core.config().idle_timeout();
        let Some(store) = self.store().filter(|_| is_idle) else { return Ok(None) };
        // A lost acknowledgement would repeat a message without marking it as redelivered.
        store.sync().await?;
        let end = store.end;
        Ok(Some(Idle {
            history: std::mem::take(&mut self.dispatch.history),
            delete_at: self.delete_at,
            due,
            end,
        }))
    }

    /// A message that cannot be read stops deliveries, but not the queue.
    async fn advance(&mut self) -> Result<Duration, QueueError> {
        if let Some(wait) = self.stalled_until.checked_sub(self.now()) {
            return Ok(wait);
        }
        let result = self.dispatch.advance().await;
        let Err(QueueError::Refused(error)) = result else { return result };
        if self.stalled_until.is_zero() || self.stalled_until + MAINTENANCE_INTERVAL < self.now() {
            tracing::warn!(topic = %self.spec.topic, %error, "a queue cannot read its next message");
        }
        self.stalled_until = self.now() + READ_RETRY_INTERVAL;
        Ok(READ_RETRY_INTERVAL)
    }

    /// Takes account of every message that has been confirmed.
    async fn refresh(&mut self) -> Result<(), QueueError> {
        OptionFuture::from(self.store().map(Store::refresh)).await.transpose()?;
        self.advance().await.map(drop)
    }

    async fn maintain(&mut self) -> Result<(), QueueError> {
        self.maintain_at = self.now() + MAINTENANCE_INTERVAL;
        let backlog = &mut self.dispatch.backlog;
        backlog.shrink();
        if self.links.is_empty() {
            let has_namespace = self.dispatch.core.catalog().policies(self.spec.topic.namespace()).is_some();
            // A queue in memory cannot be loaded again, so it stays while its declaration is unknown.
            let is_kept =
                backlog.protocol.is_declared(self.spec).await.unwrap_or(!self.spec.durable && has_namespace);
            if !is_kept {
                return Err(QueueError::Unavailable);
            }
        }
        if !self.spec.durable && matches!(remote_owner(self.dispatch.core, self.spec).await, Ok(Some(_))) {
            return Err(QueueError::Unavailable);
        }
        self.refresh().await
    }

    async fn handle(&mut self, input: Input) -> Result<(), QueueError> {
        match input {
            Input::Attach(..) => {}
            Input::Detach(link) => {
                self.links.remove(&link);
                self.remove_consumers(|key| key.0 == link, RECONNECT_GRACE);
                self.dispatch.requeue_all(link);
            }
            Input::Command(link, command, payload) => {
                let Some(notices) = self.links.get(&link) else { return Ok(()) };
                match command {
                    Command::Publish(id) => {
                        self.publish(Publish { id, payload, link: notices.clone() }).await?
                    }
                    Command::Call(id, call) => Box::pin(self.call((link, id), call, notices.clone())).await?,
                    Command::Credit { consumer, messages, bytes } => {
                        self.dispatch.consumers.credit((link, consumer), messages, bytes)
                    }
                    Command::Settle(index, outcome) => self.dispatch.settle(link, index, outcome),
                    Command::Cancel(consumer) => {
                        self.remove_consumers(|key| *key == (link, consumer), Duration::ZERO);
                        self.delete_if_due().await?;
                    }
                }
            }
        }
        Ok(())
    }

    fn remove_consumers(&mut self, is_removed: impl Fn(&(u64, u64)) -> bool, grace: Duration) {
        let before = self.dispatch.consumers.len();
        match self.dispatch.consumers.remove(is_removed) {
            true if self.spec.auto_delete => self.delete_at = self.now() + grace,
            true => self.restart_expiry(grace),
            false => {}
        }
        if self.dispatch.consumers.len() < before {
            self.keep_until = self.keep_until.max(self.now() + grace);
        }
    }

    async fn publish(&mut self, message: Publish) -> Result<(), QueueError> {
        let overflow = self.spec.settings.overflow;
        if overflow != Overflow::DropHead && !self.admit(&message.payload).await? {
            message.confirm(Err(QueueError::Full));
            if overflow == Overflow::RejectAndDeadLetter {
                self.dispatch.refuse(message.payload);
            }
        } else if !self.spec.durable
            && let Err(error) = self.dispatch.backlog.push(message.payload.clone())
        {
            message.confirm(Err(error));
        } else {
            self.writer.publish(message);
        }
        Ok(())
    }

    /// Whether a message fits. Near the limit it waits for the appends in progress, so that the count is exact.
    async fn admit(&mut self, payload: &Bytes) -> Result<bool, QueueError> {
        let size = u64::from(self.dispatch.backlog.protocol.attributes(payload).size);
        loop {
            let with_it = (self.admitted.0 + 1, self.admitted.1 + size);
            if !self.dispatch.backlog.exceeds_limit(with_it) {
                self.admitted = with_it;
                return Ok(true);
            }
            if std::mem::take(&mut self.admitted).0 == 0 {
                return Ok(false);
            }
            self.writer.flush().await;
            Box::pin(self.refresh()).await?;
        }
    }

    async fn call(&mut self, key: (u64, u64), call: Call, notices: Sink<Notice>) -> Result<(), QueueError> {
        self.refresh().await?;
        let stats = self.dispatch.stats();
        let answer = |result: Result<(), _>| {
            notices(Notice::Answer(key.1, result.map(|()| (stats, None))), Bytes::new())
        };
        if matches!(call, Call::Touch | Call::Get) {
            self.restart_expiry(Duration::ZERO);
        }
        match call {
            Call::Stats | Call::Touch => answer(Ok(())),
            Call::Get => self.gets.push_back(key),
            Call::Consume(options, bytes) => {
                answer(self.dispatch.consumers.add(key, options, bytes, notices.clone()))
            }
            Call::Purge => answer(unless_ended(self.dispatch.purge().await)?),
            Call::Delete(condition) => {
                self.deletions.push_back((key, condition, self.now() + DEAD_LETTER_WAIT));
                self.answer_deletions().await?;
            }
        }
        Ok(())
    }

    async fn answer_deletions(&mut self) -> Result<(), QueueError> {
        while let Some(&((link, id), condition, deadline)) = self.deletions.front() {
            Box::pin(self.refresh()).await?;
            let stats = self.dispatch.stats();
            let result = if condition.unused && stats.consumers > 0 {
                Err(QueueError::InUse)
            } else if condition.empty && stats.ready > 0 {
                Err(QueueError::NotEmpty)
            } else if self.dispatch.dead_lettering.is_some() && self.now() < deadline {
                break;
            } else {
                Box::pin(self.delete()).await?;
                Ok((stats, None))
            };
            let is_deleted = result.is_ok();
            if let Some(notices) = self.links.get(&link) {
                notices(Notice::Answer(id, result), Bytes::new());
            }
            if is_deleted {
                return Err(QueueError::Deleted);
            }
            self.deletions.pop_front();
        }
        Ok(())
    }

    async fn answer_gets(&mut self) -> Result<(), QueueError> {
        while self.now() >= self.dispatch.paused_until
            && let Some((link, id)) = self.gets.pop_front()
        {
            let Some(notices) = self.links.get(&link) else { continue };
            match unless_ended(self.dispatch.get(link).await)?.map(Option::unzip) {
                Ok((delivered, payload)) => {
                    notices(
                        Notice::Answer(id, Ok((self.dispatch.stats(), delivered))),
                        payload.unwrap_or_default(),
                    );
                }
                Err(error) => notices(Notice::Answer(id, Err(error)), Bytes::new()),
            }
        }
        Ok(())
    }

    async fn delete_if_due(&mut self) -> Result<(), QueueError> {
        if self.dispatch.consumers.len() > 0 || self.now() < self.delete_at.max(self.keep_until) {
            return Ok(());
        }
        Box::pin(self.advance()).await?;
        if self.dispatch.dead_lettering.is_some() {
            return Ok(());
        }
        Box::pin(self.delete()).await.and(Err(QueueError::Deleted))
    }

    /// Deletes the messages before the declaration, so that a later queue of this name cannot find them.
    async fn delete(&mut self) -> Result<(), QueueError> {
        self.writer.close().await;
        OptionFuture::from(self.store().map(|store| store.delete())).await.transpose()?;
        self.dispatch.backlog.protocol.deleted(self.spec).await;
        Ok(())
    }
}

/// Separates the error that ends the queue from those that the caller gets.
fn unless_ended<T>(result: Result<T, QueueError>) -> Result<Result<T, QueueError>, QueueError> {
    if let Err(QueueError::Unavailable) = result { Err(QueueError::Unavailable) } else { Ok(result) }
}
