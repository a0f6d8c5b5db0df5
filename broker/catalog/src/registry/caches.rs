//! A broker's in-memory copies of the tenant, namespace, partitioned-topic and topic-policy records, and the
//! tasks that keep them up to date.

use super::cluster_records::{ClusterRecords, RemoteClusters};
use super::placement_records::{PlacementPolicies, PlacementRecords};
use super::quota_records::{ResourceGroup, TenantQuota};
use super::settings::{BrokerSettings, SettingRecords};
use crate::partitioned::PartitionedTopicMetadata;
use crate::policies::{Policies, Tenant};
use crate::record_cache::RecordCache;
use crate::topic_policies::TopicRecord;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct Caches {
    pub(crate) tenants: Arc<RecordCache<Tenant>>,
    pub(crate) namespaces: Arc<RecordCache<Policies>>,
    pub(crate) partitioned: Arc<RecordCache<PartitionedTopicMetadata>>,
    pub(crate) topics: Arc<RecordCache<TopicRecord>>,
    pub(crate) quotas: Arc<RecordCache<TenantQuota>>,
    pub(crate) groups: Arc<RecordCache<ResourceGroup>>,
    pub(crate) placement: Arc<RecordCache<PlacementPolicies>>,
    pub(crate) settings: Arc<RecordCache<BrokerSettings>>,
    pub(crate) clusters: Arc<RecordCache<RemoteClusters>>,
    changes: watch::Sender<u64>,
}

impl Caches {
    /// Loads all records and starts one watch task for each cache.
    pub(crate) async fn start(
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
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Notifies subscribers that a record may have changed.
    pub(crate) fn notify(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}
