//! [`Namespaces`] and its operations on tenants and namespaces. Lookups are served from memory. Every write
//! is a compare-and-set against the metadata store, never against the cache.
//!
//! Transaction conditions prevent two races:
//!
//! - A namespace is removed only after its record is marked `deleted`, and topic creation compares the
//!   revision of that record ([`Namespaces::creation_guard`]). So no topic can be created in a namespace that
//!   is being deleted.
//! - Creating a namespace rewrites the tenant's record, and deleting a tenant compares the revision of that
//!   record. So the deletion cannot miss a new namespace.

pub(crate) mod acl_records;
pub(crate) mod backup_holds;
mod bootstrap;
pub(crate) mod boundaries;
mod caches;
mod cas;
pub(crate) mod cluster_records;
pub(crate) mod deletions;
pub(crate) mod incarnations;
pub(crate) mod login_records;
pub(crate) mod metadata_quota;
pub(crate) mod non_persistent;
pub(crate) mod placement_records;
pub(crate) mod quota_records;
pub(crate) mod restores;
pub(crate) mod secret_records;
pub(crate) mod settings;
pub(crate) mod sweep;
pub(crate) mod tables;
pub(crate) mod topics;

use self::acl_records::AclRecords;
use self::bootstrap::create_builtin;
use self::boundaries::Boundaries;
use self::caches::Caches;
use self::cas::{ATTEMPTS, Charge, Step};
use self::cluster_records::ClusterRecords;
use self::incarnations::Incarnations;
use self::login_records::LoginRecords;
use self::metadata_quota::{MetadataQuota, MetadataUsage};
use self::placement_records::PlacementRecords;
use self::quota_records::QuotaRecords;
use self::secret_records::SecretRecords;
use self::settings::SettingRecords;
use self::sweep::{Deleted, Sweeper};
use crate::changes::{Feed, Scope};
use crate::codec::{decode, encode};
use crate::creation::Defaults;
use crate::error::NamespaceError;
use crate::policies::{Policies, Tenant};
use crate::policy_values::BundlesData;
use crate::secrets::SecretKeys;
use futures::future::BoxFuture;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::registry::settings::Affinity;
use geminga_common::keyed_lock::KeyedLock;
use geminga_common::metadata::cluster_level::{self, Level};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn};
use geminga_common::names::{NamespaceName, TenantName};
use geminga_common::tasks::TaskGroup;
use geminga_common::watched_files::Watched;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// How long the deletion of a namespace waits for its sweep, which needs the bookies.
const SWEEP_WAIT: Duration = Duration::from_secs(5);

/// The registry of tenants, namespaces, policies and partition counts. Cheap to clone.
#[derive(Clone)]
pub struct Namespaces {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    store: Arc<dyn MetadataStore>,
    keys: Keys,
    defaults: Defaults,
    caches: Arc<Caches>,
    sweepers: Mutex<Vec<Weak<dyn Sweeper>>>,
    /// Locks by tenant name, which serialize topic creation where a namespace or tenant has a topic limit. As in Pulsar,
    /// several brokers can together exceed it.
    pub(crate) limit_locks: KeyedLock,
    /// Locks by topic name, which serialize explicit requests to create a topic.
    pub(crate) creation_locks: KeyedLock,
    /// Locks by key or key prefix, so that this broker's changes queue instead of conflicting.
    record_locks: KeyedLock,
    metadata_usage: MetadataUsage,
    secret_keys: OnceLock<Arc<Watched<SecretKeys>>>,
}

