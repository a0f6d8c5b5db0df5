//! Which cluster a store belongs to. A name does not tell: most clusters have the default one, and all count their ledgers from 1, so that
//! the entries of one would be served as another's. Each has an id, drawn by its first bookie: in the key `id`, and in `CLUSTER` of every store.
//!
//! | the disk says | the metadata say | what follows |
//! |---|---|---|
//! | an id | the same | it starts |
//! | an id | another | refused, before anything is written on either side |
//! | nothing | an id | the disk takes it: a new store, or one of a version without ids |
//! | an id | nothing | the metadata take it, once they are no longer too old for the store ([`super::history`]) |
//! | nothing | nothing | one is drawn |
//! | what cannot be read | | as nothing, if they have this very store on record; else refused |
//!
//! The metadata come first, so an id on a disk is never one that lost the race for the key. Copies of one cluster's metadata are one cluster.

use super::registration::patiently;
use super::{NodeError, Parts, on_thread};
use crate::Bookie;
use crate::format::cluster as format;
use crate::store::{read_file, replace_file};
use geminga_bookie_client::registry::record::BookieRecord;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, Op, Txn};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::path::Path;

const FILE: &str = "CLUSTER";

/// A store that is not another cluster's, as far as could be seen.
pub(super) struct Membership<'a> {
    parts: &'a Parts,
    tasks: &'a TaskGroup,
    data_dir: &'a Path,
    key: String,
    on_disk: Option<u64>,
    /// There is a file, and it tells no id.
    unreadable: bool,
}

impl<'a> Membership<'a> {
    /// Refuses the store of another cluster. Only reads.
    pub(super) async fn check(
        config: &'a crate::Config,
        parts: &'a Parts,
        tasks: &'a TaskGroup,
    ) -> Result<Self, NodeError> {
        let (disk, file) = (parts.disk.clone(), config.data_dir.join(FILE));
        let bytes = on_thread(tasks, "bookie-cluster", move || Ok(read_file(&*disk, &file)?)).await?;
        let on_disk = bytes.as_deref().and_then(format::decode);
        let unreadable = bytes.is_some() && on_disk.is_none();
        let key = Keys::new(&config.cluster).cluster_id();
        let membership = Self { parts, tasks, data_dir: &config.data_dir, key, on_disk, unreadable };
        patiently(async || membership.compare().await.map(Some)).await?;
        Ok(membership)
    }

    /// Whether the store has never joined a cluster.
    pub(super) fn is_new(&self) -> bool {
        self.on_disk.is_none() && !self.unreadable
    }

    /// Refuses a store that cannot tell its cluster, unless this one knows it. Only reads.
    pub(super) async fn vouch(&self, keys: &Keys, bookie: &Bookie) -> Result<(), NodeError> {
        if !self.unreadable {
            return Ok(());
        }
        let key = keys.bookie(bookie.id());
        let stored = patiently(async || Ok(Some(self.parts.metadata.get(&key).await?))).await?;
        let record = stored.and_then(|stored| BookieRecord::decode(&stored.value).ok());
        if record.is_none_or(|record| record.incarnation != bookie.incarnation()) {
            return Err(NodeError::ClusterUnknown);
        }
        tracing::warn!(file = %self.data_dir.join(FILE).display(), "cannot be read; the cluster knows this store, so it is written anew");
        Ok(())
    }

    /// Has both sides know the id.
    pub(super) async fn join(self) -> Result<(), NodeError> {
        let id = patiently(async || {
            if let Some(id) = self.compare().await? {
                return Ok(Some(id));
            }
            let id = self.on_disk.unwrap_or_else(|| Rng::from_system().next_u64());
            let ops = vec![Op::put(self.key.clone(), format!("{id:016x}"))];
            self.parts.metadata.txn(Txn { compares: vec![Compare::Absent(self.key.clone())], ops }).await?;
            // Whoever was first: it is read back.
            self.compare().await
        });
        let id = id.await?;
        if self.on_disk.is_some() {
            return Ok(());
        }
        let (disk, dir) = (self.parts.disk.clone(), self.data_dir.to_owned());
        let write = move || Ok(replace_file(&*disk, &dir, FILE, &format::encode(id))?);
        // A store on a full disk has to start: only deletions make room.
        if let Err(error) = on_thread(self.tasks, "bookie-cluster", write).await {
            tracing::warn!(%error, "the cluster's id cannot be written down; tried again at the next start");
        }
        Ok(())
    }

    /// The id in the metadata, unless it is not the disk's.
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
