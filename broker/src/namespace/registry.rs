//! [`Namespaces`]: tenants and namespaces over the metadata store. Look-ups are answered from memory without waiting; every
//! write is a compare-and-set against the store, never against the cache.
//!
//! Two races are closed by what transactions compare. A namespace is deleted only after its record says `deleted`, and
//! whoever creates a topic compares the record's revision ([`Namespaces::creation_guard`]): so no topic can appear in a
//! namespace that is going. A tenant's record is rewritten by every creation of a namespace, so its deletion, which compares
//! that revision, cannot miss one.

use super::bootstrap::create_builtin;
use super::caches::Caches;
use super::cas::{self, ATTEMPTS, Step};
use super::codec::{decode, encode};
use super::creation::Defaults;
use super::error::NamespaceError;
use super::parts::BundlesData;
use super::policies::{Policies, Tenant};
use super::turns::Turns;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetadataStore, Op, Txn};
use geminga_common::names::{NamespaceName, TenantName};
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use tokio::sync::watch;

/// The registry. Cheap to clone.
#[derive(Clone)]
pub struct Namespaces {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    store: Arc<dyn MetadataStore>,
    keys: Keys,
    defaults: Defaults,
    caches: Arc<Caches>,
    /// Keyed by namespace. Serializes topic creation in namespaces that have a topic limit.
    pub(super) limit_locks: Turns,
    /// Keyed by topic. Serializes explicit creation of a topic.
    pub(super) creation_locks: Turns,
}

impl Namespaces {
    /// Reads everything and follows it from then on.
    ///
    /// # Errors
    /// When the metadata store does not answer.
    pub async fn start(
        store: Arc<dyn MetadataStore>,
        defaults: Defaults,
        tasks: &TaskGroup,
    ) -> Result<Self, NamespaceError> {
        let keys = Keys::new(&defaults.cluster);
        let caches = Caches::start(&store, &keys, tasks).await?;
        let (limit_locks, creation_locks) = (Turns::default(), Turns::default());
        let inner = Arc::new(Inner { store, keys, defaults, caches, limit_locks, creation_locks });
        Ok(Self { inner })
    }

