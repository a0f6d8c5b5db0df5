//! Transactions on a cursor log's metadata record, and deletion of the ledgers that a snapshot made obsolete.
//!
//! A failed condition does not always mean another owner. The repair task replaces ensemble members of closed
//! ledgers and leaves the op id (the random id of the owner's last write) unchanged. The owner then copies
//! the new ensembles and tries its transaction again.

use super::deps::{ATTEMPTS, BACKOFF, Deps};
use super::error::Failed;
use crate::cursor::ledger_list::Chain;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::metadata::{Compare, MetaError, Op, Revision, TXN_OPS_MAX, Txn, TxnOutcome};
use geminga_common::names::Bundle;
use geminga_common::tasks::OnFailure;
use tokio_util::sync::CancellationToken;

/// Why a transaction on the cursor log's metadata record was not committed.
enum NotCommitted {
    /// The log has failed permanently.
    Failed(Failed),
    /// The metadata store is unavailable, and the record is unchanged.
    Unavailable,
    /// The repair task wrote first. Its new ensembles were copied into memory, and our write was not applied.
    Repaired,
}

impl From<Failed> for NotCommitted {
    fn from(failed: Failed) -> Self {
        Self::Failed(failed)
    }
}

/// The metadata store revisions of the records that a committed transaction wrote.
struct Written {
    record: Revision,
    /// Revision of the new ledger's record, if a ledger was opened.
    ledger: Revision,
}

/// A cursor log's record in the metadata store, as last committed.
pub(super) struct ChainStore {
    pub(super) deps: Deps,
    pub(super) stop: CancellationToken,
    pub(super) bundle: String,
    key: String,
    chain: Chain,
    /// The revision of the cursor log's metadata record. `None` until the record is first written.
    revision: Option<Revision>,
    /// Number of closed ledgers that the latest snapshot has made obsolete and that the log's record still
    /// lists.
    obsolete: usize,
}

impl ChainStore {
    pub(super) fn new(deps: Deps, bundle: &Bundle, chain: Chain, revision: Option<Revision>) -> Self {
        let stop = deps.tasks.token();
        let key = deps.keys.cursor_log(bundle);
        Self { deps, stop, bundle: bundle.to_string(), key, chain, revision, obsolete: 0 }
    }

    pub(super) fn chain(&self) -> &Chain {
        &self.chain
    }

    pub(super) fn has_obsolete(&self) -> bool {
        self.obsolete > 0
    }

    /// Marks all closed ledgers as obsolete. Call it once the open ledger holds a durable snapshot, or to
    /// delete the log.
    pub(super) fn mark_closed_obsolete(&mut self) {
        self.obsolete = self.chain.closed.len();
    }

