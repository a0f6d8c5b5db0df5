//! [`Router`]: passes each ledger to the bookies or to a write-ahead log.

use super::context::{Context, Host};
use super::foreign::ForeignLogs;
use super::maintenance;
use super::own::{self, OwnLog};
use super::writer::{LedgerWriter, close_plan};
use crate::error::{WalError, failure};
use crate::progress::Slowness;
use crate::record::OpenLedger;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::ledgers::{
    ClosePlan, CreateError, CreatePlan, LedgerView, Ledgers, ReadError, RecoverError, Recovered, Resumed,
    StorageClass, StoreFailure, Target, Writer, WriterEvents,
};
use geminga_bookie_client::ownership::Ownership;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::{Fragment, LedgerAttributes};
use geminga_bookie_client::rpc::{IdRange, ReadClass, Skipped};
use geminga_common::ids::{EntryId, LedgerId, WalId};
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn};
use geminga_offload::cost::Usage;
use prost::Message as _;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The longest time without progress in a read, or in a caller's wait for a recovery.
const TIMEOUT: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// What this process has done with write-ahead logs since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Log objects that it has stored.
    pub log_objects: u64,
    /// Flushes of its logs.
    pub flushes: u64,
    /// Logs that it has sealed, including its own.
    pub recoveries: u64,
    /// The size of the log objects that it holds in memory.
    pub unflushed_bytes: u64,
    /// The time for which entries have waited without any acknowledgement, or all requests to the store have failed.
    pub waiting: Duration,
    /// Why a request to either store has failed in the last minute.
    pub failure: Option<String>,
    /// Set while the store is slow, but answers.
    pub slowness: Option<Slowness>,
    /// All its requests to the object store, with retries.
    pub usage: Usage,
}

/// The ledgers of both storage classes. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    cx: Arc<Context>,
    own: Arc<OwnLog>,
    foreign: Arc<ForeignLogs>,
}

impl Router {
    /// Makes no request, and starts no log.
    #[must_use]
    pub fn new(host: Host) -> Self {
        let cx = Arc::new(Context { host, opened: Default::default() });
        Self { own: OwnLog::new(cx.clone()), foreign: Arc::default(), cx }
    }

    /// Checks that the object store can hold a write-ahead log.
    ///
    /// # Errors
    /// It is not configured, does not answer, or ignores `If-None-Match`.
    pub async fn probe(&self) -> Result<(), StoreFailure> {
        self.cx.within(PROBE_TIMEOUT, own::probe(&self.cx).map(Some)).await?
    }

    /// Ends the appends of ledgers in this process's log, and flushes them. `false` if the log must be recovered instead.
    pub async fn drain(&self, wal: WalId, ledgers: &[LedgerId]) -> bool {
        let Some(wal) = self.own.with_id(wal) else { return false };
        wal.drain(ledgers).await.is_ok()
    }

    /// Flushes and seals this process's log, so that other brokers need not recover it. It waits without a limit.
    pub async fn close(&self) {
        if let Some(wal) = self.own.get() {
            let _logged = wal.close().await;
        }
    }

    /// Collects garbage periodically. While `is_leader` holds, it also takes care of the logs without a writer. It
    /// returns only if no object store is configured.
    pub async fn maintain(&self, is_leader: impl Fn() -> bool) {
        if let Some(tier) = &self.cx.host.tier {
            maintenance::run(&self.cx, &self.own, &self.foreign, tier.config.sweep_interval(), is_leader)
                .await;
        }
    }

    /// `None` if this process has not used a log.
    #[must_use]
    pub fn stats(&self) -> Option<Stats> {
        let (deps, meters) = self.cx.opened.lock().clone()?;
        let (waiting, unflushed) = self.own.get().map(|it| it.backlog()).unwrap_or_default();
        Some(Stats {
            log_objects: deps.counters.log_objects.load(Relaxed),
            flushes: deps.counters.flushes.load(Relaxed),
            recoveries: deps.counters.recoveries.load(Relaxed),
            unflushed_bytes: unflushed as u64,
            waiting: waiting.max(deps.outage()),
            failure: self.cx.recent_failure(),
            slowness: deps.progress.slowness(),
            usage: meters.usage_of(geminga_offload::cost::UNKNOWN),
        })
    }

