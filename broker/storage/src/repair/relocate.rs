//! After a metadata rollback, makes the ledgers of all topics and cursor logs name the bookies that hold them now.
//! Brokers must not have started yet.

use super::owner_list::closed_ledgers;
use super::owner_record::{self, Change, Published};
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_bookie_client::record::{ClosedLedger, Fragment, LedgerRecord, OpId};
use geminga_bookie_client::repair::former_holders::{holder_updates, members};
use geminga_bookie_client::repair::locate::{Locator, Unanswered};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Pages, Record, TXN_OPS_MAX, Txn, TxnOutcome};

const CONCURRENCY: usize = 16;

/// Why a relocation has stopped. Repeating it is safe.
#[derive(Debug, thiserror::Error)]
pub enum RelocateError {
    /// The metadata store has failed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// A bookie has failed.
    #[error(transparent)]
    Bookie(#[from] Unanswered),
}

/// One comparison of the metadata with the bookies.
pub struct Relocation<'a> {
    /// Finds the copies.
    pub locator: Locator<'a>,
    /// The metadata store.
    pub metadata: &'a dyn MetadataStore,
    /// The cluster's keys.
    pub keys: &'a Keys,
    /// A random id for the writes.
    pub op_id: OpId,
}

impl Relocation<'_> {
    /// Returns the number of corrections. Unreadable records are left for repair to report.
    ///
    /// # Errors
    /// See [`RelocateError`].
    pub async fn run(&self) -> Result<usize, RelocateError> {
        let ledgers = self.keys.ledgers_prefix();
        let mut count = 0;
        let mut pages = Pages::new(self.metadata, &ledgers);
        while let Some(page) = pages.next().await? {
            let mut results = futures::stream::iter(&page).map(|it| self.ledger(it)).buffered(CONCURRENCY);
            while let Some(is_changed) = results.try_next().await? {
                count += usize::from(is_changed);
            }
        }
        for owners in [self.keys.all_topics_prefix(), self.keys.all_cursor_logs_prefix()] {
            let mut pages = Pages::new(self.metadata, &owners);
            while let Some(page) = pages.next().await? {
                for stored in &page {
                    let ledgers = closed_ledgers(self.metadata, self.keys, stored).await?.unwrap_or_default();
                    for ledgers in ledgers.chunks(TXN_OPS_MAX) {
                        count += self.listed(&stored.key, ledgers).await?;
                    }
                }
            }
        }
        Ok(count)
    }

    async fn ledger(&self, stored: &Record) -> Result<bool, RelocateError> {
        let Ok(old) = LedgerRecord::decode(&stored.value) else { return Ok(false) };
        let Some(new) = self.locator.record(&old).await? else { return Ok(false) };
        self.keep_copies(&old.fragments, &new).await?;
        let notes = holder_updates(self.keys, old.id, &old.fragments, &new.fragments);
        let new = LedgerRecord { op_id: self.op_id, ..old.closed_as(new) };
        let mut txn = new.replacing(stored.key.clone(), stored.mod_revision);
        txn.ops.extend(notes);
        Ok(self.metadata.txn(txn).await? != TxnOutcome::CompareFailed)
    }

    async fn listed(&self, key: &str, ledgers: &[ClosedLedger]) -> Result<usize, RelocateError> {
        let found = futures::stream::iter(ledgers).map(|it| self.locator.closed(it)).buffered(CONCURRENCY);
        let mut changes = Vec::new();
        for (old, new) in ledgers.iter().zip(found.try_collect::<Vec<_>>().await?) {
            let Some(new) = new else { continue };
            self.keep_copies(&old.fragments, &new).await?;
            changes.push(Change { old: old.clone(), new, surplus: None });
        }
        let outcomes = owner_record::publish(self.metadata, self.keys, key, &changes, self.op_id).await?;
        Ok(outcomes.iter().filter(|it| **it == Published::Done).count())
    }

    /// Cancels the deletion of copies that were surplus at the time of the backup, and are needed now.
    async fn keep_copies(&self, old: &[Fragment], new: &ClosedLedger) -> Result<(), MetaError> {
        let joined = &members(&new.fragments) - &members(old);
        let ops = joined.iter().map(|it| Op::delete(self.keys.surplus_copy(new.id, &it.id))).collect();
        self.metadata.txn(Txn { compares: Vec::new(), ops }).await.map(drop)
    }
}
