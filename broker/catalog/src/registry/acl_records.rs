//! Stores ACLs. From cluster level 8 on, each new one is a record of its own, so that adding it costs the same however many
//! there are. Older ones stay in the namespace's record until they are removed.
//!
//! Other brokers see the records of one change one by one. So denials are added first and removed last, and an ACL is
//! removed only after its replacement was added.

use super::Namespaces;
use super::cas::ATTEMPTS;
use crate::codec::encode;
use crate::error::NamespaceError;
use crate::name_pattern::Classes;
use crate::namespace_acls::NamespaceAcls;
use crate::policies::Policies;
use crate::record_cache::{RecordCache, WriteResult};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_api::acls::Acl;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, Op, TXN_OPS_MAX, Txn, TxnOutcome};
use geminga_common::names::NamespaceName;
use parking_lot::RwLock;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

/// The ACLs of the namespaces that have any. It follows both caches.
#[derive(Default)]
pub(crate) struct AclIndex(RwLock<HashMap<NamespaceName, Arc<NamespaceAcls>>>);

impl AclIndex {
    pub(super) fn follow(
        self: &Arc<Self>,
        keys: &Keys,
        namespaces: &RecordCache<Policies>,
        acls: &RecordCache<Acl>,
    ) {
        let index = self.clone();
        let own_keys = keys.clone();
        namespaces.observe(move |key, old, new| {
            let [old, new] = [old, new].map(|record| record.map_or(&[][..], |it| it.acls.all()));
            if let Some(namespace) = own_keys.namespace_of_key(key).filter(|_| old != new) {
                let gone = old.iter().filter(|acl| new.binary_search(acl).is_err());
                let added = new.iter().filter(|acl| old.binary_search(acl).is_err());
                index.update(namespace, gone, added, Classes::Unicode);
            }
        });
        let index = self.clone();
        let own_keys = keys.clone();
        acls.observe(move |key, old, new| {
            if let Some(namespace) = own_keys.namespace_of_acl_key(key).filter(|_| old != new) {
                index.update(namespace, old.into_iter(), new.into_iter(), Classes::Ascii);
            }
        });
    }

    fn update<'a>(
        &self,
        namespace: NamespaceName,
        gone: impl Iterator<Item = &'a Acl>,
        added: impl Iterator<Item = &'a Acl>,
        classes: Classes,
    ) {
        let mut index = self.0.write();
        let acls = Arc::make_mut(index.entry(namespace.clone()).or_default());
        gone.for_each(|acl| acls.remove(acl));
        added.for_each(|acl| acls.add(acl, classes));
        if acls.is_empty() {
            index.remove(&namespace);
        }
    }
}

/// Selects ACLs to remove.
#[derive(Clone, Copy)]
pub struct AclSelection<'a> {
    /// If set, only this role's ACLs are read.
    pub role: Option<&'a str>,
    /// Decides for each of them.
    pub filter: &'a (dyn Fn(&Acl) -> bool + Sync),
}

impl AclSelection<'_> {
    fn includes(self, acl: &Acl) -> bool {
        self.role.is_none_or(|role| role == acl.role) && (self.filter)(acl)
    }
}

/// The effect of a change.
#[derive(Default)]
pub struct AclChange {
    /// The ACLs that did not exist before.
    pub added: Vec<Acl>,
    /// The ACLs that no longer exist.
    pub removed: Vec<Acl>,
    /// Whether the selection included any ACL, even one that was added again.
    pub has_selected: bool,
}

impl AclChange {
    fn plan(existing: &NamespaceAcls, wanted: &BTreeSet<Acl>, selection: Option<AclSelection<'_>>) -> Self {
        let selected: Vec<_> = selection
            .iter()
            .flat_map(|selection| existing.all().iter().filter(|acl| selection.includes(acl)))
            .collect();
        Self {
            added: wanted.iter().filter(|acl| !existing.contains(acl)).cloned().collect(),
            has_selected: !selected.is_empty(),
            removed: selected.into_iter().filter(|acl| !wanted.contains(acl)).cloned().collect(),
        }
    }
}

