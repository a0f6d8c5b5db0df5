//! Checks that a store belongs to this cluster. The cluster name is not enough: most clusters use the default
//! name, and all number their ledgers from 1, so one cluster's entries could be served as another's. The
//! first bookie therefore draws a random cluster id. It is stored in the metadata key `id` and in every
//! store's `CLUSTER` file.
//!
//! | On disk | In metadata | Result |
//! |---|---|---|
//! | an id | the same id | the node starts |
//! | an id | another id | refused before either side is written |
//! | none | an id | the store adopts it (a new store, or one from a version without ids) |
//! | an id | none | the metadata adopts it, after rollback detection ([`super::rollback_detection`]) passes |
//! | none | none | a new id is drawn |
//! | unreadable | any | treated as none if this store is registered; otherwise refused |
//!
//! The metadata is written first, so a disk never holds an id that lost the race for the key. Copies of one
//! cluster's metadata count as the same cluster.

use super::registration::with_retries;
use super::{NodeDeps, NodeError, on_thread};
use crate::Bookie;
use crate::format::cluster_id as format;
use crate::store::{read_file, replace_file};
use geminga_bookie_client::registry::record::BookieRecord;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, Op, Txn};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::path::Path;

const FILE: &str = "CLUSTER";

/// A store whose cluster id does not conflict with the metadata.
pub(super) struct Membership<'a> {
    parts: &'a NodeDeps,
    tasks: &'a TaskGroup,
    data_dir: &'a Path,
    key: String,
    on_disk: Option<u64>,
    /// The `CLUSTER` file exists but cannot be decoded.
    unreadable: bool,
}

impl<'a> Membership<'a> {
    /// Fails if the store belongs to another cluster. Read-only.
    pub(super) async fn check(
        config: &'a crate::Config,
        parts: &'a NodeDeps,
        tasks: &'a TaskGroup,
    ) -> Result<Self, NodeError> {
        let disk = parts.disk.clone();
        let file = config.data_dir.join(FILE);
        let bytes = on_thread(tasks, "bookie-cluster", move || Ok(read_file(&*disk, &file)?)).await?;
        let on_disk = bytes.as_deref().and_then(format::decode);
        let unreadable = bytes.is_some() && on_disk.is_none();
        let key = Keys::new(&config.cluster).cluster_id();
        let membership = Self { parts, tasks, data_dir: &config.data_dir, key, on_disk, unreadable };
        with_retries(async || membership.compare().await.map(Some)).await?;
        Ok(membership)
    }

    /// Whether the store has never joined a cluster.
    pub(super) fn is_new(&self) -> bool {
        self.on_disk.is_none() && !self.unreadable
    }

    /// Fails if `CLUSTER` is unreadable and the store is not registered in this cluster. Read-only.
    pub(super) async fn check_registered(&self, keys: &Keys, bookie: &Bookie) -> Result<(), NodeError> {
        if !self.unreadable {
            return Ok(());
        }
        let key = keys.bookie(bookie.id());
        let stored = with_retries(async || Ok(Some(self.parts.metadata.get(&key).await?))).await?;
        let record = stored.and_then(|stored| BookieRecord::decode(&stored.value).ok());
        if record.is_none_or(|record| record.incarnation != bookie.incarnation()) {
            return Err(NodeError::ClusterUnknown);
        }
        tracing::warn!(
            file = %self.data_dir.join(FILE).display(),
            "the cluster id file is unreadable; rewriting it, because the store is registered in this cluster"
        );
        Ok(())
    }

    /// Writes the cluster id to the metadata and the disk, wherever it is missing.
    pub(super) async fn join(self) -> Result<(), NodeError> {
        let id = with_retries(async || {
            if let Some(id) = self.compare().await? {
                return Ok(Some(id));
            }
            let id = self.on_disk.unwrap_or_else(|| Rng::from_system().next_u64());
            let ops = vec![Op::put(self.key.clone(), format!("{id:016x}"))];
            self.parts.metadata.txn(Txn { compares: vec![Compare::Absent(self.key.clone())], ops }).await?;
            // Read the cluster id back, because another bookie may have written a different one first.
            self.compare().await
        });
        let id = id.await?;
        if self.on_disk.is_some() {
            return Ok(());
        }
        let disk = self.parts.disk.clone();
        let dir = self.data_dir.to_owned();
        let write = move || Ok(replace_file(&*disk, &dir, FILE, &format::encode(id))?);
        // Only warn if the write fails. A bookie must be able to start on a full disk, because it has to run
        // to delete data.
        if let Err(error) = on_thread(self.tasks, "bookie-cluster", write).await {
            tracing::warn!(%error, "cannot write the CLUSTER file; will retry at the next start");
        }
        Ok(())
    }

    /// Returns the cluster id in the metadata. Fails if it differs from the id on disk.
    async fn compare(&self) -> Result<Option<u64>, NodeError> {
        let Some(stored) = self.parts.metadata.get(&self.key).await? else { return Ok(None) };
        let id = str::from_utf8(&stored.value).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
        let metadata = id.ok_or(MetaError::Invalid("the cluster's id cannot be read"))?;
        match self.on_disk {
            Some(store) if store != metadata => Err(NodeError::OtherCluster { store, metadata }),
            _ => Ok(Some(metadata)),
        }
    }
}
