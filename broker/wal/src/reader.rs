//! Reads the flushed entries of a write-ahead log, on any broker.

use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, Piece};
use crate::manifest::{Manifest, Run};
use crate::metadata;
use crate::objects::Objects;
use crate::record::{Name, WalId, WalRecord};
use futures::future::try_join_all;
use geminga_bookie_client::entry::Entry;
use geminga_common::ids::{EntryId, LedgerId};
use parking_lot::Mutex;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The most requests of one read.
const PARALLEL_RUNS: usize = 16;

/// Keeps a log's manifest in memory, and loads a newer one when a read needs it.
pub(crate) struct Reader {
    deps: Arc<Deps>,
    wal: WalId,
    /// With the version of its record.
    manifest: Mutex<(u64, Arc<Manifest>)>,
    /// Held while a manifest is loaded, so that concurrent reads load it once.
    loading: tokio::sync::Mutex<()>,
}

impl Reader {
    /// Makes no request.
    pub(crate) fn new(deps: &Arc<Deps>, wal: WalId) -> Self {
        Self::with(deps, wal, &WalRecord::default(), Manifest::default())
    }

    pub(crate) fn with(deps: &Arc<Deps>, wal: WalId, record: &WalRecord, manifest: Manifest) -> Self {
        let manifest = Mutex::new((record.version, Arc::new(manifest)));
        Self { deps: deps.clone(), wal, manifest, loading: tokio::sync::Mutex::default() }
    }

    pub(crate) fn at(&self) -> Objects<'_> {
        Objects { deps: &self.deps, wal: self.wal }
    }

    pub(crate) fn manifest(&self) -> Arc<Manifest> {
        self.manifest.lock().1.clone()
    }

    pub(crate) fn publish(&self, record: &WalRecord, manifest: Manifest) {
        let mut current = self.manifest.lock();
        if record.version > current.0 {
            *current = (record.version, Arc::new(manifest));
        }
    }

    /// Takes the other reader's manifest if it is newer.
    pub(crate) fn update_from(&self, other: Self) {
        let newer = other.manifest.into_inner();
        let mut current = self.manifest.lock();
        if newer.0 > current.0 {
            *current = newer;
        }
    }

    /// Loads the current manifest.
    ///
    /// # Errors
    /// The log does not exist, or its manifest is missing or corrupt.
    pub(crate) async fn refresh(&self) -> Result<(), WalError> {
        let record = metadata::load(self.at()).await?;
        let _loading = self.loading.lock().await;
        if record.version > self.manifest.lock().0 {
            let (record, manifest) = metadata::with_manifest(self.at(), record).await?;
            self.publish(&record, manifest);
        }
        Ok(())
    }

    /// The ledger's last entry in the loaded manifest. It is final after a recovery, or after a drain and a refresh.
    pub(crate) fn last_entry(&self, ledger: LedgerId) -> Option<EntryId> {
        self.manifest().end(ledger).checked_sub(1).map(EntryId)
    }

    /// Returns consecutive verified entries from the start of `ids` on: at least one, and about `bytes_max`. It waits for
    /// the stores without a limit.
    ///
    /// # Errors
    /// The first entry is not flushed, or a segment is missing or corrupt.
    pub(crate) async fn read(
        &self,
        ledger: LedgerId,
        ids: RangeInclusive<EntryId>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, WalError> {
        loop {
            let manifest = self.manifest();
            let mut runs = Vec::new();
            let mut next = ids.start().0;
            let mut bytes = 0;
            while runs.is_empty() || (runs.len() < PARALLEL_RUNS && next <= ids.end().0 && bytes < bytes_max)
            {
                let Some((segment, run)) = manifest.find(ledger, next) else { break };
                // The part of a run before the first wanted entry does not count.
                bytes += (u64::from(run.length) * (run.end() - next) / u64::from(run.count)) as usize;
                next = run.end();
                runs.push(self.read_run(segment, run));
            }
            let error = match try_join_all(runs).await {
                Ok(runs) if runs.is_empty() => WalError::NotFlushed(ledger, *ids.start()),
                Ok(runs) => return Ok(select(runs.into_iter().flatten(), &ids, bytes_max)),
                Err(error) => error,
            };
            self.refresh().await?;
            if Arc::ptr_eq(&manifest, &self.manifest()) {
                return Err(error);
            }
        }
    }

    async fn read_run(&self, segment: Name, run: Run) -> Result<Vec<Entry>, WalError> {
        let key = self.at().key(segment);
        let cache_key = (self.wal, segment, run.offset);
        let decode = |bytes| {
            format::entries(&Piece {
                ledger: LedgerId(run.ledger),
                first: run.first,
                count: run.count,
                bytes,
            })
        };
        if let Some(entries) = self.deps.runs.get(cache_key).and_then(decode) {
            return Ok(entries);
        }
        let bytes = self.at().read(&key, run.range()).await?;
        let entries = decode(bytes.clone()).ok_or(WalError::Corrupt(key))?;
        self.deps.runs.insert(cache_key, bytes);
        Ok(entries)
    }
}

/// The first of `entries` that are in `ids`, up to `bytes_max` but at least one.
pub(crate) fn select(
    entries: impl Iterator<Item = Entry>,
    ids: &RangeInclusive<EntryId>,
    bytes_max: usize,
) -> Vec<Entry> {
    let mut bytes = 0;
    let fits = |entry: &Entry| {
        bytes += entry.size();
        entry.id <= *ids.end() && (bytes <= bytes_max || entry.id == *ids.start())
    };
    entries.skip_while(|it| it.id < *ids.start()).take_while(fits).collect()
}