/// Access to the ACLs of a [`Namespaces`]. Reads are served from memory.
#[derive(Clone, Copy)]
pub struct AclRecords<'a>(pub(crate) &'a Namespaces);

impl<'a> AclRecords<'a> {
    /// A namespace's ACLs. Do not hold them for long: a change copies them if they are in use.
    #[must_use]
    pub fn of(self, namespace: &NamespaceName) -> Arc<NamespaceAcls> {
        static NONE: LazyLock<Arc<NamespaceAcls>> = LazyLock::new(Arc::default);
        self.0.caches().acl_index.0.read().get(namespace).unwrap_or(&NONE).clone()
    }

    /// Reads the records that another broker may just have changed.
    pub async fn refresh(self, namespace: &NamespaceName) -> Result<(), MetaError> {
        self.0.caches().acls.reload(self.0.store(), &self.0.keys().acls_prefix(namespace)).await
    }

    /// The classes that new patterns have.
    pub async fn classes(self) -> Result<Classes, MetaError> {
        Ok(if self.0.has_level(Level::TENANT_ISOLATION).await? { Classes::Ascii } else { Classes::Unicode })
    }

    /// Adds ACLs, and returns those that are new. The caller has checked their names and patterns.
    pub async fn add(
        self,
        namespace: &NamespaceName,
        acls: &BTreeSet<Acl>,
    ) -> Result<Vec<Acl>, NamespaceError> {
        Ok(self.change(namespace, acls, None).await?.added)
    }

    /// Removes ACLs, and returns them.
    pub async fn remove(
        self,
        namespace: &NamespaceName,
        selection: AclSelection<'_>,
    ) -> Result<Vec<Acl>, NamespaceError> {
        Ok(self.change(namespace, &BTreeSet::new(), Some(selection)).await?.removed)
    }

