//! A loaded shard, which writes its rows to the cursor log of its bundle.

use futures::future::BoxFuture;
use geminga_broker_cluster::ownership::Grant;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{CursorLog, WriteError};
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::quota::TopicSize;
use geminga_broker_topic::table::{RowChange, Rows, ShardId, Slots};
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The size from which [`Shard::is_full`] is true.
const SHARD_BYTES_MAX: usize = 32 << 20;

/// The rows of a table that count against a quota of their tenant, by the first byte of their keys.
#[derive(Clone, Copy)]
pub enum Charged {
    /// They hold messages, and count as stored bytes.
    Messages(&'static [u8]),
    /// They count as metadata.
    Declarations(&'static [u8]),
}

/// A shard that this broker has loaded. Its coordinator keeps the state in memory, and writes each change here.
pub struct Shard {
    id: ShardId,
    pub(crate) topics: Arc<Topics>,
    pub(super) grant: Grant,
    /// Cancelled when the namespace's incarnation ends.
    pub(super) lifetime: CancellationToken,
    log: CursorLog,
    slots: Mutex<Slots>,
    usage: OnceLock<(Charged, TopicSize)>,
    written: Notify,
    is_released: AtomicBool,
    ended: CancellationToken,
}

impl Shard {
    pub(super) fn load(
        topics: Arc<Topics>,
        id: ShardId,
        grant: Grant,
    ) -> BoxFuture<'static, Result<(Self, Rows), TopicError>> {
        Box::pin(async move {
            let lifetime = topics.bundles.namespaces.incarnations().lifetime(&id.namespace);
            let log = topics.cursor_logs.get(&grant).await?;
            let (_, attachments) =
                log.topic(id.topic_id()).await.map_err(|error| TopicError::storage(&error))?;
            let (slots, rows) = Slots::load(attachments, &id)?;
            let written = Notify::new();
            let ended = topics.context.tasks.token().child_token();
            Ok((
                Self {
                    id,
                    topics,
                    grant,
                    lifetime,
                    log,
                    written,
                    ended,
                    is_released: false.into(),
                    slots: Mutex::new(slots),
                    usage: OnceLock::new(),
                },
                rows,
            ))
        })
    }

    /// The shard's name.
    #[must_use]
    pub fn id(&self) -> &ShardId {
        &self.id
    }

    /// The epoch under which this broker owns the shard. Every later owner has a higher one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.grant.epoch.0
    }

    /// Queues changes at once, in order. The future need not be awaited; it completes when they and all earlier
    /// changes are durable. A crash may keep any prefix of them.
    ///
    /// Only the shard's current owner can complete a write that has a change, even the deletion of a missing row.
    /// An error ends the shard.
    pub fn write(
        &self,
        changes: Vec<RowChange>,
    ) -> impl Future<Output = Result<(), TopicError>> + Send + use<> {
        let (reply, result) = Reply::channel();
        let mut slots = self.slots.lock();
        if self.is_live() {
            let done = move |result: Result<(), WriteError>| {
                reply.send(result.map_err(|error| TopicError::storage(&error)));
            };
            self.log.attach_all(
                self.id.topic_id(),
                changes.into_iter().map(|it| slots.apply(it)),
                Box::new(done),
            );
            self.report_usage(&slots);
            self.written.notify_one();
        }
        result
    }

    /// From now on, counts rows against the tenant's quota.
    pub(super) fn charge(&self, charged: Charged) {
        let (Charged::Messages(kinds) | Charged::Declarations(kinds)) = charged;
        let table = &self.topics.context.quotas.storage;
        self.usage.get_or_init(|| {
            (charged, table.track_rows(&self.grant.bundle, self.grant.epoch, &self.id.placement()))
        });
        let mut slots = self.slots.lock();
        slots.charge(kinds);
        self.report_usage(&slots);
    }

    fn report_usage(&self, slots: &Slots) {
        match self.usage.get() {
            Some((Charged::Messages(_), size)) => size.set_stored(slots.charged_bytes as u64),
            Some((Charged::Declarations(_), size)) => size.set_declared(slots.charged_bytes as u64),
            None => {}
        }
    }

    /// Whether the tenant has reached its storage quota, so that the coordinator must refuse new messages.
    #[must_use]
    pub fn is_at_storage_quota(&self) -> bool {
        let max =
            self.topics.context.namespaces.quotas().of_tenant(self.id.namespace.tenant()).max_storage_bytes;
        max.zip(self.usage.get()).is_some_and(|(max, (_, size))| size.tenant_stored() >= max.get())
    }

    /// Whether the coordinator must refuse requests that add rows.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.slots.lock().bytes >= SHARD_BYTES_MAX
    }

    /// Whether this broker still owns the shard, as far as it knows, and can write it. Once false, it stays false.
    #[must_use]
    pub fn is_live(&self) -> bool {
        let context = &self.topics.context;
        self.topics.bundles.ownership.is_valid(&self.grant)
            && !self.is_released()
            && !self.lifetime.is_cancelled()
            && !self.log.has_failed()
            && !context.draining.is_cancelled()
    }

    /// Asks the metadata store. After `true`, no other owner has loaded the shard before the call.
    pub async fn confirm_ownership(&self) -> bool {
        self.topics.bundles.ownership.is_recorded(&self.grant).await == Some(true) && self.is_live()
    }

    /// Whether the shard has ended because it was idle.
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.is_released.load(SeqCst)
    }

    /// Ends the shard. Each write either fails, or is queued before the read of the next load.
    pub(super) fn release(&self) {
        let _no_writes = self.slots.lock();
        self.is_released.store(true, SeqCst);
        self.ended.cancel();
    }

    /// Completes soon after [`Self::is_live`] has become false, or when the broker stops.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Waits for a write, unless there was one since the previous call. Only one task may call this.
    pub async fn written(&self) {
        self.written.notified().await;
    }

    /// Waits for the end of the shard, and announces it.
    pub(super) async fn watch(&self) {
        tokio::select! {
            biased;
            () = self.ended() => {}
            () = self.topics.context.draining.cancelled() => {}
            () = self.topics.bundles.ownership.ended(&self.grant) => {}
            () = self.log.ended() => {}
            () = self.lifetime.cancelled() => {}
        }
        self.ended.cancel();
    }
}