    /// The highest ledger id from before the last accepted metadata rollback.
    #[must_use]
    pub fn rollback_boundary(&self) -> Option<LedgerId> {
        self.cx.host.rolled_back
    }

    /// Whether this process uses a log whose store is slow, but answers.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.cx.opened_deps().is_some_and(|deps| deps.progress.slowness().is_some())
    }

    async fn read_log(
        self,
        wal: WalId,
        ledger: LedgerId,
        ids: RangeInclusive<EntryId>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let first = *ids.start();
        let cx = self.cx.clone();
        let failed = |failure| ReadError::ObjectStore(first, failure);
        let deps = cx.deps().map_err(failed)?;
        let pool = deps.pool.clone();
        let read = pool.run(async move {
            if let Some(own) = self.own.with_id(wal) {
                return own.read(ledger, ids, bytes_max).await;
            }
            let log = self.foreign.get(&deps, wal);
            match log.reader.read(ledger, ids.clone(), bytes_max).await {
                Err(WalError::NotFlushed(..)) => log.finish(&self.cx, ledger).await?,
                result => return result,
            }
            log.reader.read(ledger, ids, bytes_max).await
        });
        cx.within(TIMEOUT, read.map(Result::ok)).await.map_err(failed)?.map_err(|error| match error {
            WalError::NotFlushed(..) | WalError::NoRecord => ReadError::NoSuchEntry(first),
            other => failed(failure(other)),
        })
    }

    async fn recover_in_log(&self, id: LedgerId) -> Result<Recovered, RecoverError> {
        let key = self.cx.host.keys.wal_ledger(id);
        let stored = self.cx.host.meta.get(&key).await?.ok_or(RecoverError::NoRecord(id))?;
        let failed = |failure| RecoverError::ObjectStore(id, failure);
        let open = OpenLedger::decode(&stored.value[..])
            .map_err(|_| failed(failure(WalError::Corrupt(key.clone()))))?;
        let wal = WalId(open.wal);
        let deps = self.cx.deps().map_err(failed)?;
        let find_last = async {
            let reader = match self.own.with_id(wal) {
                Some(own) if own.drain(&[id]).await.is_ok() => own.reader.clone(),
                _ => {
                    let log = self.foreign.get(&deps, wal);
                    log.finish(&self.cx, id).await?;
                    log.reader.clone()
                }
            };
            let Some(last) = reader.last_entry(id) else { return Ok(None) };
            Ok::<_, WalError>(reader.read(id, last..=last, 0).await?.pop())
        };
        let last = self.cx.within(TIMEOUT, find_last.map(Some)).await.map_err(failed)?;
        let last = last.map_err(|error| failed(failure(error)))?;
        let view = LedgerView { id, quorum: QuorumSpec::SINGLE, fragments: Vec::new(), wal: Some(wal) };
        let length = last.as_ref().map_or(0, |it| it.header.bytes_before + it.size() as u64);
        let ClosePlan { closed, compares, ops } =
            close_plan(&view, &key, last.as_ref().map(|it| it.id), length);
        Ok(Recovered {
            term: closed.term,
            closed,
            compares,
            ops,
            revision: stored.mod_revision,
            last_header: last.map(|it| it.header),
            attributes: LedgerAttributes::decode(&open.attributes).ok().map(Arc::new),
            lost: Vec::new(),
        })
    }
}

/// The tenant in the name of a topic or bundle.
fn tenant_of(owner: &str) -> &str {
    owner.split_once("://").map_or(owner, |it| it.1).split('/').next().unwrap_or_default()
}

