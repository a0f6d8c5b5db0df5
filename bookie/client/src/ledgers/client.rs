//! [`LedgerClient`]: the implementation of [`Ledgers`] over a [`BookieRpc`] and a metadata store. It is cheap
//! to clone, and all topics and cursor logs in a process share one.

use super::ids::IdBlocks;
use super::{
    ClosePlan, CreateError, CreatePlan, LedgerView, Ledgers, ReadError, RecoverError, Recovered, Resumed,
    StoreFailure, Target, Writer, WriterEvents, read,
};
use crate::entry::Entry;
use crate::ownership::Ownership;
use crate::placement::{Placement, Scope, without_full_bookies};
use crate::quorum::QuorumSpec;
use crate::record::{Fragment, LedgerAttributes, LedgerRecord, OpId};
use crate::recovery::resume::{self, fences::Fences};
use crate::repair::former_holders::{self, members};
use crate::rpc::{BookieRef, BookieRpc, ControlError, IdRange, ReadClass, Skipped};
use crate::writer::state::{ChangeOutcome, Limits, State};
use crate::writer::{LedgerWriter, open_record};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Revision, Txn, TxnOutcome};
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_common::{span, trace::traced};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Delay, before jitter, between attempts to write a ledger record.
const RECORD_WRITE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// The dependencies and settings of a [`LedgerClient`].
pub struct LedgerClientDeps {
    /// Transport to the bookies.
    pub rpc: Arc<dyn BookieRpc>,
    /// Cluster metadata.
    pub meta: Arc<dyn MetadataStore>,
    /// Builds the names of this cluster's keys in the metadata store.
    pub keys: Keys,
    /// Chooses bookies.
    pub placement: Arc<dyn Placement>,
    /// Default quorum of new ledgers.
    pub quorum: QuorumSpec,
    /// Limits on each ledger writer's entry size, replication lag and number of fragments.
    pub limits: Limits,
    /// Timeouts of ledger recovery.
    pub recovery: crate::recovery::Timing,
    /// Randomness for backoff and for the ids that identify metadata writes.
    pub rng: Rng,
    /// Runs background work: ensemble changes, timers for retrying failed bookies, and `seal` calls.
    pub tasks: TaskGroup,
}

/// The state that all writers and recoveries of one `LedgerClient` share.
pub(crate) struct Inner {
    pub(crate) rpc: Arc<dyn BookieRpc>,
    pub(crate) meta: Arc<dyn MetadataStore>,
    pub(crate) keys: Keys,
    pub(crate) placement: Arc<dyn Placement>,
    pub(crate) quorum: QuorumSpec,
    pub(crate) limits: Limits,
    pub(crate) recovery: crate::recovery::Timing,
    pub(crate) tasks: TaskGroup,
    rng: Mutex<Rng>,
    ids: IdBlocks,
    pub(crate) hedge: super::hedge::Hedge,
    pub(crate) silences: crate::recovery::slow_bookies::Silences,
    pub(crate) fences: Fences,
}

impl Inner {
    pub(crate) fn op_id(&self) -> OpId {
        OpId(self.rng.lock().next_u64())
    }

    /// Returns a random duration between 0.5 and 1.5 times `base`, so that competing clients do not retry in
    /// step.
    pub(crate) fn jitter(&self, base: Duration) -> Duration {
        base / 2 + Duration::from_micros(self.rng.lock().below(base.as_micros() as u64 + 1))
    }

    /// Reads a ledger's record and its revision.
    pub(crate) async fn record(&self, id: LedgerId) -> Result<Option<(LedgerRecord, Revision)>, MetaError> {
        let Some(stored) = self.meta.get(&self.keys.ledger(id)).await? else { return Ok(None) };
        match LedgerRecord::decode(&stored.value) {
            Ok(record) => Ok(Some((record, stored.mod_revision))),
            Err(error) => {
                tracing::error!(ledger = %id, %error, "cannot decode the ledger record");
                Err(MetaError::Invalid("cannot decode the ledger record"))
            }
        }
    }

    /// Plans to store the closed `record` over revision `over`. Only a ledger that needs repair keeps its record.
    pub(crate) fn plan_close(&self, record: LedgerRecord, over: Revision) -> ClosePlan {
        let record = LedgerRecord { op_id: self.op_id(), ..record };
        let closed = record.closed().expect("the record is closed");
        let key = self.keys.ledger(record.id);
        let compares = vec![Compare::ModRevision(key.clone(), over)];
        let op = if closed.repair.is_empty() { Op::delete(key) } else { Op::put(key, record.encode()) };
        ClosePlan { closed, compares, ops: vec![op] }
    }

