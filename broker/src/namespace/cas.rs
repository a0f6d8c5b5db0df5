//! Compare-and-set on one metadata record, with retries and handling of unknown outcomes.

use super::cache::Applied;
use super::error::NamespaceError;
use bytes::Bytes;
use geminga_common::metadata::{MetaError, MetadataStore, Record, Txn, TxnOutcome};

/// How often a compare-and-set is tried against others before it is given up.
pub(super) const ATTEMPTS: usize = 32;

/// What an attempt at a change decided.
pub(super) enum Step {
    /// Write this; the record's value afterwards (`None`: removed).
    Write(Txn, Option<Bytes>),
    /// Nothing to do.
    Unchanged,
}

/// Runs a compare-and-set until it holds: reads the record, lets `decide` choose, writes.
pub(super) async fn retrying(
    store: &dyn MetadataStore,
    key: &str,
    decide: &mut (dyn FnMut(Option<Record>) -> Result<Step, NamespaceError> + Send),
) -> Result<Applied, NamespaceError> {
    for _ in 0..ATTEMPTS {
        let found = store.get(key).await?;
        match decide(found)? {
            Step::Unchanged => return Ok(Applied::Unchanged),
            Step::Write(txn, value) => {
                if let Some(applied) = attempt(store, key, txn, value).await? {
                    return Ok(applied);
                }
            }
        }
    }
    Err(NamespaceError::Conflict)
}

/// One transaction on `key`; `None` when its comparison failed. An unknown outcome is settled by reading back: the record
/// states what it should be, so finding exactly that is success, whoever wrote it.
pub(super) async fn attempt(
    store: &dyn MetadataStore,
    key: &str,
    txn: Txn,
    value: Option<Bytes>,
) -> Result<Option<Applied>, NamespaceError> {
    match store.txn(txn).await {
        Ok(TxnOutcome::Committed(revision)) => Ok(Some(Applied::Written(revision, value))),
        Ok(TxnOutcome::CompareFailed) => Ok(None),
        Err(MetaError::Unknown(what)) => {
            let found = store.get(key).await?;
            match (found, value) {
                (Some(found), Some(value)) if found.value == value => {
                    Ok(Some(Applied::Written(found.mod_revision, Some(value))))
                }
                (None, None) => {
                    tracing::debug!(key, what, "a removal with unknown outcome has happened");
                    Ok(Some(Applied::Unchanged))
                }
                _ => Ok(None),
            }
        }
        Err(error) => Err(error.into()),
    }
}