impl Ledgers for Router {
    fn allocate_id(&self, above: Option<LedgerId>) -> BoxFuture<'static, Result<LedgerId, MetaError>> {
        self.cx.host.bookies.allocate_id(above)
    }

    fn prepare(&self, target: Target) -> BoxFuture<'static, Result<(), CreateError>> {
        match target {
            Target::Bookies(_) => self.cx.host.bookies.prepare(target),
            Target::ObjectStore => {
                self.own.clone().ensure_open().map(|it| it.map_err(CreateError::ObjectStore)).boxed()
            }
        }
    }

    fn plan_create_with(
        &self,
        id: LedgerId,
        attributes: LedgerAttributes,
        target: Target,
        resumable: Option<Ownership>,
    ) -> Result<CreatePlan, CreateError> {
        if target != Target::ObjectStore {
            return self.cx.host.bookies.plan_create_with(id, attributes, target, resumable);
        }
        let stopped = || failure(WalError::Unavailable("the write-ahead log has stopped".to_owned()));
        let wal = self.own.get().ok_or_else(|| CreateError::ObjectStore(stopped()))?;
        let (is_open, reference) = wal.reference(id);
        let key = self.cx.host.keys.wal_ledger(id);
        let record = OpenLedger { wal: wal.id().0, attributes: attributes.encode() };
        Ok(CreatePlan {
            id,
            quorum: QuorumSpec::SINGLE,
            fragment: Fragment { first: EntryId(0), ensemble: Vec::new() },
            wal: Some(wal.id()),
            attributes: Arc::new(attributes),
            compares: vec![is_open, Compare::Absent(reference.key().to_owned())],
            ops: vec![reference, Op::put(key, record.encode_to_vec())],
            resumable: None,
        })
    }

    fn default_quorum(&self) -> QuorumSpec {
        self.cx.host.bookies.default_quorum()
    }

    fn default_target(&self) -> Target {
        match self.cx.host.default_class {
            StorageClass::Bookkeeper => self.cx.host.bookies.default_target(),
            StorageClass::Object => Target::ObjectStore,
        }
    }

    fn writer(&self, plan: CreatePlan, revision: Revision, events: WriterEvents) -> Box<dyn Writer> {
        let Host { bookies, tier, keys, .. } = &self.cx.host;
        let Some(wal) = plan.wal else { return bookies.writer(plan, revision, events) };
        let account = tier.as_ref().map(|it| it.meters.for_tenant(tenant_of(&plan.attributes.owner)));
        let key = keys.wal_ledger(plan.id);
        let wal = self.own.with_id(wal);
        Box::new(LedgerWriter::open(plan.view(), key, wal, account.unwrap_or_default(), events))
    }

    /// A ledger in a log has no record that the bookies' client knows, so it is never resumed.
    fn resume(
        &self,
        id: LedgerId,
        owner: Ownership,
        events: WriterEvents,
    ) -> BoxFuture<'static, Result<Option<Resumed>, MetaError>> {
        self.cx.host.bookies.resume(id, owner, events)
    }

    fn recover_as(
        &self,
        id: LedgerId,
        owner: Ownership,
    ) -> BoxFuture<'static, Result<Recovered, RecoverError>> {
        let this = self.clone();
        Box::pin(async move {
            match this.cx.host.bookies.recover_as(id, owner).await {
                Err(RecoverError::NoRecord(_)) => Box::pin(this.recover_in_log(id)).await,
                result => result,
            }
        })
    }

    fn read(
        &self,
        view: &LedgerView,
        first: EntryId,
        last: EntryId,
        bytes_max: usize,
        class: ReadClass,
    ) -> BoxFuture<'static, Result<Vec<Entry>, ReadError>> {
        self.read_skipping(view, IdRange { first, last }, Skipped::NONE, bytes_max, class)
    }

    fn read_skipping(
        &self,
        view: &LedgerView,
        ids: IdRange,
        skipped: Skipped,
        bytes_max: usize,
        class: ReadClass,
    ) -> BoxFuture<'static, Result<Vec<Entry>, ReadError>> {
        match view.wal {
            Some(wal) => self.clone().read_log(wal, view.id, ids.first..=ids.last, bytes_max).boxed(),
            None => self.cx.host.bookies.read_skipping(view, ids, skipped, bytes_max, class),
        }
    }

    fn has_accepted_loss(&self, view: &LedgerView) -> bool {
        match view.wal {
            Some(_) => Some(view.id) <= self.cx.host.rolled_back,
            None => self.cx.host.bookies.has_accepted_loss(view),
        }
    }

    fn delete(&self, view: &LedgerView) -> BoxFuture<'static, bool> {
        let Host { bookies, meta, keys, .. } = &self.cx.host;
        let Some(wal) = view.wal else { return bookies.delete(view) };
        let deletions = [keys.wal_reference(wal.0, view.id), keys.wal_ledger(view.id)].map(Op::delete);
        let ops = deletions.into_iter().chain([Op::put(keys.due_wal(wal.0), "")]).collect();
        let meta = meta.clone();
        let txn = Txn { compares: Vec::new(), ops };
        Box::pin(async move {
            meta.pace(txn.bytes()).await;
            meta.txn(txn).await.is_ok()
        })
    }
}
