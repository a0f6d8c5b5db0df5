//! Compare-and-set on one metadata record, with retries and handling of unknown outcomes.

use super::metadata_quota::{Admission, MetadataQuota};
use crate::codec::encode;
use crate::error::NamespaceError;
use crate::record_cache::WriteResult;
use bytes::Bytes;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome};
use geminga_common::names::TenantName;
use serde::Serialize;

/// Maximum attempts of a compare-and-set before it fails with a conflict.
pub(crate) const ATTEMPTS: usize = 32;

/// What to do with a record after reading it.
pub(crate) enum Step {
    /// Commit the transaction. The second field is the record's new value, or `None` if it is deleted.
    Write(Txn, Option<Bytes>),
    /// Leave the record as it is.
    Unchanged,
}

impl Step {
    /// Stores `value` if the record is still as it was `found`.
    pub(crate) fn replace(key: &str, found: Option<&Record>, value: &impl Serialize) -> Self {
        let unchanged = match found {
            Some(found) => Compare::ModRevision(key.to_owned(), found.mod_revision),
            None => Compare::Absent(key.to_owned()),
        };
        let value = encode(value);
        let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key.to_owned(), value.clone())] };
        Self::Write(txn, Some(value))
    }
}

/// Reads the record, passes it to `decide` and commits the resulting transaction. Retries on a conflict,
/// up to [`ATTEMPTS`] times.
pub(crate) async fn update(
    store: &dyn MetadataStore,
    key: &str,
    decide: &mut (dyn FnMut(Option<Record>) -> Result<Step, NamespaceError> + Send),
) -> Result<WriteResult, NamespaceError> {
    update_within(store, key, None, decide).await
}

/// The quota that a record's growth counts against.
#[derive(Clone, Copy)]
pub(crate) struct Charge<'a> {
    pub(crate) quota: MetadataQuota<'a>,
    pub(crate) tenant: &'a TenantName,
    /// A record of up to this size is never refused.
    pub(crate) free_bytes: usize,
}

impl Charge<'_> {
    /// `old` and `new` are the sizes of the value, if the record exists.
    pub(crate) async fn admit(
        self,
        key: &str,
        old: Option<usize>,
        new: Option<usize>,
    ) -> Result<Admission, NamespaceError> {
        let size = |value: Option<usize>| value.map_or(0, |bytes| key.len() + bytes);
        let growth = if new > Some(self.free_bytes) { size(new).saturating_sub(size(old)) } else { 0 };
        self.quota.admit(self.tenant, growth).await
    }
}

/// Like [`update`], within a quota.
pub(crate) async fn update_within(
    store: &dyn MetadataStore,
    key: &str,
    charge: Option<Charge<'_>>,
    decide: &mut (dyn FnMut(Option<Record>) -> Result<Step, NamespaceError> + Send),
) -> Result<WriteResult, NamespaceError> {
    for _ in 0..ATTEMPTS {
        let found = store.get(key).await?;
        let old_size = found.as_ref().map(|record| record.value.len());
        let Step::Write(txn, value) = decide(found)? else { return Ok(WriteResult::Unchanged) };
        let _admitted = match charge {
            Some(charge) => Some(charge.admit(key, old_size, value.as_ref().map(Bytes::len)).await?),
            None => None,
        };
        if let Some(applied) = commit(store, key, txn, value).await? {
            return Ok(applied);
        }
    }
    Err(NamespaceError::Conflict)
}

/// Commits one transaction that sets `key` to `value`. Returns `None` if the caller should read again and
/// retry.
///
/// If the outcome is unknown, reads the record back. Finding the intended value counts as success, even
/// if another writer stored it.
pub(crate) async fn commit(
    store: &dyn MetadataStore,
    key: &str,
    txn: Txn,
    value: Option<Bytes>,
) -> Result<Option<WriteResult>, NamespaceError> {
    match store.txn(txn).await {
        Ok(TxnOutcome::Committed(revision)) => Ok(Some(WriteResult::Written(revision, value))),
        Ok(TxnOutcome::CompareFailed) => Ok(None),
        Err(MetaError::Unknown(what)) => {
            let found = store.get(key).await?;
            match (found, value) {
                (Some(found), Some(value)) if found.value == value => {
                    Ok(Some(WriteResult::Written(found.mod_revision, Some(value))))
                }
                (None, None) => {
                    tracing::debug!(key, what, "delete with unknown outcome succeeded");
                    Ok(Some(WriteResult::Unchanged))
                }
                _ => Ok(None),
            }
        }
        Err(error) => Err(error.into()),
    }
}
