//! Reads the flushed entries of a write-ahead log, on any broker.

use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, Piece};
use crate::manifest::{Manifest, Run};
use crate::metadata;
use crate::objects::Objects;
use crate::record::{Name, WalId, WalRecord};
use geminga_bookie_client::entry::Entry;
use geminga_common::ids::{EntryId, LedgerId};
use parking_lot::Mutex;
use std::sync::Arc;

/// Keeps a log's manifest in memory, and loads a newer one when a read needs it.
pub struct Reader {
    deps: Arc<Deps>,
    wal: WalId,
    /// With the version of its record.
    manifest: Mutex<(u64, Arc<Manifest>)>,
    /// Held while a manifest is loaded, so that concurrent reads load it once.
    loading: tokio::sync::Mutex<()>,
}

impl Reader {
    /// Makes no request.
    #[must_use]
    pub fn new(deps: &Arc<Deps>, wal: WalId) -> Self {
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

    /// Loads the current manifest.
    ///
    /// # Errors
    /// The log does not exist, or its manifest is missing or corrupt.
    pub async fn refresh(&self) -> Result<(), WalError> {
        let record = metadata::load(self.at()).await?;
        let _loading = self.loading.lock().await;
        if record.version > self.manifest.lock().0 {
            let (record, manifest) = metadata::with_manifest(self.at(), record).await?;
            self.publish(&record, manifest);
        }
        Ok(())
    }

    /// The ledger's last entry in the loaded manifest. It is final after a recovery, or after a drain and a refresh.
    #[must_use]
    pub fn last_entry(&self, ledger: LedgerId) -> Option<EntryId> {
        self.manifest().end(ledger).checked_sub(1).map(EntryId)
    }

    /// Returns consecutive verified entries from `first` on, at least one. It waits for the stores without a limit.
    ///
    /// # Errors
    /// The entry is not flushed, or its segment is missing or corrupt.
    pub async fn read(&self, ledger: LedgerId, first: EntryId) -> Result<Vec<Entry>, WalError> {
        loop {
            let manifest = self.manifest();
            let error = match manifest.find(ledger, first.0) {
                None => WalError::NotFlushed(ledger, first),
                Some((segment, run)) => match self.read_run(segment, run).await {
                    Ok(mut entries) => return Ok(entries.split_off((first.0 - run.first) as usize)),
                    Err(error) => error,
                },
            };
            self.refresh().await?;
            if Arc::ptr_eq(&manifest, &self.manifest()) {
                return Err(error);
            }
        }
    }

    async fn read_run(&self, segment: Name, run: Run) -> Result<Vec<Entry>, WalError> {
        let key = self.at().key(segment);
        let bytes = self.at().read(&key, run.range()).await?;
        format::entries(&Piece { ledger: LedgerId(run.ledger), first: run.first, count: run.count, bytes })
            .ok_or(WalError::Corrupt(key))
    }
}
