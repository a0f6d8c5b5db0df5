//! Brings the records of write-ahead logs up to date after the metadata was restored from a backup.

use crate::change;
use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, HEADER_LEN, Kind};
use crate::manifest::Manifest;
use crate::metadata;
use crate::objects::{Objects, parse_key};
use crate::record::{Name, State, WalId, WalRecord};
use crate::recovery::recover;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_common::metadata::{Op, list_all_keys};
use std::collections::BTreeMap;
use std::sync::Arc;

const PAGE: usize = 1000;
const PARALLEL_READS: usize = 32;

/// Gives each log the newest complete manifest in the store, and seals it. No broker may run. Returns the number of logs.
/// Calling it again is safe.
///
/// # Errors
/// A store cannot be listed, or an object is corrupt.
pub async fn adopt_manifests(deps: &Arc<Deps>) -> Result<usize, WalError> {
    let keys = list_all_keys(&*deps.meta, &deps.keys.wals_prefix()).await?;
    for wal in keys.iter().filter_map(|it| deps.keys.wal_of_key(&it.key)).map(WalId) {
        let at = Objects { deps, wal };
        let (base, found) = (metadata::load(at).await?, newest_manifest(at).await?);
        let (state, (floor, manifest, manifest_bytes)) = match found {
            // A sealed log's floor is final, but collections may have replaced its manifest.
            Some(found) => {
                (if base.state() == State::Sealed { State::Sealed } else { State::Recovering }, found)
            }
            // The log was deleted after its last ledger.
            None => {
                let name = change::new_uploader(at);
                (
                    State::Sealed,
                    (
                        base.floor,
                        name,
                        at.put(
                            name,
                            &Manifest { floor: base.floor, segments: Vec::new() }.to_object(wal, name),
                        )
                        .await,
                    ),
                )
            }
        };
        let adopt = |record: &mut WalRecord| {
            // The uploaders have since committed the objects under their next names.
            record.uploaders.clear();
            (record.floor, record.manifest, record.manifest_bytes) = (floor, manifest, manifest_bytes);
            record.version = base.version + 1;
            record.set_state(state);
            Some(vec![Op::delete(deps.keys.open_wal(wal.0)), Op::put(deps.keys.due_wal(wal.0), "")])
        };
        metadata::update(at, adopt).await?;
        recover(deps, wal).await?;
    }
    Ok(keys.len())
}

/// The floor, name and size of the manifest with the highest floor among those whose segments all exist.
async fn newest_manifest(at: Objects<'_>) -> Result<Option<(u64, Name, u64)>, WalError> {
    let (mut sizes, mut after) = (BTreeMap::new(), None::<String>);
    let prefix = format!("{}/wal/{:016x}", at.deps.prefix, at.wal.0);
    loop {
        let page = at.deps.blobs.list(&prefix, after.as_deref(), PAGE).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.key.clone());
        let named = page.iter().filter_map(|it| Some((parse_key(&at.deps.prefix, &it.key)?.1, it.size)));
        sizes.extend(named.filter(|(name, _)| name.uploader != 0));
    }
    let sizes = &sizes;
    let read = |(name, size): (Name, u64)| async move {
        let key = at.key(name);
        if !format::has_kind(&at.read(&key, 0..HEADER_LEN as u64).await?, Kind::Manifest) {
            return Ok::<_, WalError>(None);
        }
        let manifest = Manifest::from_object(&at.read(&key, 0..size).await?, at.wal, name);
        let manifest = manifest.ok_or(WalError::Corrupt(key))?;
        Ok(manifest.segments.iter().all(|it| sizes.contains_key(&it.name)).then_some((
            manifest.floor,
            name,
            size,
        )))
    };
    let found = stream::iter(sizes.clone()).map(read).buffer_unordered(PARALLEL_READS);
    found.try_fold(None, |best, one| std::future::ready(Ok(best.max(one)))).await
}