    /// Waits after failed attempt number `nth`. Fails if the process stops first.
    pub(super) async fn back_off(&self, nth: u32) -> Result<(), Failed> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(Failed::Closed),
            () = tokio::time::sleep(BACKOFF.bound(nth)) => Ok(()),
        }
    }

    /// Replaces the closed ledgers that the latest snapshot made obsolete with tombstones. If the metadata
    /// store is unavailable, returns `Ok` and leaves the rest for a later call.
    pub(super) async fn drop_obsolete(&mut self) -> Result<(), Failed> {
        while self.obsolete > 0 {
            let (next, gone) = self.chain.dropped(self.obsolete.min(TXN_OPS_MAX - 1));
            let now = self.deps.clock.wall_ms();
            let tombstone = |ledger: &ClosedLedger| {
                let value = (self.deps.tombstone)(ledger, self.chain.log_id, now);
                Op::put(self.deps.keys.tombstone(ledger.id), value)
            };
            let txn = Txn { compares: Vec::new(), ops: gone.iter().map(tombstone).collect() };
            match self.commit_once(next, txn).await {
                Ok(_) => {}
                Err(NotCommitted::Failed(failed)) => return Err(failed),
                // Build the transaction again, so that the tombstones name the new ensembles.
                Err(NotCommitted::Repaired) => continue,
                Err(NotCommitted::Unavailable) => return Ok(()),
            }
            self.obsolete -= gone.len();
            self.delete(gone);
        }
        Ok(())
    }

    /// Deletes ledgers from bookies in the background. An unconfirmed deletion leaves its tombstone for the
    /// periodic sweep to retry.
    fn delete(&self, gone: Vec<ClosedLedger>) {
        let deps = self.deps.clone();
        self.deps.tasks.spawn(format!("cursor log deletes {}", self.bundle), OnFailure::Log, async move {
            for ledger in gone {
                if !deps.ledgers.delete(&ledger.view()).await {
                    deps.tombstones_left.notify_one();
                    continue;
                }
                let tombstone = deps.keys.tombstone(ledger.id);
                // Also delete the ledger's metadata record, which remains if it closed under-replicated.
                let record = deps.keys.ledger(ledger.id);
                let ops = vec![Op::delete(tombstone), Op::delete(record)];
                if let Err(error) = deps.metadata.txn(Txn { compares: Vec::new(), ops }).await {
                    tracing::debug!(
                        ledger = %ledger.id, %error,
                        "cannot remove the tombstone; the next sweep retries"
                    );
                    deps.tombstones_left.notify_one();
                }
            }
        });
    }

    /// Stores `next` as the cursor log's ledger list, in one transaction with `txn`, with retries. Returns
    /// the revision of the new ledger's metadata record.
    pub(super) async fn commit(&mut self, mut next: Chain, txn: Txn) -> Result<Revision, Failed> {
        for nth in 0..ATTEMPTS {
            match self.commit_once(next.clone(), txn.clone()).await {
                Ok(written) => return Ok(written.ledger),
                Err(NotCommitted::Failed(failed)) => return Err(failed),
                Err(NotCommitted::Repaired) if next.adopt(&self.chain) => {}
                Err(NotCommitted::Repaired) => return Err(Failed::Lost),
                Err(NotCommitted::Unavailable) => self.back_off(nth).await?,
            }
        }
        Err(Failed::Unavailable)
    }

    /// The conditions of every write: the record is unchanged, and this broker owns the bundle.
    pub(super) fn conditions(&self) -> Vec<Compare> {
        let unchanged = match self.revision {
            Some(revision) => Compare::ModRevision(self.key.clone(), revision),
            None => Compare::Absent(self.key.clone()),
        };
        [unchanged].into_iter().chain(self.deps.guard.iter().cloned()).collect()
    }

    /// Makes one attempt to store `next` as the cursor log's ledger list, in one transaction with `txn`.
    async fn commit_once(&mut self, mut next: Chain, mut txn: Txn) -> Result<Written, NotCommitted> {
        next.op_id = self.deps.rng.lock().next_u64();
        txn.compares.extend(self.conditions());
        txn.ops.push(Op::put(self.key.clone(), next.encode()));
        let written = match self.deps.metadata.txn(txn).await {
            Ok(TxnOutcome::Committed(revision)) => Written { record: revision, ledger: revision },
            Ok(TxnOutcome::CompareFailed) => self.read_back(&mut next, false).await?,
            Err(MetaError::Unknown(_)) => self.read_back(&mut next, true).await?,
            Err(MetaError::Unavailable(_)) => return Err(NotCommitted::Unavailable),
            Err(MetaError::Invalid(_) | MetaError::TooLarge(_) | MetaError::LeaseGone(_)) => {
                return Err(Failed::Lost.into());
            }
        };
        self.chain = next;
        self.revision = Some(written.record);
        Ok(written)
    }

    /// Reads the cursor log's metadata record after a failed condition or a lost response. Its op id, which
    /// is random for each write, shows whether our transaction committed.
    async fn read_back(&mut self, next: &mut Chain, in_doubt: bool) -> Result<Written, NotCommitted> {
        for nth in 0..ATTEMPTS {
            match self.resolve(next, in_doubt).await {
                Ok(known) => return known,
                Err(error) => {
                    tracing::debug!(bundle = %self.bundle, %error, "cannot read back the cursor log record");
                    self.back_off(nth).await?;
                }
            }
        }
        Err(Failed::Unavailable.into())
    }

    async fn resolve(
        &mut self,
        next: &mut Chain,
        in_doubt: bool,
    ) -> Result<Result<Written, NotCommitted>, MetaError> {
        let lost = Err(Failed::Lost.into());
        let stored = self.deps.metadata.get(&self.key).await?;
        let revision = stored.as_ref().map(|stored| stored.mod_revision);
        let found = stored.and_then(|stored| Chain::decode(&stored.value).ok());
        if let (Some(found), Some(record)) = (&found, revision) {
            if found.op_id == next.op_id {
                // The log record's revision may come from a later repair, so read the ledger record's own
                // revision.
                let ledger = match next.open {
                    Some(id) => self.deps.metadata.get(&self.deps.keys.ledger(id)).await?,
                    None => None,
                };
                let ledger = ledger.map_or(record, |ledger| ledger.mod_revision);
                return Ok(if next.adopt(found) { Ok(Written { record, ledger }) } else { lost });
            }
            let ours = self.revision.is_some() && found.op_id == self.chain.op_id;
            if ours && revision != self.revision && self.chain.adopt(found) {
                self.revision = revision;
                return Ok(Err(NotCommitted::Repaired));
            }
        }
        // The transaction may still be in flight. A second attempt at the same revision is safe: only one of
        // the two can commit, and the loser reads the other's op id and stops.
        Ok(if in_doubt && revision == self.revision { Err(NotCommitted::Unavailable) } else { lost })
    }
}
