//! Garbage collection of the object store. The sweep deletes only the keys that metadata lists as garbage. It
//! never deletes an object because a bucket listing shows it; `fsck` reports such objects to the operator.

use crate::blob::{BlobError, BlobStore, Stores, discard};
use crate::injected_bugs::{InjectedBug, active};
use crate::key;
use crate::meters::Meters;
use crate::protection::Protections;
use crate::state::Garbage;
use crate::store_name::StoreName;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, Txn, list_all};
use std::collections::BTreeMap;

/// Page size for listing garbage records: the metadata records of objects to delete.
const PAGE: usize = 256;

/// The result of one sweep: a pass over the garbage records, which name the objects to delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SweepReport {
    /// Scheduled deletions that were carried out, for both the object and its multipart uploads.
    pub removed: usize,
    /// Scheduled deletions whose earliest time has not come yet, or whose object a backup refers to.
    pub waiting: usize,
    /// Scheduled deletions that failed or whose record is unreadable. Their records are kept.
    pub failed: usize,
}

/// Deletes every object that a metadata record schedules for deletion, once the record's time has come. Any
/// broker may run this: each record is self-contained, and deletion is idempotent.
///
/// # Errors
/// The garbage records cannot be listed.
pub async fn sweep(
    meta: &dyn MetadataStore,
    keys: &Keys,
    stores: &Stores,
    cluster: &str,
    meters: &Meters,
    now_ms: u64,
) -> Result<SweepReport, MetaError> {
    let prefix = keys.object_garbage_prefix();
    let mut swept = SweepReport::default();
    let mut after = None::<String>;
    // Whether each object store is this cluster's. Checked at most once, and only if there is something to
    // delete.
    let mut usable = BTreeMap::new();
    let mut protections = Protections::default();
    if active(InjectedBug::RemoveUnlisted)
        && let Ok(blobs) = stores.get(StoreName::DEFAULT)
    {
        remove_unlisted(meta, keys, blobs, cluster).await?;
    }
    loop {
        let page = meta.list(&prefix, after.as_deref(), PAGE).await?;
        let Some(last) = page.last() else { return Ok(swept) };
        after = Some(last.key.clone());
        for stored in &page {
            match Garbage::decode(&stored.value) {
                Ok((garbage, ..)) if garbage.not_before_ms > now_ms => swept.waiting += 1,
                // Backups copy the ledgers of other stores.
                Ok((garbage, topic, ledger))
                    if garbage.store == StoreName::DEFAULT
                        && protections.cover(meta, keys, topic, ledger).await? =>
                {
                    swept.waiting += 1
                }
                Ok((garbage, topic, ledger)) => {
                    let Some(blobs) = usable_store(&mut usable, stores, garbage.store).await else {
                        swept.failed += 1;
                        continue;
                    };
                    let object = key::object(cluster, garbage.begun_ms, topic, ledger, garbage.attempt);
                    let done = remove(meta, blobs, &stored.key, &object).await;
                    meters.removal(topic, done);
                    if done { swept.removed += 1 } else { swept.failed += 1 }
                }
                Err(error) => {
                    tracing::error!(key = %stored.key, %error, "cannot decode the record of an object that is due for deletion; keeping it");
                    swept.failed += 1;
                }
            }
        }
    }
}

/// Returns the object store if it is this cluster's. In the wrong store a deletion would appear to succeed,
/// and its metadata record would be dropped while the real object remains.
async fn usable_store<'a>(
    known: &mut BTreeMap<StoreName, bool>,
    stores: &'a Stores,
    name: StoreName,
) -> Option<&'a dyn BlobStore> {
    let blobs = stores.get(name).ok()?;
    if let Some(is_usable) = known.get(&name) {
        return is_usable.then_some(blobs);
    }
    let checked = blobs.check_identity().await;
    if let Err(error) = &checked {
        tracing::debug!(%error, "object store identity not confirmed; skipping deletions");
    }
    known.insert(name, checked.is_ok());
    checked.ok().map(|()| blobs)
}

/// Deletes an object and then the metadata record that schedules its deletion, so that an interrupted
/// deletion is repeated. In between, checks that the object store is still this cluster's.
async fn remove(meta: &dyn MetadataStore, blobs: &dyn BlobStore, record: &str, object: &str) -> bool {
    let discarded = async {
        discard(blobs, object).await?;
        blobs.check_identity().await
    };
    if let Err(error) = discarded.await {
        match error {
            BlobError::Refused { .. } | BlobError::WrongStore(_) => {
                tracing::warn!(%error, "cannot delete an unreferenced object; will retry")
            }
            _ => tracing::debug!(%error, "cannot delete an unreferenced object yet; will retry"),
        }
        return false;
    }
    let gone = Txn { compares: Vec::new(), ops: vec![Op::delete(record)] };
    meta.pace(gone.bytes()).await;
    match meta.txn(gone).await {
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(%object, %error, "deleted an object but not its deletion record; will retry");
            false
        }
    }
}

/// Deletes every object that a listing of the metadata does not mention. This is deliberately wrong: it is
/// the injected bug [`InjectedBug::RemoveUnlisted`].
async fn remove_unlisted(
    meta: &dyn MetadataStore,
    keys: &Keys,
    blobs: &dyn BlobStore,
    cluster: &str,
) -> Result<(), MetaError> {
    let records = list_all(meta, keys.root()).await?;
    for object in blobs.list(&key::cluster_prefix(cluster), None, usize::MAX).await.unwrap_or_default() {
        let attempt = object.key.rsplit('-').next().and_then(|hex| u64::from_str_radix(hex, 16).ok());
        let bytes = attempt.unwrap_or_default().to_le_bytes();
        let named = records.iter().any(|record| record.value.windows(8).any(|window| window == bytes));
        if !named {
            let _removed = discard(blobs, &object.key).await;
        }
    }
    Ok(())
}