    /// Adds `wanted`, and removes the other ACLs of the selection. Past a limit it changes nothing. After a metadata error it
    /// may have made a part of the change, and can be repeated.
    pub fn change(
        self,
        namespace: &'a NamespaceName,
        wanted: &'a BTreeSet<Acl>,
        selection: Option<AclSelection<'a>>,
    ) -> BoxFuture<'a, Result<AclChange, NamespaceError>> {
        Box::pin(async move {
            let _only_change = self.0.inner.record_locks.lock(&self.0.keys().acls_prefix(namespace)).await;
            if self.0.has_level(Level::TENANT_ISOLATION).await? {
                self.change_records(namespace, wanted, selection).await
            } else {
                self.change_namespace(namespace, wanted, selection).await
            }
        })
    }

    async fn change_namespace(
        self,
        namespace: &NamespaceName,
        wanted: &BTreeSet<Acl>,
        selection: Option<AclSelection<'_>>,
    ) -> Result<AclChange, NamespaceError> {
        let mut change = AclChange::default();
        let update = self.0.update_policies(namespace, |policies| {
            let existing = NamespaceAcls::of_record(&policies.acls);
            change = AclChange::plan(&existing, wanted, selection);
            existing.check_change(&change.added, &change.removed, Classes::Unicode)?;
            change.removed.iter().for_each(|acl| policies.acls.remove_one(acl));
            change.added.iter().for_each(|acl| policies.acls.insert(acl.clone()));
            Ok(())
        });
        update.await.map(|()| change)
    }

    async fn change_records(
        self,
        namespace: &NamespaceName,
        wanted: &BTreeSet<Acl>,
        selection: Option<AclSelection<'_>>,
    ) -> Result<AclChange, NamespaceError> {
        let keys = self.0.keys();
        // Only the store can say whether the namespace's own record has an ACL.
        let has_older =
            self.0.policies(namespace).is_none_or(|it| wanted.iter().any(|acl| it.acls.contains(acl)));
        if selection.is_some() || has_older {
            self.0.caches().namespaces.refresh(self.0.store(), &keys.namespace(namespace)).await?;
        }
        if let Some(selection) = selection {
            let prefix = selection
                .role
                .map_or_else(|| keys.acls_prefix(namespace), |role| keys.acl(namespace, role, ""));
            self.0.caches().acls.reload(self.0.store(), &prefix).await?;
        }
        let policies = self.0.live_policies(namespace)?;
        let change = AclChange::plan(&self.of(namespace), wanted, selection);
        self.of(namespace).check_change(&change.added, &change.removed, Classes::Ascii)?;
        let bytes = |acls: &[Acl]| {
            acls.iter().map(|acl| self.key(namespace, acl).len() + encode(acl).len()).sum::<usize>()
        };
        let growth = bytes(&change.added).saturating_sub(bytes(&change.removed));
        let may_restrict = change.added.iter().filter(|acl| !acl.deny).count() <= change.removed.len();
        let _admitted = if may_restrict {
            self.0.metadata_quota().admit_restriction(namespace.tenant(), growth).await?
        } else {
            self.0.metadata_quota().admit(namespace.tenant(), growth).await?
        };

        // An ACL that seems to exist is written too, because another broker may just have removed it.
        let mut puts: Vec<_> = wanted.iter().filter(|acl| !policies.acls.contains(acl)).collect();
        puts.sort_by_key(|acl| !acl.deny);
        self.write(
            namespace,
            puts.into_iter().map(|acl| (self.key(namespace, acl), Some(encode(acl)))).collect(),
        )
        .await?;
        for is_denial in [false, true] {
            let removed: BTreeSet<_> = change.removed.iter().filter(|acl| acl.deny == is_denial).collect();
            self.write(namespace, removed.iter().map(|acl| (self.key(namespace, acl), None)).collect())
                .await?;
            if removed.iter().any(|acl| policies.acls.contains(acl)) {
                let remove = |policies: &mut Policies| {
                    policies.acls.remove(|acl| removed.contains(acl));
                    Ok(())
                };
                self.0.update_policies(namespace, remove).await?;
            }
        }
        Ok(change)
    }

    fn key(self, namespace: &NamespaceName, acl: &Acl) -> String {
        let hash: String =
            digest(&SHA256, &encode(acl)).as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        self.0.keys().acl(namespace, &acl.role, &hash)
    }

    /// Stores or deletes records in order.
    async fn write(
        self,
        namespace: &NamespaceName,
        writes: Vec<(String, Option<Bytes>)>,
    ) -> Result<(), NamespaceError> {
        for batch in writes.chunks(TXN_OPS_MAX - 1) {
            self.write_batch(namespace, batch).await?;
        }
        Ok(())
    }

    async fn write_batch(
        self,
        namespace: &NamespaceName,
        batch: &[(String, Option<Bytes>)],
    ) -> Result<(), NamespaceError> {
        let caches = self.0.caches();
        let namespace_key = self.0.keys().namespace(namespace);
        for _ in 0..ATTEMPTS {
            // With this order, the revision is not newer than the record that is checked.
            let revision = caches.namespaces.revision(&namespace_key).unwrap_or_default();
            self.0.live_policies(namespace)?;
            let ops = batch.iter().map(|(key, value)| match value {
                Some(value) => Op::put(key, value.clone()),
                None => Op::delete(key),
            });
            let txn = Txn {
                compares: vec![Compare::ModRevision(namespace_key.clone(), revision)],
                ops: ops.collect(),
            };
            match self.0.store().txn(txn).await {
                Ok(TxnOutcome::Committed(revision)) => {
                    for (key, value) in batch {
                        caches.acls.apply(key, WriteResult::Written(revision, value.clone()));
                    }
                    caches.notify();
                    return Ok(());
                }
                Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => {
                    caches.namespaces.refresh(self.0.store(), &namespace_key).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(NamespaceError::Conflict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{open, store};
    use geminga_api::acls::{Operation, PatternType, ResourceType};
    use geminga_common::metadata::list_all;
    use geminga_common::tasks::TaskGroup;

    const ALL: AclSelection<'static> = AclSelection { role: None, filter: &|_| true };

    fn acl(resource: ResourceType, name: &str) -> Acl {
        let name = name.to_owned();
        Acl {
            resource,
            pattern: PatternType::Literal,
            name,
            role: "a/role".into(),
            operation: Operation::Read,
            deny: false,
        }
    }

    async fn set_level(catalog: &Namespaces, level: Level) {
        let ops = vec![Op::put(catalog.keys().cluster_level(), level.encode())];
        catalog.store().txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    }

    #[tokio::test]
    async fn older_acls_keep_their_classes_and_are_removed_with_newer_ones() {
        let tasks = TaskGroup::new();
        let store = store();
        let catalog = open(&store, &tasks).await;
        let namespace = NamespaceName::public_default();
        let [older, newer] = [r"^\w+$", r"^\w*$"].map(|pattern| acl(ResourceType::Amqp, pattern));
        catalog.acls().add(&namespace, &[older.clone()].into()).await.unwrap();
        let revision = catalog.caches().namespaces.revision(&catalog.keys().namespace(&namespace));
        set_level(&catalog, Level::TENANT_ISOLATION).await;
        let added = catalog.acls().add(&namespace, &[older.clone(), newer.clone()].into()).await.unwrap();
        assert_eq!(added, std::slice::from_ref(&newer));
        assert_eq!(catalog.caches().namespaces.revision(&catalog.keys().namespace(&namespace)), revision);

        let stored = list_all(&*store, &catalog.keys().all_acls_prefix()).await.unwrap();
        assert_eq!(
            stored[0].key,
            "/geminga/c1/v1/acl/public/default/a%2Frole/e8d94dfa21447a55ef2481163b499382"
        );
        let other = open(&store, &tasks).await;
        let matches = |acl| other.acls().of(&namespace).pattern(acl).unwrap().is_match("grüße");
        assert_eq!([matches(&older), matches(&newer)], [Some(true), Some(false)]);
        assert_eq!(other.acls().remove(&namespace, ALL).await.unwrap().len(), 2);
        assert!(other.acls().of(&namespace).is_empty());
        assert!(open(&store, &tasks).await.acls().of(&namespace).is_empty());
    }

    #[tokio::test]
    async fn a_change_past_a_limit_stores_nothing() {
        for level in [Level::MINIMUM, Level::TENANT_ISOLATION] {
            let tasks = TaskGroup::new();
            let catalog = open(&store(), &tasks).await;
            set_level(&catalog, level).await;
            let namespace = NamespaceName::public_default();
            let long = |count| {
                (0..count).map(|number| acl(ResourceType::Topic, &format!("{number:01000}"))).collect()
            };
            let heavy = |count| {
                (0..count).map(|number| acl(ResourceType::Amqp, &format!("{number}{{4950}}"))).collect()
            };
            for (allowed, refused) in [(long(305), long(306)), (heavy(4), heavy(5))] {
                assert!(catalog.acls().add(&namespace, &refused).await.is_err());
                assert!(catalog.acls().of(&namespace).is_empty());
                assert_eq!(catalog.acls().add(&namespace, &allowed).await.unwrap().len(), allowed.len());
                assert!(catalog.acls().add(&namespace, &refused).await.is_err());
                // The ACLs that a change replaces do not count.
                let last = [refused.last().unwrap().clone()].into();
                catalog.acls().change(&namespace, &last, Some(ALL)).await.unwrap();
                assert_eq!(catalog.acls().remove(&namespace, ALL).await.unwrap(), Vec::from_iter(last));
            }
        }
    }
}
