//! Deletes the objects that garbage records name.
//!
//! If a manifest exists, so must its segments and all log objects from its floor on, because a backup of the metadata
//! may refer to it. A log's records are therefore taken in order, and each deletes its manifest first.

use crate::deps::Deps;
use crate::error::WalError;
use crate::format::HEADER_LEN;
use crate::injected_bugs::{InjectedBug, active};
use crate::objects::Objects;
use crate::record::{Garbage, WalId};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_common::metadata::{MetaError, Op, Pages, Record, Txn};
use geminga_offload::blob::BlobError;
use prost::Message as _;

const PARALLEL_DELETES: usize = 16;

/// Sweeps all logs once, and returns the number of garbage records that remain. Several brokers may do so at a time.
///
/// # Errors
/// The records cannot be listed.
pub(crate) async fn sweep(deps: &Deps) -> Result<usize, MetaError> {
    let prefix = deps.keys.all_wal_garbage_prefix();
    let mut pages = Pages::new(&*deps.meta, &prefix);
    let mut blocked = None;
    let mut remaining = 0;
    while let Some(page) = pages.next().await? {
        for stored in page {
            let Some(wal) = deps.keys.wal_of_garbage_key(&stored.key).map(WalId) else { continue };
            let may_start = blocked != Some(wal) || active(InjectedBug::SweepOutOfOrder);
            let is_done = may_start
                && remove(Objects { deps, wal }, &stored).await.unwrap_or_else(|error| {
                    if let Some(suppressed) = deps.log.admit(deps.clock.mono()) {
                        tracing::warn!(%error, suppressed, "cannot delete the garbage of a write-ahead log; will retry");
                    }
                    false
                });
            if !is_done {
                blocked = Some(wal);
                remaining += 1;
            }
        }
    }
    Ok(remaining)
}

/// Returns `false` if the record is not yet due.
async fn remove(at: Objects<'_>, stored: &Record) -> Result<bool, WalError> {
    let garbage = Garbage::decode(&stored.value[..]).map_err(|_| WalError::Corrupt(stored.key.clone()))?;
    if garbage.not_before_ms > at.deps.clock.wall_ms() && !active(InjectedBug::SweepUnsettled) {
        return Ok(false);
    }
    let blobs = &*at.deps.blobs;
    // In another cluster's store, every deletion would appear to succeed.
    blobs.check_identity().await?;
    let uploads = garbage.uploads.iter().flat_map(|it| it.names()).map(|it| at.key(it));
    let logs = garbage.logs.iter().flat_map(|it| it.names()).map(|it| at.log_key(it.number));
    let mut steps: [Vec<String>; 2] =
        [garbage.manifest.iter().map(|it| at.key(*it)).collect(), uploads.chain(logs).collect()];
    if active(InjectedBug::ManifestDeletedLast) {
        steps.reverse();
    }
    for keys in steps {
        let remove = |key: String| async move { blobs.remove(&key).await };
        stream::iter(keys).map(Ok).try_for_each_concurrent(PARALLEL_DELETES, remove).await?;
    }
    let unless_seal = |key: String| async move {
        match blobs.size(&key).await {
            Ok(size) if size != HEADER_LEN as u64 => blobs.remove(&key).await,
            Ok(_) | Err(BlobError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    };
    let keys: Vec<_> =
        garbage.logs_unless_seals.iter().flat_map(|it| it.names()).map(|it| at.log_key(it.number)).collect();
    stream::iter(keys).map(Ok).try_for_each_concurrent(PARALLEL_DELETES, unless_seal).await?;
    blobs.check_identity().await?;
    // A sealed log is deleted only after its garbage.
    let ops = vec![Op::delete(&stored.key), Op::put(at.deps.keys.due_wal(at.wal.0), "")];
    at.deps.meta.txn(Txn { compares: Vec::new(), ops }).await?;
    Ok(true)
}