    /// Creates `public/default` and `pulsar/system` if they are not there, in one transaction.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn bootstrap(&self) -> Result<(), NamespaceError> {
        let (cluster, policies) = (&self.defaults().cluster, self.fresh_policies());
        create_builtin(self.store(), self.keys(), self.caches(), cluster, &policies).await
    }

    /// The broker's own rules.
    #[must_use]
    pub fn defaults(&self) -> &Defaults {
        &self.inner.defaults
    }

    /// Moves with every change this broker hears of: topics look their policies up again.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.caches().subscribe()
    }

    pub(super) fn store(&self) -> &dyn MetadataStore {
        &*self.inner.store
    }

    pub(super) fn caches(&self) -> &Caches {
        &self.inner.caches
    }

    pub(super) fn keys(&self) -> &Keys {
        &self.inner.keys
    }

    /// The policies a new namespace starts with.
    #[must_use]
    pub fn fresh_policies(&self) -> Policies {
        Policies {
            replication_clusters: [self.defaults().cluster.clone()].into(),
            bundles: BundlesData::equal(self.defaults().bundles),
            ..Policies::default()
        }
    }

    /// All tenants, in name order.
    #[must_use]
    pub fn tenants(&self) -> Vec<TenantName> {
        self.caches().tenants.below(&self.keys().tenants_prefix(), |key, _| self.keys().tenant_of_key(key))
    }

    /// A tenant's record.
    #[must_use]
    pub fn tenant(&self, tenant: &TenantName) -> Option<Arc<Tenant>> {
        self.caches().tenants.get(&self.keys().tenant(tenant))
    }

    /// Creates a tenant.
    ///
    /// # Errors
    /// When it is there already; metadata errors.
    pub async fn create_tenant(&self, tenant: &TenantName, record: &Tenant) -> Result<(), NamespaceError> {
        let (key, value) = (self.keys().tenant(tenant), encode(record));
        let applied = cas::retrying(self.store(), &key, &mut |found| match found {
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
        self.caches().tenants.applied(&key, applied);
        self.caches().notify();
        Ok(())
    }

    /// Replaces a tenant's record.
    ///
    /// # Errors
    /// When it is not there; metadata errors.
    pub async fn update_tenant(&self, tenant: &TenantName, record: &Tenant) -> Result<(), NamespaceError> {
        let (key, value) = (self.keys().tenant(tenant), encode(record));
        let applied = cas::retrying(self.store(), &key, &mut |found| {
            let found = found.ok_or_else(|| NamespaceError::TenantNotFound(tenant.clone()))?;
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            Ok(Step::Write(
                Txn { compares, ops: vec![Op::put(key.clone(), value.clone())] },
                Some(value.clone()),
            ))
        })
        .await?;
        self.caches().tenants.applied(&key, applied);
        self.caches().notify();
        Ok(())
    }

    /// Deletes a tenant without namespaces.
    ///
    /// # Errors
    /// When it is not there or has namespaces; metadata errors.
    pub async fn delete_tenant(&self, tenant: &TenantName) -> Result<(), NamespaceError> {
        let key = self.keys().tenant(tenant);
        for _ in 0..ATTEMPTS {
            let found = self.store().get(&key).await?;
            let found = found.ok_or_else(|| NamespaceError::TenantNotFound(tenant.clone()))?;
            // After the read above: whoever creates a namespace from here on moves the revision.
            if !self.store().list(&self.keys().namespaces_prefix(tenant), None, 1).await?.is_empty() {
                return Err(NamespaceError::TenantNotEmpty(tenant.clone()));
            }
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            let txn = Txn { compares, ops: vec![Op::delete(key.clone())] };
            if let Some(applied) = cas::attempt(self.store(), &key, txn, None).await? {
                self.caches().tenants.applied(&key, applied);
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
        self.caches().namespaces.below(&prefix, |key, _| self.keys().namespace_of_key(key))
    }

    /// All namespaces, in name order.
    #[must_use]
    pub fn all_namespaces(&self) -> Vec<NamespaceName> {
        let prefix = self.keys().all_namespaces_prefix();
        self.caches().namespaces.below(&prefix, |key, _| self.keys().namespace_of_key(key))
    }

    /// A namespace's policies.
    #[must_use]
    pub fn policies(&self, namespace: &NamespaceName) -> Option<Arc<Policies>> {
        self.caches().namespaces.get(&self.keys().namespace(namespace))
    }

    /// A namespace's policies, unless it is not there or going.
    ///
    /// # Errors
    /// When it is not there or being deleted.
    pub fn live_policies(&self, namespace: &NamespaceName) -> Result<Arc<Policies>, NamespaceError> {
        match self.policies(namespace) {
            None => Err(NamespaceError::NamespaceNotFound(namespace.clone())),
            Some(policies) if policies.deleted => Err(NamespaceError::NamespaceDeleting(namespace.clone())),
            Some(policies) => Ok(policies),
        }
    }

    /// What a transaction that creates a topic must compare, so that the topic cannot appear in a namespace that is being
    /// deleted. When the comparison fails the policies have changed meanwhile: ask again.
    ///
    /// # Errors
    /// When the namespace is not there or being deleted; metadata errors.
    pub async fn creation_guard(&self, namespace: &NamespaceName) -> Result<Compare, NamespaceError> {
        let key = self.keys().namespace(namespace);
        let found = self.store().get(&key).await?;
        let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(namespace.clone()))?;
        if decode::<Policies>(&found.value)?.deleted {
            return Err(NamespaceError::NamespaceDeleting(namespace.clone()));
        }
        Ok(Compare::ModRevision(key, found.mod_revision))
    }

    /// Creates a namespace.
    ///
    /// # Errors
    /// When its tenant is missing or it is there already; metadata errors.
    pub async fn create_namespace(
        &self,
        name: &NamespaceName,
        policies: &Policies,
    ) -> Result<(), NamespaceError> {
        let (key, tenant_key) = (self.keys().namespace(name), self.keys().tenant(name.tenant()));
        let value = encode(policies);
        for _ in 0..ATTEMPTS {
            let tenant = self.store().get(&tenant_key).await?;
            let tenant = tenant.ok_or_else(|| NamespaceError::TenantNotFound(name.tenant().clone()))?;
            let compares = vec![
                Compare::ModRevision(tenant_key.clone(), tenant.mod_revision),
                Compare::Absent(key.clone()),
            ];
            let ops =
                vec![Op::put(tenant_key.clone(), tenant.value.clone()), Op::put(key.clone(), value.clone())];
            if let Some(applied) =
                cas::attempt(self.store(), &key, Txn { compares, ops }, Some(value.clone())).await?
            {
                self.caches().namespaces.applied(&key, applied);
                self.caches().notify();
                return Ok(());
            }
            if self.store().get(&key).await?.is_some() {
                return Err(NamespaceError::NamespaceExists(name.clone()));
            }
        }
        Err(NamespaceError::Conflict)
    }

    /// Changes a namespace's policies by compare-and-set; `change` may run several times.
    ///
    /// # Errors
    /// What `change` answers; when the namespace is not there; metadata errors.
    pub async fn update_policies(
        &self,
        name: &NamespaceName,
        mut change: impl FnMut(&mut Policies) -> Result<(), NamespaceError> + Send,
    ) -> Result<(), NamespaceError> {
        let key = self.keys().namespace(name);
        let applied = cas::retrying(self.store(), &key, &mut |found| {
            let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(name.clone()))?;
            let before: Policies = decode(&found.value)?;
            let mut after = before.clone();
            change(&mut after)?;
            if after == before {
                return Ok(Step::Unchanged);
            }
            let value = encode(&after);
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            Ok(Step::Write(Txn { compares, ops: vec![Op::put(key.clone(), value.clone())] }, Some(value)))
        })
        .await?;
        self.caches().namespaces.applied(&key, applied);
        self.caches().notify();
        Ok(())
    }

    /// Deletes a namespace without topics: marks it, looks for topics, and removes it or takes the mark back.
    ///
    /// # Errors
    /// When it is not there or has topics; metadata errors (a namespace left marked is deleted by asking again).
    pub async fn delete_namespace(&self, name: &NamespaceName) -> Result<(), NamespaceError> {
        self.update_policies(name, |policies| {
            policies.deleted = true;
            Ok(())
        })
        .await?;
        if self.has_topics(name).await? {
            self.update_policies(name, |policies| {
                policies.deleted = false;
                Ok(())
            })
            .await?;
            return Err(NamespaceError::NamespaceNotEmpty(name.clone()));
        }
        let key = self.keys().namespace(name);
        let applied = cas::retrying(self.store(), &key, &mut |found| {
            let found = found.ok_or_else(|| NamespaceError::NamespaceNotFound(name.clone()))?;
            if !decode::<Policies>(&found.value)?.deleted {
                // Another deletion found a topic and took the mark back.
                return Err(NamespaceError::NamespaceNotEmpty(name.clone()));
            }
            let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
            Ok(Step::Write(Txn { compares, ops: vec![Op::delete(key.clone())] }, None))
        })
        .await?;
        self.caches().namespaces.applied(&key, applied);
        self.caches().notify();
        Ok(())
    }

    /// Whether the store has topics of a namespace, partitioned ones among them: the cache may not know yet what another broker has
    /// just created.
    async fn has_topics(&self, name: &NamespaceName) -> Result<bool, NamespaceError> {
        for prefix in [self.keys().topics_prefix(name), self.keys().partitioned_prefix(name)] {
            if !self.store().list(&prefix, None, 1).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The keys of the cluster, for transactions that also touch this registry's records.
    #[must_use]
    pub fn cluster_keys(&self) -> &Keys {
        &self.inner.keys
    }

    /// The store behind, for the schema registry and listings that share it.
    #[must_use]
    pub fn metadata(&self) -> Arc<dyn MetadataStore> {
        self.inner.store.clone()
    }
}