impl Namespaces {
    /// Loads all records and starts the tasks that watch them.
    ///
    /// # Errors
    /// Fails if the metadata store is unavailable.
    pub fn start(
        store: Arc<dyn MetadataStore>,
        defaults: Defaults,
        tasks: &TaskGroup,
    ) -> BoxFuture<'_, Result<Self, NamespaceError>> {
        Box::pin(async move {
            let keys = Keys::new(&defaults.cluster);
            let caches = Caches::start(&store, &keys, tasks).await?;
            let inner = Arc::new(Inner {
                store,
                keys,
                defaults,
                caches,
                sweepers: Mutex::default(),
                limit_locks: KeyedLock::default(),
                creation_locks: KeyedLock::default(),
                record_locks: KeyedLock::default(),
                metadata_usage: MetadataUsage::default(),
                secret_keys: OnceLock::new(),
            });
            Ok(Self { inner })
        })
    }

    /// Creates `public/default` and `pulsar/system` in one transaction, unless they exist. One whose
    /// deletion was interrupted waits for a call after the sweepers are registered.
    ///
    /// # Errors
    /// Metadata errors.
    pub fn bootstrap(&self) -> BoxFuture<'_, Result<(), NamespaceError>> {
        Box::pin(create_builtin(self))
    }

    /// Whether the namespaces of [`Self::bootstrap`] exist.
    #[must_use]
    pub fn is_bootstrapped(&self) -> bool {
        bootstrap::builtin_namespaces().iter().all(|name| self.policies(name).is_some())
    }

    /// The broker-level defaults.
    #[must_use]
    pub fn defaults(&self) -> &Defaults {
        &self.inner.defaults
    }

    /// Returns a receiver that is notified when records change, so that topics can reload their policies.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.caches().subscribe()
    }

    /// Like [`Self::changes`], with the scope of each change.
    #[must_use]
    pub fn changed_scopes(&self) -> &Feed<Scope> {
        &self.caches().scopes
    }

    /// Returns a receiver that is notified when a namespace is deleted.
    #[must_use]
    pub fn deletions(&self) -> watch::Receiver<()> {
        self.caches().namespace_deletions.subscribe()
    }

    /// The lifetimes of namespaces and topics.
    #[must_use]
    pub fn incarnations(&self) -> Incarnations<'_> {
        Incarnations(self)
    }

    /// Tenant quotas and resource groups.
    #[must_use]
    pub fn quotas(&self) -> QuotaRecords<'_> {
        QuotaRecords(self)
    }

    /// The quotas for the bytes of metadata.
    #[must_use]
    pub fn metadata_quota(&self) -> MetadataQuota<'_> {
        MetadataQuota(self)
    }

    /// The access control lists.
    #[must_use]
    pub fn acls(&self) -> AclRecords<'_> {
        AclRecords(self)
    }

    /// The encryption of secrets.
    #[must_use]
    pub fn secrets(&self) -> SecretRecords<'_> {
        SecretRecords(self)
    }

    /// Users and revoked tokens.
    #[must_use]
    pub fn logins(&self) -> LoginRecords<'_> {
        LoginRecords(self)
    }

    /// The other clusters.
    #[must_use]
    pub fn clusters(&self) -> ClusterRecords<'_> {
        ClusterRecords(self)
    }

    /// The dynamic broker settings.
    #[must_use]
    pub fn settings(&self) -> SettingRecords<'_> {
        SettingRecords(self)
    }

    /// The bundle boundaries of namespaces.
    #[must_use]
    pub fn boundaries(&self) -> Boundaries<'_> {
        Boundaries(self)
    }

    /// Isolation policies, failure domains and anti-affinity groups.
    #[must_use]
    pub fn placement(&self) -> PlacementRecords<'_> {
        PlacementRecords(self)
    }

    pub(crate) fn store(&self) -> &dyn MetadataStore {
        &*self.inner.store
    }

    pub(crate) fn caches(&self) -> &Caches {
        &self.inner.caches
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.inner.keys
    }

    /// Reads whether the cluster has reached a level.
    pub(crate) async fn has_level(&self, needed: Level) -> Result<bool, MetaError> {
        let level = cluster_level::read(self.store(), self.keys()).await;
        Ok(level.map_err(|error| MetaError::Unavailable(error.to_string()))? >= needed)
    }

    /// Counts the growth of a record against its tenant's quota.
    pub(crate) fn charge<'a>(&'a self, tenant: &'a TenantName) -> Charge<'a> {
        Charge { quota: self.metadata_quota(), tenant, free_bytes: 0 }
    }

    /// The policies a new namespace starts with.
    #[must_use]
    pub fn initial_policies(&self) -> Policies {
        Policies {
            replication_clusters: [self.defaults().cluster.clone()].into(),
            bundles: BundlesData::equal(self.defaults().bundles),
            ..Policies::default()
        }
    }

    /// All tenants, in name order.
    #[must_use]
    pub fn tenants(&self) -> Vec<TenantName> {
        self.caches()
            .tenants
            .collect_under(&self.keys().tenants_prefix(), |key, _| self.keys().tenant_of_key(key))
    }

    /// A tenant's record.
    #[must_use]
    pub fn tenant(&self, tenant: &TenantName) -> Option<Arc<Tenant>> {
        self.caches().tenants.get(&self.keys().tenant(tenant))
    }

    /// Creates a tenant.
    ///
    /// # Errors
    /// The tenant already exists, or a metadata error.
    pub async fn create_tenant(&self, tenant: &TenantName, record: &Tenant) -> Result<(), NamespaceError> {
        let key = self.keys().tenant(tenant);
        let has_default_quota = self.has_level(Level::TENANT_ISOLATION).await?;
        let value = encode(&Tenant { has_default_quota, ..record.clone() });
        let applied = cas::update(self.store(), &key, &mut |found| match found {
            Some(_) => Err(NamespaceError::TenantExists(tenant.clone())),
            None => {
                let compares = vec![Compare::Absent(key.clone())];
                Ok(Step::Write(
                    Txn { compares, ops: vec![Op::put(key.clone(), value.clone())] },
                    Some(value.clone()),
                ))
            }
        })
        .await?;
        self.caches().tenants.apply(&key, applied);
        self.caches().notify();
        Ok(())
    }

    /// Replaces a tenant's record.
    ///
    /// # Errors
    /// The tenant does not exist, or a metadata error.
    pub async fn update_tenant(&self, tenant: &TenantName, record: &Tenant) -> Result<(), NamespaceError> {
        let key = self.keys().tenant(tenant);
        let applied = cas::update(self.store(), &key, &mut |found| {
            let found = found.ok_or_else(|| NamespaceError::TenantNotFound(tenant.clone()))?;
            let has_default_quota = decode::<Tenant>(&found.value)?.has_default_quota;
            Ok(Step::replace(&key, Some(&found), &Tenant { has_default_quota, ..record.clone() }))
        })
        .await?;
        self.caches().tenants.apply(&key, applied);
        self.caches().notify();
        Ok(())
    }

    /// Deletes a tenant that has no namespaces, with its quota and its users.
    ///
    /// # Errors
    /// The tenant does not exist or has namespaces, or a metadata error.
    pub async fn delete_tenant(&self, tenant: &TenantName) -> Result<(), NamespaceError> {
        let key = self.keys().tenant(tenant);
        for _ in 0..ATTEMPTS {
            let found = self.store().get(&key).await?;
            let found = found.ok_or_else(|| NamespaceError::TenantNotFound(tenant.clone()))?;
            // List the namespaces only after reading the tenant: a namespace created after that read changes
            // the tenant's revision, which fails the transaction.
            if !self.store().list_keys(&self.keys().namespaces_prefix(tenant), None, 1).await?.is_empty() {
                return Err(NamespaceError::TenantNotEmpty(tenant.clone()));
            }
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            if !self.logins().delete_users(tenant, &compares).await? {
                continue;
            }
            let quota_key = self.keys().tenant_quota(tenant);
            let txn = Txn { compares, ops: vec![Op::delete(key.clone()), Op::delete(quota_key.clone())] };
            if let Some(applied) = cas::commit(self.store(), &key, txn, None).await? {
                self.metadata_quota().forget(tenant);
                self.caches().quotas.apply(&quota_key, applied.clone());
                self.caches().tenants.apply(&key, applied);
                self.caches().notify();
                return Ok(());
            }
        }
        Err(NamespaceError::Conflict)
    }

    /// The namespaces of a tenant, in name order.
    #[must_use]
    pub fn namespaces_of(&self, tenant: &TenantName) -> Vec<NamespaceName> {
        let prefix = self.keys().namespaces_prefix(tenant);
        self.caches().namespaces.collect_under(&prefix, |key, _| self.keys().namespace_of_key(key))
    }

    /// Like [`Self::namespaces_of`], from the metadata store.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn load_namespaces_of(
        &self,
        tenant: &TenantName,
    ) -> Result<Vec<NamespaceName>, NamespaceError> {
        self.caches().namespaces.reload(self.store(), &self.keys().namespaces_prefix(tenant)).await?;
        Ok(self.namespaces_of(tenant))
    }

    /// All namespaces, in name order.
    #[must_use]
    pub fn all_namespaces(&self) -> Vec<NamespaceName> {
        let prefix = self.keys().all_namespaces_prefix();
        self.caches().namespaces.collect_under(&prefix, |key, _| self.keys().namespace_of_key(key))
    }

    /// A namespace's policies.
    #[must_use]
    pub fn policies(&self, namespace: &NamespaceName) -> Option<Arc<Policies>> {
        self.caches().namespaces.get(&self.keys().namespace(namespace))
    }

    /// The quorum of each persistence policy of a namespace or topic, with its `tenant/namespace`.
    #[must_use]
    pub fn quorums(&self) -> Vec<(String, QuorumSpec)> {
        let entry = |path: &str, policy: Option<&crate::Persistence>| {
            let quorum = policy?.quorum()?;
            Some((path.split('/').take(2).collect::<Vec<_>>().join("/"), quorum))
        };
        let caches = self.caches();
        let prefix = self.keys().all_namespaces_prefix();
        let mut all = caches
            .namespaces
            .collect_under(&prefix, |key, it| entry(&key[prefix.len()..], it.persistence.as_ref()));
        let prefix = self.keys().all_topic_settings_prefix();
        all.extend(
            caches.topics.collect_under(&prefix, |key, it| {
                entry(&key[prefix.len()..], it.policies.persistence.as_ref())
            }),
        );
        all
    }

    /// The policies of a namespace that exists and is not being deleted.
    ///
    /// # Errors
    /// The namespace does not exist or is being deleted.
    pub fn live_policies(&self, namespace: &NamespaceName) -> Result<Arc<Policies>, NamespaceError> {
        match self.policies(namespace) {
            None => Err(NamespaceError::NamespaceNotFound(namespace.clone())),
            Some(policies) if policies.deleted => Err(NamespaceError::NamespaceDeleting(namespace.clone())),
            Some(policies) => Ok(policies),
        }
    }

    /// Returns the condition that a transaction must include to create a topic. It prevents creation in a
    /// namespace that is being deleted. If the condition fails, the policies have changed: get a new one and
    /// retry.
    ///
    /// # Errors
    /// The namespace does not exist or is being deleted, or a metadata error.
    pub async fn creation_guard(&self, namespace: &NamespaceName) -> Result<Compare, NamespaceError> {
        let key = self.keys().namespace(namespace);
        let found = self.store().get(&key).await?;
        let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(namespace.clone()))?;
        if decode::<Policies>(&found.value)?.deleted {
            return Err(NamespaceError::NamespaceDeleting(namespace.clone()));
        }
        Ok(Compare::ModRevision(key, found.mod_revision))
    }

    /// Creates a namespace with a new incarnation, after freeing the state of a deleted one of its name.
    ///
    /// # Errors
    /// The tenant does not exist, the namespace already exists, or a metadata error.
    pub async fn create_namespace(
        &self,
        name: &NamespaceName,
        policies: &Policies,
    ) -> Result<(), NamespaceError> {
        let key = self.keys().namespace(name);
        let tenant_key = self.keys().tenant(name.tenant());
        let _only_creation =
            self.inner.record_locks.lock(&self.keys().namespaces_prefix(name.tenant())).await;
        for _ in 0..ATTEMPTS {
            let tenant = self.store().get(&tenant_key).await?;
            let tenant = tenant.ok_or_else(|| NamespaceError::TenantNotFound(name.tenant().clone()))?;
            if self.store().get(&self.keys().restore(name)).await?.is_some() {
                return Err(NamespaceError::Refused(restores::UNFINISHED));
            }
            if self.store().get(&key).await?.is_some() {
                return Err(NamespaceError::NamespaceExists(name.clone()));
            }
            // The tenant's revision also proves that no namespace was created since these checks.
            self.quotas().check_new_namespace(name).await?;
            let incarnation = self.incarnations().prepare_namespace(name).await?;
            let bounds_sessions = self.has_level(Level::MIGRATION).await?;
            let value = encode(&Policies { incarnation, bounds_sessions, ..policies.clone() });
            let _admitted = self.charge(name.tenant()).admit(&key, None, Some(value.len())).await?;
            if !self.acls().of(name).is_empty() {
                // The watch has not yet reported that the sweep has deleted the ACLs of an earlier namespace.
                self.acls().refresh(name).await?;
            }
            let compares = vec![
                Compare::ModRevision(tenant_key.clone(), tenant.mod_revision),
                Compare::Absent(key.clone()),
                Compare::Absent(self.keys().restore(name)),
            ];
            let ops =
                vec![Op::put(tenant_key.clone(), tenant.value.clone()), Op::put(key.clone(), value.clone())];
            if let Some(applied) =
                cas::commit(self.store(), &key, Txn { compares, ops }, Some(value.clone())).await?
            {
                self.caches().namespaces.apply(&key, applied);
                self.caches().notify();
                return Ok(());
            }
        }
        Err(NamespaceError::Conflict)
    }

    /// Changes a namespace's policies by compare-and-set; `change` may run several times.
    ///
    /// # Errors
    /// The error from `change`, the namespace does not exist, or a metadata error.
    pub async fn update_policies(
        &self,
        name: &NamespaceName,
        mut change: impl FnMut(&mut Policies) -> Result<(), NamespaceError> + Send,
    ) -> Result<(), NamespaceError> {
        self.change_policies(name, Some(self.charge(name.tenant())), &mut change).await
    }

    fn change_policies<'a>(
        &'a self,
        name: &'a NamespaceName,
        charge: Option<Charge<'a>>,
        change: &'a mut (dyn FnMut(&mut Policies) -> Result<(), NamespaceError> + Send),
    ) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            let key = self.keys().namespace(name);
            let _only_change = self.inner.record_locks.lock(&key).await;
            let applied = cas::update_within(self.store(), &key, charge, &mut |found| {
                let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(name.clone()))?;
                let before: Policies = decode(&found.value)?;
                let mut after = before.clone();
                change(&mut after)?;
                Ok(if after == before { Step::Unchanged } else { Step::replace(&key, Some(&found), &after) })
            })
            .await?;
            self.caches().namespaces.apply(&key, applied);
            self.caches().notify();
            Ok(())
        })
    }

    /// Deletes a namespace that has no topics. It marks the namespace as deleted, checks for topics again, and then
    /// either removes the record or clears the mark.
    ///
    /// # Errors
    /// The namespace does not exist or has topics, or a metadata error. After a metadata error the mark may
    /// remain; call again to finish the deletion.
    pub async fn delete_namespace(&self, name: &NamespaceName) -> Result<(), NamespaceError> {
        let mark = async |is_deleted: bool| {
            let mut change = |policies: &mut Policies| {
                policies.deleted = is_deleted || policies.deletion_decided;
                Ok(())
            };
            self.change_policies(name, None, &mut change).await
        };
        // Clients would take even a short mark for the end of their namespace.
        if !self.has_topics(name).await? {
            mark(true).await?;
            if !self.has_topics(name).await? {
                // A concurrent deletion may have found a topic and cleared the mark.
                let is_removed = self.remove_namespace(name, &|policies| policies.deleted).await?;
                return if is_removed {
                    Ok(())
                } else {
                    Err(NamespaceError::NamespaceNotEmpty(name.clone()))
                };
            }
        }
        mark(false).await?;
        Err(NamespaceError::NamespaceNotEmpty(name.clone()))
    }

    /// Removes the record of an empty namespace and sweeps it, if `is_marked` accepts the record.
    async fn remove_namespace(
        &self,
        name: &NamespaceName,
        is_marked: &(dyn Fn(&Policies) -> bool + Sync),
    ) -> Result<bool, NamespaceError> {
        let key = self.keys().namespace(name);
        let deleted = Deleted::Namespace(name.clone());
        let tombstone = self.incarnations().tombstone(&deleted);
        let mut is_removed = false;
        let applied = cas::update(self.store(), &key, &mut |found| {
            let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(name.clone()))?;
            is_removed = is_marked(&decode(&found.value)?);
            if !is_removed {
                return Ok(Step::Unchanged);
            }
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            let affinity = Affinity::key(self.keys(), &name.to_string());
            let ops = [Op::delete(key.clone()), Op::delete(affinity)].into_iter().chain(tombstone.clone());
            Ok(Step::Write(Txn { compares, ops: ops.collect() }, None))
        })
        .await?;
        if is_removed {
            self.caches().namespaces.apply(&key, applied);
            self.caches().notify();
            let _maintenance_retries =
                tokio::time::timeout(SWEEP_WAIT, self.incarnations().sweep(deleted)).await;
        }
        Ok(is_removed)
    }

    /// Whether the namespace has topics, including partitioned topics. Reads the metadata store, because the
    /// cache may not yet have a topic that another broker just created.
    async fn has_topics(&self, name: &NamespaceName) -> Result<bool, NamespaceError> {
        let keys = self.keys();
        for prefix in
            [keys.topics_prefix(name), keys.partitioned_prefix(name), keys.non_persistent_prefix(name)]
        {
            if !self.store().list_keys(&prefix, None, 1).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The cluster's key layout, for transactions that also involve this registry's records.
    #[must_use]
    pub fn cluster_keys(&self) -> &Keys {
        &self.inner.keys
    }

    /// The underlying metadata store.
    #[must_use]
    pub fn metadata(&self) -> Arc<dyn MetadataStore> {
        self.inner.store.clone()
    }
}
