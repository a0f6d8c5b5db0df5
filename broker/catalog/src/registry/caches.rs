//! A broker's in-memory copies of the tenant, namespace, partitioned-topic and topic-policy records, and the
//! tasks that keep them up to date.

use super::cluster_records::{ClusterRecords, RemoteClusters};
use super::placement_records::{PlacementPolicies, PlacementRecords};
use super::quota_records::{ResourceGroup, TenantQuota};
use super::settings::{BrokerSettings, SettingRecords};
use crate::changes::{Feed, Scope};
use crate::partitioned::PartitionedTopicMetadata;
use crate::policies::{Policies, Tenant};
use crate::record_cache::RecordCache;
use crate::topic_policies::TopicRecord;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::names::NamespaceName;
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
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
    pub(crate) scopes: Arc<Feed<Scope>>,
    /// The group of each namespace that is in an anti-affinity group.
    pub(crate) anti_affinity: Arc<Mutex<BTreeMap<NamespaceName, String>>>,
    pub(crate) namespace_deletions: watch::Sender<()>,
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
            scopes: Arc::default(),
            anti_affinity: Arc::default(),
            namespace_deletions: watch::Sender::default(),
            changes: watch::Sender::new(0),
        });
        caches.observe(keys);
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

    fn observe(&self, keys: &Keys) {
        self.report(&self.tenants, keys, |keys, key| keys.tenant_of_key(key).map(Scope::Tenant));
        self.report(&self.namespaces, keys, |keys, key| keys.namespace_of_key(key).map(Scope::Namespace));
        self.report(&self.partitioned, keys, |keys, key| keys.partitioned_of_key(key).map(Scope::Topic));
        // These two kinds of keys differ from the ones above only in their prefixes.
        self.report(&self.topics, keys, |keys, key| {
            let name = key.strip_prefix(&keys.all_topic_settings_prefix())?;
            keys.partitioned_of_key(&(keys.all_partitioned_prefix() + name)).map(Scope::Topic)
        });
        self.report(&self.quotas, keys, |keys, key| {
            let name = key.strip_prefix(&keys.tenant_quotas_prefix())?;
            keys.tenant_of_key(&(keys.tenants_prefix() + name)).map(Scope::Tenant)
        });
        self.report(&self.groups, keys, |_, _| Some(Scope::Cluster));
        self.report(&self.settings, keys, |_, _| Some(Scope::Cluster));
        self.report(&self.clusters, keys, |_, _| Some(Scope::Cluster));
        let (keys, groups, deletions) =
            (keys.clone(), self.anti_affinity.clone(), self.namespace_deletions.clone());
        self.namespaces.observe(move |key, _, new| {
            let Some(name) = keys.namespace_of_key(key) else { return };
            match new.and_then(|it| it.namespace_anti_affinity_group.clone()).filter(|it| !it.is_empty()) {
                Some(group) => groups.lock().insert(name, group),
                None => groups.lock().remove(&name),
            };
            deletions.send_if_modified(|()| new.is_none());
        });
    }

    fn report<V: Send + Sync + 'static>(
        &self,
        cache: &RecordCache<V>,
        keys: &Keys,
        scope_of: fn(&Keys, &str) -> Option<Scope>,
    ) {
        let (keys, scopes, changes) = (keys.clone(), self.scopes.clone(), self.changes.clone());
        cache.observe(move |key, _, _| {
            // A topic that is woken for this scope reloads its policies only if the count has risen.
            changes.send_modify(|count| *count += 1);
            scopes.send(&scope_of(&keys, key).unwrap_or(Scope::Cluster));
        });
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
