//! Brings the records of write-ahead logs up to date after the metadata was restored from a backup.

use crate::change;
use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, HEADER_LEN, Kind};
use crate::manifest::Manifest;
use crate::metadata;
use crate::objects::{Objects, parse_key};
use crate::reader::Reader;
use crate::record::{Garbage, Name, Numbers, State, WalId, WalRecord};
use crate::recovery::recover;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::metadata::{Op, list_all_keys};
use std::collections::BTreeMap;
use std::sync::Arc;

const PAGE: usize = 1000;
const PARALLEL_READS: usize = 32;
/// A recovery holds the unflushed part of its log in memory.
const PARALLEL_LOGS: usize = 4;

/// What the logs still hold of the ledgers that the metadata refers to.
#[derive(Default)]
pub struct Logs {
    readers: BTreeMap<WalId, Reader>,
    ledgers: BTreeMap<LedgerId, Held>,
}

/// The entries of one ledger in a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// The log.
    pub wal: WalId,
    /// The number of consecutive entries from the ledger's first on.
    pub entries: u64,
    /// Whether it has other entries after those, which means that the ledger was deleted.
    pub has_gap: bool,
}

impl Held {
    /// The ledger without entries.
    #[must_use]
    pub fn emptied(&self, id: LedgerId) -> ClosedLedger {
        ClosedLedger {
            id,
            last: None,
            length: 0,
            term: Term(1),
            quorum: QuorumSpec::SINGLE,
            fragments: Vec::new(),
            repair: Vec::new(),
            wal: Some(self.wal),
        }
    }
}

impl Logs {
    /// The number of logs.
    #[must_use]
    pub fn count(&self) -> usize {
        self.readers.len()
    }

    /// `None` if no log has a reference to the ledger.
    #[must_use]
    pub fn held(&self, ledger: LedgerId) -> Option<Held> {
        self.ledgers.get(&ledger).copied()
    }

    /// The closed form of an open ledger.
    ///
    /// # Errors
    /// No log has the ledger, or its last entry cannot be read.
    pub async fn close(&self, id: LedgerId) -> Result<ClosedLedger, WalError> {
        let held = self.held(id).ok_or(WalError::NoRecord)?;
        let Some(last) = EntryId(held.entries).previous() else { return Ok(held.emptied(id)) };
        let entry = self.readers[&held.wal].read(id, last..=last, 0).await?.pop();
        let entry = entry.ok_or(WalError::NotFlushed(id, last))?;
        Ok(ClosedLedger {
            last: Some(last),
            length: entry.header.bytes_before + entry.size() as u64,
            ..held.emptied(id)
        })
    }
}

/// Gives each log the newest complete manifest in the store, and seals it. No broker may run. Calling it again is safe.
///
/// # Errors
/// A store cannot be listed, or an object is corrupt.
pub async fn adopt_manifests(deps: &Arc<Deps>) -> Result<Logs, WalError> {
    let keys = list_all_keys(&*deps.meta, &deps.keys.wals_prefix()).await?;
    let wals: Vec<_> = keys.iter().filter_map(|it| deps.keys.wal_of_key(&it.key)).map(WalId).collect();
    let adopt = async |wal| {
        let at = Objects { deps, wal };
        adopt_manifest(at).await?;
        let reader = recover(deps, wal).await?;
        Ok::<_, WalError>((wal, held_ledgers(at, &reader.manifest()).await, reader))
    };
    let mut adopted = stream::iter(wals).map(adopt).buffer_unordered(PARALLEL_LOGS);
    let mut logs = Logs::default();
    while let Some((wal, held, reader)) = adopted.try_next().await? {
        logs.ledgers.extend(held);
        logs.readers.insert(wal, reader);
    }
    Ok(logs)
}

async fn held_ledgers(at: Objects<'_>, manifest: &Manifest) -> BTreeMap<LedgerId, Held> {
    let nothing = Held { wal: at.wal, entries: 0, has_gap: false };
    let references = metadata::references(at).await;
    let mut held: BTreeMap<_, _> = references.into_iter().map(|ledger| (LedgerId(ledger), nothing)).collect();
    let mut runs: Vec<_> = manifest.segments.iter().flat_map(|segment| &segment.runs).collect();
    runs.sort_unstable_by_key(|run| (run.ledger, run.first));
    for run in runs {
        match held.get_mut(&LedgerId(run.ledger)) {
            Some(held) if run.first <= held.entries => held.entries = held.entries.max(run.end()),
            Some(held) => held.has_gap = true,
            None => {}
        }
    }
    held
}

async fn adopt_manifest(at: Objects<'_>) -> Result<(), WalError> {
    let base = metadata::load(at).await?;
    let found = newest_manifest(at).await?;
    // A sealed log's floor is final, but collections may have replaced its manifest.
    let state =
        if base.state() == State::Sealed || found.is_none() { State::Sealed } else { State::Recovering };
    let (floor, manifest, manifest_bytes) = match found {
        Some(found) => found,
        // The log was deleted after its last ledger.
        None => {
            let name = change::new_uploader(at);
            let empty = Manifest { floor: base.floor, segments: Vec::new() };
            (base.floor, name, at.put(name, &empty.to_object(at.wal, name)).await)
        }
    };
    let adopt = |record: &mut WalRecord| {
        // The uploaders have since committed the objects under their next names.
        record.uploaders.clear();
        // The rollback has erased the garbage records of the flushes since the backup.
        let garbage = Garbage {
            manifest: Some(record.manifest).filter(|old| *old != manifest),
            logs: vec![Numbers::of_log(record.floor..floor)],
            ..Garbage::default()
        };
        record.floor = floor;
        record.manifest = manifest;
        record.manifest_bytes = manifest_bytes;
        record.version = base.version + 1;
        record.set_state(state);
        Some(vec![
            Op::delete(at.deps.keys.open_wal(at.wal.0)),
            Op::put(at.deps.keys.due_wal(at.wal.0), ""),
            metadata::schedule(at, record.version, garbage),
        ])
    };
    metadata::update(at, adopt).await.map(drop)
}

/// The floor, name and size of the manifest with the highest floor among those whose segments all exist.
async fn newest_manifest(at: Objects<'_>) -> Result<Option<(u64, Name, u64)>, WalError> {
    let mut sizes = BTreeMap::new();
    let mut after = None::<String>;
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