    /// Makes one attempt to write `record` if the stored one is at revision `over`. `with` joins the
    /// transaction: the owner's guard, and updates of the [`former_holders`].
    pub(crate) async fn replace_once(
        &self,
        record: &LedgerRecord,
        over: Revision,
        with: &Txn,
    ) -> Result<ChangeOutcome, MetaError> {
        let key = self.keys.ledger(record.id);
        let mut txn = record.replacing(key, over);
        txn.compares.extend_from_slice(&with.compares);
        txn.ops.extend_from_slice(&with.ops);
        let unknown = match self.meta.txn(txn).await {
            Ok(TxnOutcome::Committed(revision)) => return Ok(ChangeOutcome::Committed(revision)),
            Ok(TxnOutcome::CompareFailed) => None,
            Err(error @ MetaError::Unknown(_)) => Some(error),
            Err(error) => return Err(error),
        };
        // This attempt or an earlier one may have been applied. If so, the stored record has this write's
        // `op_id`.
        match (self.record(record.id).await?, unknown) {
            (Some((now, revision)), _) if now.op_id == record.op_id => Ok(ChangeOutcome::Committed(revision)),
            (Some((_, revision)), Some(error)) if revision == over => Err(error),
            (now, _) => Ok(ChangeOutcome::Lost(now.map(|(record, revision)| (Box::new(record), revision)))),
        }
    }
}

/// Writes `record` if the stored one is at revision `over`, retrying until the outcome is known.
pub(crate) async fn replace_record(
    inner: &Inner,
    record: &LedgerRecord,
    over: Revision,
    with: &Txn,
) -> ChangeOutcome {
    let mut retries = RECORD_WRITE_BACKOFF.start();
    loop {
        match inner.replace_once(record, over, with).await {
            Ok(outcome) => return outcome,
            Err(MetaError::Invalid(_) | MetaError::TooLarge(_) | MetaError::LeaseGone(_)) => {
                return ChangeOutcome::Lost(None);
            }
            Err(error) => {
                tracing::warn!(ledger = %record.id, %error, "cannot write the ledger record; retrying");
                tokio::time::sleep(inner.jitter(retries.next_delay())).await;
            }
        }
    }
}

/// Creates, writes, reads, recovers and deletes ledgers, using the bookies and the metadata store.
#[derive(Clone)]
pub struct LedgerClient {
    inner: Arc<Inner>,
}

impl LedgerClient {
    /// Creates a ledger client.
    #[must_use]
    pub fn new(parts: LedgerClientDeps) -> Self {
        let LedgerClientDeps { rpc, meta, keys, placement, quorum, limits, recovery, rng, tasks } = parts;
        let ids = IdBlocks::default();
        let rng = Mutex::new(rng);
        let fences = Fences::new(rpc.clone(), tasks.clone(), recovery.deadline);
        let inner = Inner {
            rpc,
            meta,
            keys,
            placement,
            quorum,
            limits,
            recovery,
            tasks,
            rng,
            ids,
            hedge: Default::default(),
            silences: Default::default(),
            fences,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Sends a closed ledger's last entry id to all its bookies, so that they reject and drop later entries.
    /// Best effort.
    pub async fn seal(&self, view: &LedgerView, last: Option<EntryId>) {
        seal(&self.inner, members(&view.fragments), view.id, last).await;
    }
}

impl Inner {
    /// Describes the location of corruption in a ledger that has only one copy.
    pub(crate) fn only_copy_damaged(&self, members: &BTreeSet<BookieRef>, id: LedgerId) -> Option<String> {
        members.iter().find_map(|bookie| self.rpc.only_copy_damaged(bookie, id))
    }
}

impl Inner {
    /// Deletes a ledger from one bookie. Returns true if the bookie no longer has it or has been permanently
    /// removed.
    async fn delete_at(&self, bookie: &BookieRef, id: LedgerId) -> bool {
        let deleted = match self.rpc.delete(bookie, id).await {
            // A bookie that lost some data keeps the rest under its new incarnation, so delete the ledger
            // there too. If the incarnation is unchanged, a bookie of another cluster has taken the address.
            Err(ControlError::WrongIncarnation) => {
                match former_holders::registered(&*self.meta, &self.keys, bookie).await {
                    Ok(None) => return true,
                    Ok(Some(current)) => self.rpc.delete(&current, id).await,
                    Err(_) => return false,
                }
            }
            deleted => deleted,
        };
        deleted.is_ok() || self.placement.is_removed(bookie)
    }
}

/// Tells each bookie that the ledger is closed at `last`. Failures are only logged.
pub(crate) async fn seal(inner: &Inner, bookies: BTreeSet<BookieRef>, id: LedgerId, last: Option<EntryId>) {
    let sealed = join_all(bookies.iter().map(|bookie| inner.rpc.seal(bookie, id, last))).await;
    for (bookie, error) in bookies.iter().zip(sealed).filter_map(|(b, r)| r.err().map(|e| (b, e))) {
        tracing::debug!(ledger = %id, %bookie, %error, "cannot seal the ledger on a bookie");
    }
}

/// Encodes a ledger id as a metadata value, for example for the id counter: version byte 1, then the id in
/// big-endian order, so that comparing the bytes compares the ids.
pub(crate) fn watermark_value(id: LedgerId) -> bytes::Bytes {
    let mut value = Vec::with_capacity(9);
    value.push(1);
    value.extend_from_slice(&id.0.to_be_bytes());
    value.into()
}

impl Ledgers for LedgerClient {
    fn allocate_id(&self, above: Option<LedgerId>) -> BoxFuture<'static, Result<LedgerId, MetaError>> {
        let inner = self.inner.clone();
        async move { inner.ids.allocate(&*inner.meta, &inner.keys.ids(), above).await }.boxed()
    }

    fn default_quorum(&self) -> QuorumSpec {
        self.inner.quorum
    }

    fn plan_create_with(
        &self,
        id: LedgerId,
        attributes: LedgerAttributes,
        target: Target,
        resumable: Option<Ownership>,
    ) -> Result<CreatePlan, CreateError> {
        let Target::Bookies(quorum) = target else {
            let code = Code::OBJECT_STORE_NOT_CONFIGURED;
            let reason = "this client has only bookies".to_owned();
            return Err(CreateError::ObjectStore(StoreFailure { code, reason }));
        };
        let placement = &*self.inner.placement;
        let ledger = Scope { owner: &attributes.owner, quorum };
        let found = placement.place(ledger, quorum.ensemble() as usize, &[], &[]);
        let found = without_full_bookies(placement, attributes.kind, quorum.ack() as usize, found);
        let available = found.len();
        let mut ensemble: Vec<Option<BookieRef>> = found.into_iter().map(Some).collect();
        ensemble.resize(quorum.ensemble() as usize, None);
        let fragment = Fragment { first: EntryId(0), ensemble };
        if !quorum.writable_without(fragment.vacant()) {
            return Err(CreateError::NotEnoughBookies { available, needed: quorum.ack() as usize });
        }
        let key = self.inner.keys.ledger(id);
        let mut plan = CreatePlan {
            id,
            quorum,
            fragment,
            wal: None,
            attributes: Arc::new(attributes),
            compares: vec![
                Compare::Absent(key.clone()),
                Compare::ValueBelow(self.inner.keys.wm_create(), watermark_value(id)),
            ],
            ops: Vec::new(),
            // A single copy cannot show that its end is lost, and resuming would then reuse acknowledged ids.
            resumable: resumable.filter(|_| quorum.write() > 1),
        };
        let record = open_record(&plan, self.inner.op_id());
        plan.ops.push(Op::put(key, record.encode()));
        Ok(plan)
    }

    fn writer(&self, plan: CreatePlan, revision: Revision, events: WriterEvents) -> Box<dyn Writer> {
        // Any `OpId` will do: it only identifies a metadata write, and this record is already committed.
        let record = open_record(&plan, OpId(0));
        let state = State::new(record, revision, self.inner.limits.clone());
        Box::new(LedgerWriter::new(state, self.inner.clone(), plan.resumable.unwrap_or_default(), events))
    }

    fn resume(
        &self,
        id: LedgerId,
        owner: Ownership,
        events: WriterEvents,
    ) -> BoxFuture<'static, Result<Option<Resumed>, MetaError>> {
        traced(span!("ledger.resume", ledger = %id), resume::resume(self.inner.clone(), id, owner, events))
            .boxed()
    }

