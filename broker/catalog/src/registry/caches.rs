//! A broker's in-memory copies of the tenant, namespace, partitioned-topic and topic-policy records, and the
//! tasks that keep them up to date.

use super::acl_records::AclIndex;
use super::backup_holds::Hold;
use super::cluster_records::{ClusterRecords, RemoteClusters};
use super::login_records::User;
use super::placement_records::{PlacementPolicies, PlacementRecords};
use super::quota_records::ResourceGroup;
use super::settings::{BrokerSettings, SettingRecords};
use super::sweep::Deleted;
use super::tables::{DroppedTable, TableIndex, TableRecord};
use crate::changes::{Feed, Scope};
use crate::partitioned::PartitionedTopicMetadata;
use crate::policies::{Policies, Tenant};
use crate::record_cache::RecordCache;
use crate::topic_policies::TopicRecord;
use geminga_api::acls::Acl;
use geminga_api::quotas::TenantQuota;
use geminga_api::users::RevokedToken;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::names::{NamespaceName, TenantName};
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) struct Caches {
    pub(crate) tenants: Arc<RecordCache<Tenant>>,
    pub(crate) namespaces: Arc<RecordCache<Policies>>,
    pub(crate) acls: Arc<RecordCache<Acl>>,
    pub(crate) acl_index: Arc<AclIndex>,
    pub(crate) partitioned: Arc<RecordCache<PartitionedTopicMetadata>>,
    pub(crate) topics: Arc<RecordCache<TopicRecord>>,
    pub(crate) quotas: Arc<RecordCache<TenantQuota>>,
    pub(crate) groups: Arc<RecordCache<ResourceGroup>>,
    pub(crate) placement: Arc<RecordCache<PlacementPolicies>>,
    pub(crate) settings: Arc<RecordCache<BrokerSettings>>,
    pub(crate) clusters: Arc<RecordCache<RemoteClusters>>,
    pub(crate) users: Arc<RecordCache<User>>,
    pub(crate) revoked_tokens: Arc<RecordCache<RevokedToken>>,
    pub(crate) holds: Arc<RecordCache<Hold>>,
    pub(crate) tables: Arc<RecordCache<TableRecord>>,
    pub(crate) dropped_tables: Arc<RecordCache<DroppedTable>>,
    pub(crate) table_index: Arc<TableIndex>,
    /// Counts the changes and deletions of users, and the revocations.
    pub(crate) logins_version: Arc<AtomicU64>,
    pub(crate) scopes: Arc<Feed<Scope>>,
    /// The group of each namespace that is in an anti-affinity group.
    pub(crate) anti_affinity: Arc<Mutex<BTreeMap<NamespaceName, String>>>,
    /// The zone of each namespace that prefers one.
    pub(crate) preferred_zones: Arc<Mutex<Arc<BTreeMap<NamespaceName, String>>>>,
    pub(crate) namespace_deletions: watch::Sender<()>,
    pub(crate) tombstones: Arc<RecordCache<()>>,
    pub(crate) deleted: Arc<Feed<Deleted>>,
    /// The name of the tenant, namespace or topic of each deletion that is being checked.
    pub(crate) deletion_marks: Arc<RecordCache<String>>,
    /// The deletions that have been decided.
    pub(crate) decided: Arc<Feed<Deleted>>,
    pub(crate) deleted_tenants: Arc<Feed<TenantName>>,
    /// A token for the current incarnation of each namespace.
    pub(crate) lifetimes: Arc<Mutex<HashMap<NamespaceName, CancellationToken>>>,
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
            acls: RecordCache::new(keys.all_acls_prefix()),
            acl_index: Arc::default(),
            partitioned: RecordCache::new(keys.all_partitioned_prefix()),
            topics: RecordCache::new(keys.all_topic_settings_prefix()),
            quotas: RecordCache::new(keys.tenant_quotas_prefix()),
            groups: RecordCache::new(keys.resource_groups_prefix()),
            placement: RecordCache::new(PlacementRecords::key(keys)),
            settings: RecordCache::new(SettingRecords::key(keys)),
            clusters: RecordCache::new(ClusterRecords::key(keys)),
            users: RecordCache::new(keys.all_users_prefix()),
            revoked_tokens: RecordCache::new(keys.revoked_token("")),
            holds: RecordCache::new(keys.backup_hold(None)),
            tables: RecordCache::new(keys.all_tables_prefix()),
            dropped_tables: RecordCache::new(keys.dropped_tables_prefix()),
            table_index: Arc::default(),
            logins_version: Arc::default(),
            scopes: Arc::default(),
            anti_affinity: Arc::default(),
            preferred_zones: Arc::default(),
            namespace_deletions: watch::Sender::default(),
            tombstones: RecordCache::with_decoder(keys.deletions_prefix(), |_| Ok(())),
            deleted: Arc::default(),
            deletion_marks: RecordCache::with_decoder(keys.deletion_marks_prefix(), |value| {
                String::from_utf8(value.to_vec()).map_err(|error| error.to_string())
            }),
            decided: Arc::default(),
            deleted_tenants: Arc::default(),
            lifetimes: Arc::default(),
            changes: watch::Sender::new(0),
        });
        // The index must be current before any other observer reports the change.
        caches.acl_index.follow(keys, &caches.namespaces, &caches.acls);
        caches.observe(keys);
        caches.observe_deletions(keys);
        caches.observe_decisions(keys);
        caches.observe_logins();
        caches.observe_tables(keys);
        let notify = || {
            let caches = caches.clone();
            move || caches.notify()
        };
        caches.tenants.start(store, tasks, notify()).await?;
        caches.acls.start(store, tasks, notify()).await?;
        caches.namespaces.start(store, tasks, notify()).await?;
        caches.partitioned.start(store, tasks, notify()).await?;
        caches.topics.start(store, tasks, notify()).await?;
        caches.quotas.start(store, tasks, notify()).await?;
        caches.groups.start(store, tasks, notify()).await?;
        caches.placement.start(store, tasks, || ()).await?;
        caches.settings.start(store, tasks, notify()).await?;
        caches.clusters.start(store, tasks, notify()).await?;
        caches.users.start(store, tasks, notify()).await?;
        caches.revoked_tokens.start(store, tasks, notify()).await?;
        caches.holds.start(store, tasks, || ()).await?;
        caches.tables.start(store, tasks, || ()).await?;
        caches.dropped_tables.start(store, tasks, || ()).await?;
        caches.tombstones.start(store, tasks, || ()).await?;
        caches.deletion_marks.start(store, tasks, || ()).await?;
        Ok(caches)
    }

    fn observe(&self, keys: &Keys) {
        self.report(&self.tenants, keys, |keys, key| keys.tenant_of_key(key).map(Scope::Tenant));
        self.report(&self.namespaces, keys, |keys, key| keys.namespace_of_key(key).map(Scope::Namespace));
        self.report(&self.acls, keys, |keys, key| keys.namespace_of_acl_key(key).map(Scope::Namespace));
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
        let keys = keys.clone();
        let groups = self.anti_affinity.clone();
        let zones = self.preferred_zones.clone();
        self.namespaces.observe(move |key, _, new| {
            let Some(name) = keys.namespace_of_key(key) else { return };
            let zone = new.and_then(|it| it.preferred_zone.as_ref());
            let zones = &mut *zones.lock();
            match zone {
                _ if zone == zones.get(&name) => {}
                Some(zone) => _ = Arc::make_mut(zones).insert(name.clone(), zone.clone()),
                None => _ = Arc::make_mut(zones).remove(&name),
            }
            match new.and_then(|it| it.namespace_anti_affinity_group.clone()).filter(|it| !it.is_empty()) {
                Some(group) => groups.lock().insert(name, group),
                None => groups.lock().remove(&name),
            };
        });
    }

    /// A commit changes the record, but only a new or dropped table concerns the topic.
    fn observe_tables(&self, keys: &Keys) {
        let keys = keys.clone();
        let index = self.table_index.clone();
        let scopes = self.scopes.clone();
        let changes = self.changes.clone();
        self.tables.observe(move |key, old, new| {
            let Some(topic) = keys.table_of_key(key) else { return };
            index.update(&topic, old, new);
            if old.map(|it| it.id) != new.map(|it| it.id) {
                changes.send_modify(|count| *count += 1);
                scopes.send(&Scope::Topic(topic));
            }
        });
    }

    fn observe_logins(&self) {
        let version = self.logins_version.clone();
        self.users.observe(move |_, old, _| {
            version.fetch_add(old.is_some().into(), Ordering::Release);
        });
        let version = self.logins_version.clone();
        self.revoked_tokens.observe(move |_, _, new| {
            version.fetch_add(new.is_some().into(), Ordering::Release);
        });
    }

    fn observe_decisions(&self, cluster_keys: &Keys) {
        let keys = cluster_keys.clone();
        let decided = self.decided.clone();
        self.namespaces.observe(move |key, _, new| {
            let name =
                new.filter(|policies| policies.deletion_decided).and_then(|_| keys.namespace_of_key(key));
            name.map(Deleted::Namespace).inspect(|name| decided.send(name));
        });
        let keys = cluster_keys.clone();
        let decided = self.decided.clone();
        self.partitioned.observe(move |key, _, new| {
            let name =
                new.filter(|record| record.deletion_decided).and_then(|_| keys.partitioned_of_key(key));
            name.map(Deleted::Topic).inspect(|name| decided.send(name));
        });
    }

    fn observe_deletions(&self, cluster_keys: &Keys) {
        let keys = cluster_keys.clone();
        let deleted = self.deleted.clone();
        self.tombstones.observe(move |key, _, new| {
            new.and_then(|()| Deleted::of_key(&keys, key)).inspect(|it| deleted.send(it));
        });
        let keys = cluster_keys.clone();
        let deleted = self.deleted_tenants.clone();
        self.tenants.observe(move |key, _, new| {
            keys.tenant_of_key(key).filter(|_| new.is_none()).inspect(|it| deleted.send(it));
        });
        let keys = cluster_keys.clone();
        let deleted = self.deleted.clone();
        let lifetimes = self.lifetimes.clone();
        let deletions = self.namespace_deletions.clone();
        self.namespaces.observe(move |key, old, new| {
            // The cache can skip a deletion, and go from one incarnation straight to the next.
            let has_changed = old.map(|it| it.incarnation) != new.map(|it| it.incarnation);
            let Some(name) = keys.namespace_of_key(key).filter(|_| has_changed) else { return };
            let ended = match new {
                Some(_) => lifetimes.lock().insert(name.clone(), CancellationToken::new()),
                None => lifetimes.lock().remove(&name),
            };
            if let Some(ended) = ended {
                ended.cancel();
                deletions.send_replace(());
                deleted.send(&Deleted::Namespace(name));
            }
        });
    }

    fn report<V: Send + Sync + 'static>(
        &self,
        cache: &RecordCache<V>,
        keys: &Keys,
        scope_of: fn(&Keys, &str) -> Option<Scope>,
    ) {
        let keys = keys.clone();
        let scopes = self.scopes.clone();
        let changes = self.changes.clone();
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
