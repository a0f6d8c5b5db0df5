//! The inputs of a reconciliation, and the steps that topics and cursor logs share.

use super::error::ReconcileError;
use super::inventory::Inventory;
use crate::store::Store;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use geminga_bookie_client::record::{ClosedLedger, LedgerRecord, OpId};
use geminga_bookie_client::repair::locate::{Fate, Locator};
use geminga_broker_wal::Logs;
use geminga_common::clock::Clock;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetadataStore, Op, Pages, Record, Txn, TxnOutcome};

const CONCURRENCY: usize = 16;

/// The most pages, tombstones or garbage records in one transaction.
const BATCH: usize = 64;

/// One comparison of rolled-back metadata with the stored data.
pub struct Reconciliation<'a> {
    /// The metadata store.
    pub meta: &'a dyn MetadataStore,
    /// The cluster's name.
    pub cluster: &'a str,
    /// All object stores of the brokers.
    pub stores: &'a [Store],
    /// Asks the bookies. `None` if they were rolled back together with the metadata, as in a standalone server.
    pub locator: Option<&'a Locator<'a>>,
    /// The write-ahead logs, after their manifests were adopted.
    pub logs: &'a Logs,
    /// The clock.
    pub clock: &'a dyn Clock,
    /// How long obsolete objects are kept, in ms.
    pub grace_ms: u64,
    /// Whether to remove ledgers that may be in a store that is not configured, or in an unreadable object.
    pub drops_missing: bool,
    /// A random id for the writes.
    pub op_id: OpId,
}

impl Reconciliation<'_> {}

/// A reconciliation that has listed the stored data.
pub(crate) struct Context<'a> {
    pub(crate) of: &'a Reconciliation<'a>,
    pub(crate) keys: Keys,
    pub(crate) inventory: Inventory<'a>,
    pub(crate) may_page: bool,
}

impl Context<'_> {
    /// Visits the records below a prefix. Returns the keys and results of those that were changed or have failed.
    pub(crate) async fn each<T>(
        &self,
        prefix: &str,
        visit: impl AsyncFn(&Record) -> Result<Option<T>, ReconcileError>,
    ) -> Result<Vec<(String, Result<T, ReconcileError>)>, ReconcileError> {
        let mut all = Vec::new();
        let mut pages = Pages::new(self.of.meta, prefix);
        while let Some(page) = pages.next().await? {
            let results: Vec<_> =
                stream::iter(&page).map(|stored| visit(stored)).buffered(CONCURRENCY).collect().await;
            all.extend(
                page.into_iter()
                    .zip(results)
                    .filter_map(|(stored, result)| Some((stored.key, result.transpose()?))),
            );
        }
        Ok(all)
    }

    /// Closes an open ledger that no topic or cursor log lists, such as an unfinished side ledger, if it is gone.
    pub(crate) async fn close_if_deleted(&self, stored: &Record) -> Result<Option<()>, ReconcileError> {
        let Ok(record) = LedgerRecord::decode(&stored.value) else { return Ok(None) };
        if record.closed().is_some_and(|closed| closed.last.is_none())
            || self.fate_of_record(&record).await? != Fate::Deleted
        {
            return Ok(None);
        }
        let empty = record.emptied();
        self.replace(stored, record.closed_as(empty).encode(), Vec::new()).await.map(Some)
    }

    /// Whether a closed ledger has been deleted from its bookies or from its write-ahead log.
    pub(crate) async fn is_deleted(&self, ledger: &ClosedLedger) -> Result<bool, ReconcileError> {
        if ledger.wal.is_some() {
            let entries = self.of.logs.held(ledger.id).map_or(0, |held| held.entries);
            return Ok(ledger.last.is_some_and(|last| last.0 >= entries));
        }
        let Some(locator) = self.of.locator else { return Ok(false) };
        decided(ledger.id, locator.fate(ledger).await?)
    }

    async fn fate_of_record(&self, record: &LedgerRecord) -> Result<Fate, ReconcileError> {
        let Some(locator) = self.of.locator else { return Ok(Fate::Stored) };
        Ok(locator.fate_of_record(record).await?)
    }

    /// The record of a ledger that is open on bookies, and whether the ledger has been deleted.
    pub(crate) async fn open_on_bookies(&self, id: LedgerId) -> Result<(LedgerRecord, bool), ReconcileError> {
        let key = self.keys.ledger(id);
        let record =
            self.of.meta.get(&key).await?.and_then(|stored| LedgerRecord::decode(&stored.value).ok());
        let record = record.ok_or(ReconcileError::Record(key))?;
        let is_deleted = decided(id, self.fate_of_record(&record).await?)?;
        Ok((record, is_deleted))
    }

    /// The write that goes with listing a closed ledger: it keeps its own record only while it needs repair.
    pub(crate) fn own_record(&self, record: &LedgerRecord) -> Op {
        let key = self.keys.ledger(record.id);
        if record.repair.is_empty() { Op::delete(key) } else { Op::put(key, record.encode()) }
    }

    /// Replaces a record, unless it has changed, together with further writes.
    pub(crate) async fn replace(
        &self,
        stored: &Record,
        value: Bytes,
        mut ops: Vec<Op>,
    ) -> Result<(), ReconcileError> {
        ops.push(Op::put(&stored.key, value));
        let compares = vec![Compare::ModRevision(stored.key.clone(), stored.mod_revision)];
        match self.of.meta.txn(Txn { compares, ops }).await? {
            TxnOutcome::Committed(_) => Ok(()),
            TxnOutcome::CompareFailed => Err(ReconcileError::Changed(stored.key.clone())),
        }
    }

    /// Makes writes that need not be atomic.
    pub(crate) async fn write_all(&self, ops: Vec<Op>) -> Result<(), ReconcileError> {
        for ops in ops.chunks(BATCH) {
            let txn = Txn { compares: Vec::new(), ops: ops.to_vec() };
            self.of.meta.pace(txn.bytes()).await;
            self.of.meta.txn(txn).await?;
        }
        Ok(())
    }
}

fn decided(ledger: LedgerId, fate: Fate) -> Result<bool, ReconcileError> {
    match fate {
        Fate::Unknown => Err(ReconcileError::Undecided(ledger)),
        fate => Ok(fate == Fate::Deleted),
    }
}
