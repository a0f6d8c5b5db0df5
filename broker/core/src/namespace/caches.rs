//! A broker's in-memory copies of the tenant, namespace, partitioned-topic and topic-policy records, and the
//! tasks that keep them up to date.

use super::cluster_records::{ClusterRecords, RemoteClusters};
use super::partitioned::PartitionedTopicMetadata;
use super::placement_records::{PlacementPolicies, PlacementRecords};
use super::policies::{Policies, Tenant};
use super::quota_records::{ResourceGroup, TenantQuota};
use super::settings::{BrokerSettings, SettingRecords};
use super::topic_policies::TopicRecord;
use crate::record_cache::RecordCache;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use tokio::sync::watch;

pub(super) struct Caches {
    pub(super) tenants: Arc<RecordCache<Tenant>>,
    pub(super) namespaces: Arc<RecordCache<Policies>>,
    pub(super) partitioned: Arc<RecordCache<PartitionedTopicMetadata>>,
    pub(super) topics: Arc<RecordCache<TopicRecord>>,
    pub(super) quotas: Arc<RecordCache<TenantQuota>>,
    pub(super) groups: Arc<RecordCache<ResourceGroup>>,
    pub(super) placement: Arc<RecordCache<PlacementPolicies>>,
    pub(super) settings: Arc<RecordCache<BrokerSettings>>,
    pub(super) clusters: Arc<RecordCache<RemoteClusters>>,
    changes: watch::Sender<u64>,
}

impl Caches {
    /// Loads all records and starts one watch task for each cache.
    pub(super) async fn start(
        store: &Arc<dyn MetadataStore>,
        keys: &Keys,
        tasks: &TaskGroup,
    ) -> Result<Arc<Self>, MetaError> {
        let caches = Arc::new(Self {
            tenants: RecordCache::new(keys.tenants_prefix()),
            namespaces: RecordCache::new(keys.all_namespaces_prefix()),
            partitioned: RecordCache::new(keys.all_partitioned_prefix()),
            topics: RecordCache::new(keys.all_topic_settings_prefix()),
            quotas: RecordCache::new(keys.tenant_quotas_prefix()),
            groups: RecordCache::new(keys.resource_groups_prefix()),
            placement: RecordCache::new(PlacementRecords::key(keys)),
            settings: RecordCache::new(SettingRecords::key(keys)),
            clusters: RecordCache::new(ClusterRecords::key(keys)),
            changes: watch::Sender::new(0),
        });
        let notify = || {
            let caches = caches.clone();
            move || caches.notify()
        };
        caches.tenants.start(store, tasks, notify()).await?;
        caches.namespaces.start(store, tasks, notify()).await?;
        caches.partitioned.start(store, tasks, notify()).await?;
        caches.topics.start(store, tasks, notify()).await?;
        caches.quotas.start(store, tasks, notify()).await?;
        caches.groups.start(store, tasks, notify()).await?;
        caches.placement.start(store, tasks, || ()).await?;
        caches.settings.start(store, tasks, notify()).await?;
        caches.clusters.start(store, tasks, notify()).await?;
        Ok(caches)
    }

    /// Returns a receiver that every call of [`Self::notify`] wakes.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Notifies subscribers that a record may have changed.
    pub(super) fn notify(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}
