//! Reads and changes the metadata of one write-ahead log. Calls are repeated until the store answers.

use crate::error::WalError;
use crate::manifest::Manifest;
use crate::objects::Objects;
use crate::record::{Garbage, State, WalRecord};
use geminga_common::metadata::{
    Compare, MetaError, MetadataStore, Op, Record, Revision, Txn, TxnOutcome, list_all_keys,
};
use prost::Message as _;
use std::collections::BTreeSet;

async fn persist<T, F>(at: Objects<'_>, call: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, MetaError>>,
{
    let mut failures = 0;
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => at.deps.back_off(failures, error).await,
        }
        failures += 1;
    }
}

/// A failed condition may be the result of an earlier attempt that succeeded.
pub(crate) async fn commit(at: Objects<'_>, txn: Txn) -> bool {
    persist(at, || at.deps.meta.txn(txn.clone())).await != TxnOutcome::CompareFailed
}

async fn load_stored(at: Objects<'_>) -> Result<(WalRecord, Record), WalError> {
    let key = at.deps.keys.wal(at.wal.0);
    let stored = persist(at, || at.deps.meta.get(&key)).await.ok_or(WalError::NoRecord)?;
    Ok((decode(&key, &stored.value)?, stored))
}

pub(crate) fn decode(key: &str, value: &[u8]) -> Result<WalRecord, WalError> {
    let record = WalRecord::decode(value).ok().filter(|it| State::try_from(it.state).is_ok());
    record.ok_or_else(|| WalError::Corrupt(key.to_owned()))
}

pub(crate) async fn load(at: Objects<'_>) -> Result<WalRecord, WalError> {
    Ok(load_stored(at).await?.0)
}

pub(crate) async fn load_with_revision(at: Objects<'_>) -> Result<(WalRecord, Revision), WalError> {
    load_stored(at).await.map(|(record, stored)| (record, stored.mod_revision))
}

/// Writes the record together with `ops`, if it still has this revision. The result is that of [`commit`].
pub(crate) async fn replace(
    at: Objects<'_>,
    revision: Revision,
    record: &WalRecord,
    mut ops: Vec<Op>,
) -> bool {
    let key = at.deps.keys.wal(at.wal.0);
    ops.push(Op::put(&key, record.encode_to_vec()));
    commit(at, Txn { compares: vec![Compare::ModRevision(key, revision)], ops }).await
}

/// The manifest of `record`, or a later one if that has been deleted since.
pub(crate) async fn with_manifest(
    at: Objects<'_>,
    mut record: WalRecord,
) -> Result<(WalRecord, Manifest), WalError> {
    loop {
        let error = match at.manifest(&record).await {
            Ok(manifest) => return Ok((record, manifest)),
            Err(error) => error,
        };
        let failed = std::mem::replace(&mut record, load(at).await?);
        if failed.manifest == record.manifest {
            return Err(error);
        }
    }
}

/// Changes the record by compare-and-swap, and returns it. `change` returns further operations, or `None` to leave
/// the record as it is. It also sees its own earlier result if the answer to that was lost.
pub(crate) async fn update(
    at: Objects<'_>,
    change: impl Fn(&mut WalRecord) -> Option<Vec<Op>>,
) -> Result<WalRecord, WalError> {
    let key = at.deps.keys.wal(at.wal.0);
    loop {
        let (mut record, stored) = load_stored(at).await?;
        let Some(mut ops) = change(&mut record) else { return Ok(record) };
        if ops.iter().all(|it| it.key() != key) {
            ops.push(Op::put(&key, record.encode_to_vec()));
        }
        if commit(at, Txn { compares: vec![Compare::ValueIs(key.clone(), stored.value)], ops }).await {
            return Ok(record);
        }
    }
}

/// The ledgers that are not deleted. An absence is final only for a ledger in a manifest that was read before.
pub(crate) async fn references(at: Objects<'_>) -> BTreeSet<u64> {
    let prefix = at.deps.keys.wal_references_prefix(at.wal.0);
    let keys = persist(at, || list_all_keys(&*at.deps.meta, &prefix)).await;
    keys.iter().filter_map(|it| Some(at.deps.keys.wal_reference_of_key(&it.key)?.0)).collect()
}

pub(crate) async fn has_garbage(at: Objects<'_>) -> bool {
    let prefix = at.deps.keys.wal_garbage_prefix(at.wal.0);
    !persist(at, || at.deps.meta.list_keys(&prefix, None, 1)).await.is_empty()
}

/// Deletes a `waldue` key, unless it was written again since it was read.
pub(crate) async fn clear_due(meta: &dyn MetadataStore, due: &Record) -> Result<(), MetaError> {
    let compares = vec![Compare::ModRevision(due.key.clone(), due.mod_revision)];
    meta.txn(Txn { compares, ops: vec![Op::delete(&due.key)] }).await.map(drop)
}

/// Schedules garbage for the time when all requests for it have arrived or expired.
pub(crate) fn schedule(at: Objects<'_>, order: u64, garbage: Garbage) -> Op {
    let garbage = Garbage { not_before_ms: at.deps.wall_ms_after(at.deps.config.settle), ..garbage };
    Op::put(at.deps.keys.wal_garbage(at.wal.0, order), garbage.encode_to_vec())
}
