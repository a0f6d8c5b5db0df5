//! A [`BookieRpc`] wrapper for a cluster that has accepted a metadata rollback (see
//! [`crate::registry::rollback_detection`]). Ledgers in the restored metadata may have been closed, moved or
//! deleted after the backup, and no record of that remains.
//!
//! `accept-metadata` removes the deleted ledgers from the metadata. Earlier releases of it did not, so recovery closes
//! an open ledger as empty if any bookie reports it as deleted. The exception is a ledger that may have been
//! offloaded: it is left unchanged, and its topic stays unavailable until the command has run again.
//! `has_accepted_loss` is true for all ledgers from before the rollback, so that cursor recovery knows that
//! subscriptions may be missing.

use crate::grpc::health::Health;
use crate::rpc::{
    AbsenceProof, Add, AddDone, AddError, BookieRef, BookieRpc, ControlError, IdRange, LedgerEnds,
    LedgerStat, Presence, Read, ReadAnswer, Replicate, ReplicateError, Replicated, Tail, UnknownReason,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Term};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Wraps calls to bookies after an operator has accepted a metadata rollback, to handle ledgers that exist in
/// the restored metadata but that bookies have already deleted.
pub struct RollbackBookies {
    rpc: Arc<dyn BookieRpc>,
    up_to: LedgerId,
    end_empty: Option<BTreeSet<LedgerId>>,
    deleted: Arc<Mutex<BTreeSet<LedgerId>>>,
}

impl RollbackBookies {
    /// Creates the wrapper. `up_to` is the highest ledger id from before the rollback was accepted.
    /// `end_empty` lists the ledgers that may be closed as empty if they were deleted; the others may be in
    /// the object store. `None` allows it for all.
    #[must_use]
    pub fn new(rpc: Arc<dyn BookieRpc>, up_to: LedgerId, end_empty: Option<BTreeSet<LedgerId>>) -> Self {
        Self { rpc, up_to, end_empty, deleted: Arc::default() }
    }
}

/// Returns the fence response for a ledger with no entries.
fn empty_tail() -> Tail {
    Tail {
        lac: None,
        lafr: None,
        present: Vec::new(),
        doubtful: Vec::new(),
        entries: Vec::new(),
        attributes: None,
        loss_accepted: false,
    }
}

impl BookieRpc for RollbackBookies {
    fn measured_health(&self) -> Option<&Health> {
        self.rpc.measured_health()
    }

    fn fence_tail(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> BoxFuture<'static, Result<Tail, ControlError>> {
        let fenced = self.rpc.fence_tail(to, ledger, term, from);
        if ledger > self.up_to {
            return fenced;
        }
        let deleted = self.deleted.clone();
        let ends_empty = self.end_empty.as_ref().is_none_or(|all| all.contains(&ledger));
        async move {
            match fenced.await {
                Err(ControlError::Tombstoned) if !ends_empty => {
                    tracing::warn!(
                        code = %Code::LEDGERS_MISSING, %ledger,
                        "ledger was deleted after the metadata backup and may be in the object store, so it \
                         is not closed as empty and its topic stays unavailable. Stop the brokers, and run \
                         `geminga admin accept-metadata --yes`"
                    );
                    Err(ControlError::Tombstoned)
                }
                Err(ControlError::Tombstoned) => {
                    if deleted.lock().insert(ledger) {
                        tracing::warn!(
                            code = %Code::LOST_FOR_GOOD, %ledger,
                            "ledger was deleted after the metadata backup; closing it as empty"
                        );
                    }
                    Ok(empty_tail())
                }
                // Another bookie reported the ledger as deleted, so ignore the entries that this one still
                // has.
                Ok(_) if deleted.lock().contains(&ledger) => Ok(empty_tail()),
                answer => answer,
            }
        }
        .boxed()
    }

    fn has_accepted_loss(&self, to: &BookieRef, ledger: LedgerId) -> bool {
        ledger <= self.up_to || self.rpc.has_accepted_loss(to, ledger)
    }

    fn add(&self, to: &BookieRef, add: Add, done: AddDone) {
        if add.ledger > self.up_to {
            return self.rpc.add(to, add, done);
        }
        // A bookie rejects adds to old, closed ledgers as if they were deleted (see the `watermark` module).
        // Report that as `Unknown`, so that recovery can finish with the existing copies. If the ledger is
        // known to be deleted, keep the error: recovery then restarts and finds it empty.
        let deleted = self.deleted.clone();
        let ledger = add.ledger;
        let done = move |result| {
            done(match result {
                Err(AddError::Tombstoned) if !deleted.lock().contains(&ledger) => {
                    Err(AddError::Unknown("the ledger was closed after the metadata backup"))
                }
                result => result,
            });
        };
        self.rpc.add(to, add, Box::new(done));
    }

    fn read(&self, to: &BookieRef, read: Read) -> BoxFuture<'static, ReadAnswer> {
        let ledger = read.ledger;
        let answer = self.rpc.read(to, read);
        if ledger > self.up_to {
            return answer;
        }
        let rpc = self.rpc.clone();
        let to = to.clone();
        async move {
            match answer.await {
                // A `DataLoss` answer can also mean that the ledger was deleted, so ask the bookie.
                ReadAnswer::Unknown(UnknownReason::DataLoss)
                    if matches!(rpc.stat(&to, ledger).await, Err(ControlError::Tombstoned)) =>
                {
                    // The bookie's index says that the ledger is deleted, which proves that the entry is
                    // absent.
                    ReadAnswer::NotFound(AbsenceProof::from_intact_index())
                }
                answer => answer,
            }
        }
        .boxed()
    }

    fn fence_many(
        &self,
        to: &BookieRef,
        fences: Vec<(LedgerId, Term)>,
    ) -> BoxFuture<'static, Result<LedgerEnds, ControlError>> {
        self.rpc.fence_many(to, fences)
    }

    fn seal(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> BoxFuture<'static, Result<(), ControlError>> {
        self.rpc.seal(to, ledger, last)
    }

    fn delete(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<(), ControlError>> {
        self.rpc.delete(to, ledger)
    }

    fn stat(&self, to: &BookieRef, ledger: LedgerId) -> BoxFuture<'static, Result<LedgerStat, ControlError>> {
        self.rpc.stat(to, ledger)
    }

    fn replicate(
        &self,
        to: &BookieRef,
        request: Replicate,
    ) -> BoxFuture<'static, Result<Replicated, ReplicateError>> {
        self.rpc.replicate(to, request)
    }

    fn only_copy_damaged(&self, to: &BookieRef, ledger: LedgerId) -> Option<String> {
        self.rpc.only_copy_damaged(to, ledger)
    }

    fn presence(
        &self,
        to: &BookieRef,
        ledger: LedgerId,
        ids: IdRange,
    ) -> BoxFuture<'static, Result<Presence, ControlError>> {
        self.rpc.presence(to, ledger, ids)
    }
}
