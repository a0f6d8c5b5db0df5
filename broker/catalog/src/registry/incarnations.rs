//! Keeps a new namespace or topic apart from the deleted ones of its name.

use super::Namespaces;
use super::cas::ATTEMPTS;
use super::sweep::{self, Deleted, Sweeper};
use crate::changes::{Changes, Feed};
use crate::error::NamespaceError;
use futures::future::{BoxFuture, try_join_all};
use geminga_common::metadata::{Compare, MetaError, Op, Txn, list_all_keys};
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use tokio_util::sync::CancellationToken;

/// The lifetimes of namespaces and topics.
///
/// A deletion writes a tombstone, a sweep frees the state under the name, and a creation first completes that sweep.
/// All state under the name of an existing namespace or topic therefore belongs to its current incarnation.
///
/// A namespace's incarnation is at least as high as every ownership epoch of its predecessors, and its own epochs
/// start above it. State that carries an epoch thus also carries the incarnation. A namespace that was
/// deleted below cluster level 7 has left its epoch counters instead of a tombstone.
#[derive(Clone, Copy)]
pub struct Incarnations<'a>(pub(crate) &'a Namespaces);

impl<'a> Incarnations<'a> {
    /// A namespace's incarnation; 0 if it has none stored.
    #[must_use]
    pub fn of(self, namespace: &NamespaceName) -> u64 {
        self.0.policies(namespace).and_then(|it| it.incarnation).unwrap_or(0)
    }

    /// A token that is cancelled when the namespace's current incarnation ends, or already if there is none. A deletion
    /// that has only begun does not count, because it may fail.
    #[must_use]
    pub fn lifetime(self, namespace: &NamespaceName) -> CancellationToken {
        self.0.caches().lifetimes.lock().get(namespace).map(CancellationToken::child_token).unwrap_or_else(
            || {
                let ended = CancellationToken::new();
                ended.cancel();
                ended
            },
        )
    }

    /// Adds a step to every sweep. A process without sweepers, such as `rebuild`, frees nothing: what it creates adopts
    /// the state under its name.
    pub fn register(self, sweeper: Weak<dyn Sweeper>) {
        self.0.inner.sweepers.lock().push(sweeper);
    }

    /// The tenants that are deleted.
    #[must_use]
    pub fn deleted_tenants(self) -> &'a Feed<TenantName> {
        &self.0.caches().deleted_tenants
    }

    /// Returns the names that have tombstones now, and later each one that is deleted.
    #[must_use]
    pub fn deleted(self) -> Arc<Changes<Deleted>> {
        let changes = Arc::<Changes<_>>::default();
        let caches = self.0.caches();
        caches.deleted.forward(&changes, |it| Some(it.clone()));
        changes.extend(caches.tombstones.collect_under("", |key, _| Deleted::of_key(self.0.keys(), key)));
        changes
    }

    /// The namespaces, existing or not, that have cursor logs, topic policies or schemas. It lists all of their keys.
    pub async fn with_state(self) -> Result<BTreeSet<NamespaceName>, MetaError> {
        let keys = self.0.keys();
        let mut found = BTreeSet::new();
        for prefix in
            [keys.all_cursor_logs_prefix(), keys.all_topic_settings_prefix(), keys.all_schemas_prefix()]
        {
            let listed = list_all_keys(self.0.store(), &prefix).await?;
            found.extend(listed.iter().filter_map(|it| keys.namespace_in_key(&it.key)));
        }
        Ok(found)
    }

    /// Whether the caches show that [`Self::sweep`] may have work.
    #[must_use]
    pub fn may_need_sweep(self, deleted: &Deleted) -> bool {
        self.0.caches().tombstones.get(&deleted.key(self.0.keys())).is_some()
            || matches!(deleted, Deleted::Namespace(name) if self.0.policies(name).is_none())
    }

    /// Frees the state of a namespace that does not exist, or of a topic that has a tombstone. Any broker may call it
    /// at any time, and may cancel it.
    pub fn sweep(self, deleted: Deleted) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move { sweep::run(self.0, &deleted, false).await })
    }

    /// Like [`Self::sweep`], for a topic that the caller has just deleted, with or without a tombstone. Does nothing for a
    /// partition, because the state belongs to its partitioned topic.
    pub fn finish_deletion(self, topic: &'a TopicName) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            if topic.partition_index().is_some() {
                return Ok(());
            }
            sweep::run(self.0, &Deleted::Topic(topic.clone()), true).await
        })
    }

    /// The write that belongs in the transaction of a deletion.
    pub(super) fn tombstone(self, deleted: &Deleted) -> Option<Op> {
        let is_persistent = !matches!(deleted, Deleted::Topic(topic) if !topic.is_persistent());
        is_persistent.then(|| Op::put(deleted.key(self.0.keys()), ""))
    }

    /// Completes an earlier deletion of a topic. Returns a condition for the transaction that creates it.
    pub(super) async fn prepare_topic(self, topic: &TopicName) -> Result<Compare, NamespaceError> {
        if topic.partition_index().is_none() {
            self.sweep(Deleted::Topic(topic.clone())).await?;
        }
        Ok(Compare::Absent(self.0.keys().deleted_topic(topic)))
    }

    /// Completes an earlier deletion of a namespace, and returns the incarnation of the next one.
    pub(super) async fn prepare_namespace(self, name: &NamespaceName) -> Result<Option<u64>, NamespaceError> {
        for _ in 0..ATTEMPTS {
            if !self.has_state(name).await? {
                return Ok(self.next().await?.or(Some(0)));
            }
            if self.0.store().get(&self.0.keys().namespace(name)).await?.is_some() {
                return Err(NamespaceError::NamespaceExists(name.clone()));
            }
            if !self.has_sweepers() || self.0.has_topics(name).await? {
                return Ok(None);
            }
            self.sweep(Deleted::Namespace(name.clone())).await?;
        }
        Err(NamespaceError::Conflict)
    }

    pub(super) fn has_sweepers(self) -> bool {
        !self.0.inner.sweepers.lock().is_empty()
    }

    /// Whether a namespace has any key that a sweep would delete.
    pub(super) async fn has_state(self, name: &NamespaceName) -> Result<bool, MetaError> {
        let store = self.0.store();
        let keys = self.0.keys();
        let prefixes = [
            keys.bundles_prefix(name),
            keys.cursor_logs_prefix(name),
            keys.topic_settings_prefix(name),
            keys.schemas_prefix(name),
            keys.subjects_prefix(name),
            keys.acls_prefix(name),
        ];
        let listings: Vec<_> = prefixes.iter().map(|prefix| store.list_keys(prefix, None, 1)).collect();
        Ok(try_join_all(listings).await?.iter().any(|keys| !keys.is_empty())
            || store.get(&keys.deleted_namespace(name)).await?.is_some())
    }

    /// The incarnation that new namespaces get; `None` until a namespace has been swept.
    pub(super) async fn next(self) -> Result<Option<u64>, MetaError> {
        let stored = self.0.store().get(&self.0.keys().incarnation()).await?;
        let number = stored.map(|it| it.value[..].try_into().map(u64::from_be_bytes)).transpose();
        number.map_err(|_| MetaError::Invalid("the key `incarnation` is corrupt"))
    }

    /// Gives later namespaces at least this incarnation.
    pub async fn raise(self, to: u64) -> Result<(), MetaError> {
        let key = self.0.keys().incarnation();
        let value = to.to_be_bytes().to_vec();
        let compares = vec![Compare::ValueBelow(key.clone(), value.clone().into())];
        self.0.store().txn(Txn { compares, ops: vec![Op::put(key, value)] }).await.map(drop)
    }
}
