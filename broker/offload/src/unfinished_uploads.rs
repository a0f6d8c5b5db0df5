//! Resolves an upload attempt that a previous topic owner left in the `Prepared` state.
//!
//! An attempt has *settled* once none of its requests can still reach the store. If it has settled and its
//! object is complete, the new owner verifies and commits it. If there is no object, the attempt is
//! abandoned. An unsettled or corrupt object is abandoned only if bookies still have its ledgers. They may
//! not: metadata restored from a backup can show an attempt as `Prepared` although its object has since
//! become the only copy.

use crate::blob::{self, BlobError, BlobStore};
use crate::injected_bugs::{InjectedBug, active};
use crate::key::{self, ParsedKey};
use crate::state::{Attempt, Change};
use crate::verify::{self, ObjectError};
use crate::writer::LedgerTotals;
use geminga_common::error::{Code, Coded};
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::low_priority::LowPriorityPool;
use std::sync::Arc;

/// An upload attempt that the topic's metadata records as in progress, but that no broker is running.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unfinished {
    /// The topic whose ledgers were being uploaded.
    pub topic: TopicId,
    /// The unfinished upload attempt, as recorded in the topic's metadata.
    pub attempt: Attempt,
    /// The attempt's ledgers that are still in the topic, with their entry counts and lengths. At least one.
    pub ledgers: Vec<(LedgerId, LedgerTotals)>,
}

/// Why an unfinished upload can be neither recorded as complete nor abandoned yet.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnresolvedAttempt {
    /// The object could not be checked.
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// The object may be the only copy, and requests of its upload may still reach the store.
    #[error(
        "ledger {ledger} is incomplete on bookies ({copies}) and its upload may still be in progress; the \
         object will be checked again once the upload can no longer change it"
    )]
    Early {
        /// The first ledger of the unfinished upload.
        ledger: LedgerId,
        /// The error from reading the bookie copies.
        copies: String,
    },
    /// The object is corrupt, and the bookie copies are incomplete.
    #[error("ledger {ledger} is incomplete on bookies ({copies}), and {object}; nothing was deleted")]
    Neither {
        /// The first ledger of the unfinished upload.
        ledger: LedgerId,
        /// The error from reading the bookie copies.
        copies: String,
        /// The error from verifying the object.
        object: ObjectError,
    },
}

impl Coded for UnresolvedAttempt {
    fn code(&self) -> Code {
        match self {
            UnresolvedAttempt::Store(error) => error.code(),
            UnresolvedAttempt::Early { .. } | UnresolvedAttempt::Neither { .. } => Code::DATA_LOSS,
        }
    }
}

impl Unfinished {
    fn key(&self, cluster: &str) -> String {
        key::object(cluster, self.attempt.begun_ms, self.topic, self.key_ledger(), self.attempt.id)
    }

    fn key_ledger(&self) -> LedgerId {
        self.attempt.compound_first.unwrap_or(self.ledgers[0].0)
    }

    /// Returns the offload state changes that record the upload as complete or abandon it. `copies` reads all
    /// its ledgers from bookies; it is awaited only if the decision depends on it.
    ///
    /// # Errors
    /// The attempt must stay `Prepared` for now; see [`UnresolvedAttempt`].
    pub async fn resolve(
        self,
        blobs: &Arc<dyn BlobStore>,
        pool: &LowPriorityPool,
        cluster: &str,
        copies: impl Future<Output = Result<(), String>>,
        now_ms: u64,
    ) -> Result<Vec<(LedgerId, Change)>, UnresolvedAttempt> {
        let key = self.key(cluster);
        let abandon = || self.ledgers.iter().map(|(ledger, _)| (*ledger, Change::Abandon(self.attempt.id)));
        if active(InjectedBug::AbandonUnchecked) {
            return Ok(abandon().collect());
        }
        let Some(size) = size(&**blobs, &key).await? else { return Ok(abandon().collect()) };
        let mut damaged = None;
        if now_ms >= self.attempt.settled_ms {
            let this = self.clone();
            let blobs = blobs.clone();
            let taken_over = pool.run(async move { this.take_over(&*blobs, &key, size, now_ms).await });
            match taken_over.await.map_err(ObjectError::from)? {
                Err(object @ (ObjectError::Format { .. } | ObjectError::Mismatch { .. })) => {
                    damaged = Some(object);
                }
                other => return Ok(other?),
            }
        }
        let Err(copies) = copies.await else { return Ok(abandon().collect()) };
        let ledger = self.ledgers[0].0;
        Err(match damaged {
            Some(object) => UnresolvedAttempt::Neither { ledger, copies, object },
            None => UnresolvedAttempt::Early { ledger, copies },
        })
    }

    /// Verifies the object in full and returns the changes that commit it.
    async fn take_over(
        &self,
        blobs: &dyn BlobStore,
        key: &str,
        size: u64,
        now_ms: u64,
    ) -> Result<Vec<(LedgerId, Change)>, ObjectError> {
        let id = self.attempt.id;
        let begun_ms = self.attempt.begun_ms;
        let named = ParsedKey { topic: self.topic, ledger: self.key_ledger(), attempt: id, begun_ms };
        let there = verify::discover(blobs, key, size, &named, self.attempt.store).await?;
        let mut changes = Vec::new();
        for (ledger, closed) in &self.ledgers {
            let object = there.iter().find_map(|(there, object)| (there == ledger).then_some(object));
            let other =
                || ObjectError::Mismatch { key: key.to_owned(), what: "it lacks a ledger of the upload" };
            let object = object.ok_or_else(other)?;
            verify::whole(blobs, key, *ledger, *closed, object).await?;
            changes.push((*ledger, Change::Commit(id, object.shape, object.part, now_ms)));
        }
        blob::abort_uploads(blobs, key).await?;
        blobs.check_identity().await?;
        Ok(changes)
    }
}

/// Returns the object's size, or `None` if it is missing. Checks before and after that the object store is
/// this cluster's.
async fn size(blobs: &dyn BlobStore, key: &str) -> Result<Option<u64>, ObjectError> {
    blobs.check_identity().await?;
    let size = match blobs.size(key).await {
        Ok(size) => Some(size),
        Err(BlobError::NotFound(_)) => None,
        Err(error) => return Err(error.into()),
    };
    blobs.check_identity().await?;
    Ok(size)
}