    fn recover_as(
        &self,
        id: LedgerId,
        owner: Ownership,
    ) -> BoxFuture<'static, Result<Recovered, RecoverError>> {
        traced(span!("ledger.recover", ledger = %id), crate::recovery::recover(self.inner.clone(), id, owner))
            .boxed()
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
        IdRange { first, last }: IdRange,
        skipped: Skipped,
        bytes_max: usize,
        class: ReadClass,
    ) -> BoxFuture<'static, Result<Vec<Entry>, ReadError>> {
        let plan = read::plan(view, first, last, bytes_max, class).map(|plan| plan.skipping(skipped));
        let inner = self.inner.clone();
        let id = view.id;
        let only = plan.as_ref().and_then(read::Plan::only_holder).cloned();
        async move {
            let read = read::run(&*inner.rpc, &inner.hedge, plan.ok_or(ReadError::Unavailable(first))?).await;
            read.map_err(|error| match error {
                ReadError::Unavailable(entry) => only
                    .and_then(|bookie| inner.rpc.only_copy_damaged(&bookie, id))
                    .map_or(error, |place| ReadError::Damaged(entry, place)),
                other => other,
            })
        }
        .boxed()
    }

    fn has_accepted_loss(&self, view: &LedgerView) -> bool {
        let mut members = view.fragments.iter().flat_map(|fragment| fragment.ensemble.iter().flatten());
        members.any(|bookie| self.inner.rpc.has_accepted_loss(bookie, view.id))
    }

    fn delete(&self, view: &LedgerView) -> BoxFuture<'static, bool> {
        let inner = self.inner.clone();
        let id = view.id;
        let mut bookies = members(&view.fragments);
        async move {
            let Ok(former) = former_holders::holders(&*inner.meta, &inner.keys, id).await else {
                return false;
            };
            bookies.extend(former.iter().map(|(_, bookie)| bookie.clone()));
            let deletions = bookies.iter().map(|bookie| inner.delete_at(bookie, id));
            join_all(deletions).await.into_iter().all(|gone| gone)
                && former_holders::forget(&*inner.meta, former.into_iter().map(|(key, _)| key)).await.is_ok()
        }
        .boxed()
    }
}
