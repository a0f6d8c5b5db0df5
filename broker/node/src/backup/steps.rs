//! The steps of a backup.

use super::errors::{of_catalog, of_metadata, outdated};
use super::records;
use super::snapshot::{Snapshot, is_deleted};
use geminga_broker_backup::calls::{
    Catalog, Committed, Ends, Hold, Positions, Protections, Read, RestoreCluster, Unfinished,
};
use geminga_broker_backup::image::{Chunk, ClusterImage, ObjectStore};
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_catalog::{BackupHolds, Restores, is_in_scope};
use geminga_broker_rules::TopicError;
use geminga_broker_topic::export;
use geminga_broker_topic::loading::Topics;
use geminga_common::ids::TopicId;
use geminga_common::metadata::list_all_keys;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use geminga_offload::protection;
use std::sync::Arc;

/// Serves the command line's requests. [`TopicError::Conflict`] means that the snapshot must be taken again.
#[derive(Clone, Copy)]
pub struct Backups<'a>(pub(crate) &'a Arc<Topics>);

impl Backups<'_> {
    /// Creates or renews the hold of a backup.
    pub async fn hold(self, backup: u64, hold: Hold) -> Result<(), TopicError> {
        let holds = BackupHolds(&self.0.bundles.namespaces);
        let now_ms = self.0.context.clock.wall_ms();
        if hold.is_renewal && !holds.confirm(backup, now_ms).await.map_err(of_metadata)? {
            return Err(outdated("the backup's hold has expired"));
        }
        holds.put(backup, hold.scope, hold.copied, now_ms).await.map_err(of_catalog)
    }

    /// Ends it.
    pub async fn release(self, backup: u64) -> Result<(), TopicError> {
        BackupHolds(&self.0.bundles.namespaces).release(backup).await.map_err(of_metadata)
    }

    /// The namespaces in a scope, and the records outside them.
    pub async fn cluster(self, scope: &str) -> Result<ClusterImage, TopicError> {
        let storage = &self.0.storage;
        let context = &self.0.context;
        let listed = list_all_keys(&*storage.metadata, &storage.keys.all_namespaces_prefix()).await;
        let names =
            listed.map_err(of_metadata)?.into_iter().filter_map(|it| storage.keys.namespace_of_key(&it.key));
        let names = names.filter(|it| is_in_scope(scope, it) && it != COORDINATOR_TOPIC.namespace());
        let store = context.tier.as_ref().map(|tier| ObjectStore {
            url: tier.config.url.clone(),
            endpoint: tier.config.endpoint.clone(),
            region: tier.config.region.clone(),
            path_style: tier.config.path_style,
        });
        Ok(ClusterImage {
            name: context.config.cluster.clone(),
            namespaces: names.map(|it| it.to_string()).collect(),
            records: records::of_cluster(self.0, scope).await?,
            store,
        })
    }

    /// Writes the records from [`Self::cluster`] of another cluster.
    pub async fn restore_cluster(self, request: &RestoreCluster) -> Result<(), TopicError> {
        records::restore_cluster(self.0, request).await
    }

    /// The restores that have not finished.
    pub async fn unfinished_restores(self) -> Result<Unfinished, TopicError> {
        let origins = Restores(&self.0.bundles.namespaces).origins().await.map_err(of_catalog)?;
        Ok(Unfinished { origins })
    }

    /// The bundles and the records of a namespace. Both are empty if it does not exist.
    pub async fn catalog(self, name: &NamespaceName, has_records: bool) -> Result<Catalog, TopicError> {
        records::of_namespace(&self.0.storage, name, has_records).await
    }

    /// Closes a bundle's open ledgers before the snapshot.
    pub async fn close_ledgers(self, backup: u64, bundle: &Bundle) -> Result<(), TopicError> {
        Snapshot::of(self.0, backup, bundle).await?.close_ledgers().await
    }

    /// The first round of the snapshot.
    pub async fn positions(self, backup: u64, bundle: &Bundle) -> Result<Positions, TopicError> {
        Snapshot::of(self.0, backup, bundle).await?.positions().await
    }

    /// The second round, after the first has finished on all bundles.
    pub async fn commits(self, backup: u64, bundle: &Bundle) -> Result<Committed, TopicError> {
        Snapshot::of(self.0, backup, bundle).await?.commits().await
    }

    /// The third round, with the results of the second from all bundles.
    pub async fn ends(self, backup: u64, bundle: &Bundle, committed: &Committed) -> Result<Ends, TopicError> {
        Snapshot::of(self.0, backup, bundle).await?.ends(committed).await
    }

    /// Reads the head and the body of a chunk.
    pub async fn chunk(self, topic: &TopicName, read: Read) -> Result<(Chunk, Vec<u8>), TopicError> {
        match async { export::chunk(&self.0.open(topic, false).await?, read).await }.await {
            Err(error) if is_deleted(self.0, topic, &error).await => Err(TopicError::NotFound(topic.clone())),
            result => result,
        }
    }

    /// Changes the offloaded ledgers that the backups in one place protect.
    pub async fn protect(self, repository: u64, change: &Protections) -> Result<(), TopicError> {
        let metadata = &*self.0.storage.metadata;
        let keys = &*self.0.storage.keys;
        if change.releases_others {
            let needed = change.topics.iter().map(|it| (TopicId(it.topic), it.first)).collect();
            return protection::release(metadata, keys, repository, &needed).await.map_err(of_metadata);
        }
        for it in &change.topics {
            protection::extend(metadata, keys, repository, TopicId(it.topic), it.first..=it.last)
                .await
                .map_err(of_metadata)?;
        }
        Ok(())
    }
}
