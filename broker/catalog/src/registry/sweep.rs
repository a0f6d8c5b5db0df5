//! Frees the state of a deleted namespace or topic.
//!
//! No decision here rests on a cache. Every transaction requires that the name is unused and its tombstone unchanged,
//! so a late or repeated sweep cannot delete the state of a successor. The tombstone is removed last.

use super::Namespaces;
use super::cas::ATTEMPTS;
use super::non_persistent::existence_key;
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::policies::Policies;
use crate::record_cache::WriteResult;
use futures::future::BoxFuture;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{
    Compare, MetaError, Op, Revision, TXN_OPS_MAX, Txn, TxnOutcome, list_all_keys,
};
use geminga_common::names::{Domain, NamespaceName, TopicName};

/// The subject of a sweep.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Deleted {
    /// A namespace.
    Namespace(NamespaceName),
    /// A partitioned or non-partitioned topic.
    Topic(TopicName),
}

impl Deleted {
    /// The key of the tombstone.
    pub(super) fn key(&self, keys: &Keys) -> String {
        match self {
            Self::Namespace(name) => keys.deleted_namespace(name),
            Self::Topic(name) => keys.deleted_topic(name),
        }
    }

    pub(super) fn of_key(keys: &Keys, key: &str) -> Option<Self> {
        keys.deleted_topic_of_key(key)
            .map(Self::Topic)
            .or_else(|| keys.namespace_in_key(key).map(Self::Namespace))
    }

    /// The conditions under which nothing has this name.
    fn unused(&self, keys: &Keys) -> Vec<Compare> {
        match self {
            Self::Namespace(name) => [keys.namespace(name), keys.restore(name)].map(Compare::Absent).into(),
            Self::Topic(name) => {
                [existence_key(keys, name), keys.partitioned(name)].map(Compare::Absent).into()
            }
        }
    }
}

/// Frees state that the catalog does not know.
pub trait Sweeper: Send + Sync {
    /// Completes when the state is durably freed. Several brokers may run this at once, and a slow call may outlast
    /// the creation of a successor. So either write under [`Sweep::guard`], or list the items, call [`Sweep::check`],
    /// and free only those. [`NamespaceError::Conflict`] restarts the sweep.
    fn free<'a>(&'a self, sweep: &'a Sweep<'a>) -> BoxFuture<'a, Result<(), NamespaceError>>;
}

/// A sweep in progress.
pub struct Sweep<'a> {
    /// The catalog.
    pub namespaces: &'a Namespaces,
    /// The deleted namespace or topic.
    pub deleted: &'a Deleted,
    /// Conditions that hold only while there is no successor.
    pub guard: Vec<Compare>,
    /// Whether a tombstone is stored.
    pub has_tombstone: bool,
}

/// A topic without a tombstone is swept only if `is_just_deleted`, because schemas may be stored ahead of their topic.
pub(super) async fn run(
    namespaces: &Namespaces,
    deleted: &Deleted,
    is_just_deleted: bool,
) -> Result<(), NamespaceError> {
    for _ in 0..ATTEMPTS {
        match attempt(namespaces, deleted, is_just_deleted).await {
            Err(NamespaceError::Conflict | NamespaceError::Metadata(MetaError::Unknown(_))) => {}
            result => return result,
        }
    }
    Err(NamespaceError::Conflict)
}

async fn attempt(
    namespaces: &Namespaces,
    deleted: &Deleted,
    is_just_deleted: bool,
) -> Result<(), NamespaceError> {
    let key = deleted.key(namespaces.keys());
    let incarnations = namespaces.incarnations();
    let (unchanged, has_tombstone) = match namespaces.store().get(&key).await? {
        Some(tombstone) => (Compare::ModRevision(key.clone(), tombstone.mod_revision), true),
        None if matches!(deleted, Deleted::Topic(_)) && !is_just_deleted => return Ok(()),
        None => (Compare::Absent(key.clone()), false),
    };
    let outer = Sweep { namespaces, deleted, guard: vec![unchanged], has_tombstone };
    let sweep = outer.with(deleted.unused(namespaces.keys()));
    let is_due = incarnations.has_sweepers() && sweep.holds().await?;
    match deleted {
        Deleted::Namespace(name) if is_due => sweep.free_namespace(name).await?,
        Deleted::Topic(name) if is_due => sweep.free_topic(name).await?,
        // Without tombstones, a client can create the topic again before the sweep.
        Deleted::Topic(name) if is_just_deleted && incarnations.tombstone(deleted).is_none() => {
            outer.remove_grants(name).await?;
            namespaces.delete_topic_record(name).await?;
        }
        _ => {}
    }
    outer.commit(has_tombstone.then(|| Op::delete(key)).into_iter().collect()).await.map(drop)
}

impl Sweep<'_> {
    /// The same sweep with more conditions.
    #[must_use]
    pub fn with(&self, more: Vec<Compare>) -> Self {
        Self { guard: [self.guard.clone(), more].concat(), ..*self }
    }

    /// Writes under the guard. Fails with [`NamespaceError::Conflict`] unless it holds.
    pub async fn commit(&self, ops: Vec<Op>) -> Result<Revision, NamespaceError> {
        match self.namespaces.store().txn(Txn { compares: self.guard.clone(), ops }).await? {
            TxnOutcome::Committed(revision) => Ok(revision),
            TxnOutcome::CompareFailed => Err(NamespaceError::Conflict),
        }
    }

    /// Fails with [`NamespaceError::Conflict`] unless the guard holds.
    pub async fn check(&self) -> Result<(), NamespaceError> {
        self.commit(Vec::new()).await.map(drop)
    }

    async fn holds(&self) -> Result<bool, NamespaceError> {
        match self.check().await {
            Err(NamespaceError::Conflict) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Deletes all keys with a prefix.
    pub async fn delete_under(&self, prefix: &str) -> Result<(), NamespaceError> {
        for batch in list_all_keys(self.namespaces.store(), prefix).await?.chunks(TXN_OPS_MAX) {
            self.commit(batch.iter().map(|it| Op::delete(&it.key)).collect()).await?;
        }
        Ok(())
    }

    async fn run_sweepers(&self) -> Result<(), NamespaceError> {
        let sweepers = self.namespaces.inner.sweepers.lock().clone();
        for sweeper in sweepers {
            let stopped = || MetaError::Unavailable("the broker is shutting down".to_owned());
            sweeper.upgrade().ok_or_else(stopped)?.free(self).await?;
        }
        Ok(())
    }

    async fn free_namespace(&self, name: &NamespaceName) -> Result<(), NamespaceError> {
        let keys = self.namespaces.keys();
        let incarnations = self.namespaces.incarnations();
        let tombstone = incarnations.tombstone(self.deleted);
        // Only an empty namespace can be deleted. One with topics has lost its record, and still needs its cursors.
        if !incarnations.has_state(name).await? || self.namespaces.has_topics(name).await? {
            return Ok(());
        }
        if self.has_tombstone {
            incarnations.raise(incarnations.next().await?.unwrap_or(0) + 1).await?;
        } else if let Some(tombstone) = tombstone {
            // It was deleted below cluster level 7. Start again with a tombstone.
            self.commit(vec![tombstone]).await?;
            return Err(NamespaceError::Conflict);
        }
        self.run_sweepers().await?;
        for table in list_all_keys(self.namespaces.store(), &keys.tables_prefix(name)).await? {
            self.drop_table(&table.key).await?;
        }
        self.delete_under(&keys.schemas_prefix(name)).await?;
        self.delete_under(&keys.subjects_prefix(name)).await?;
        self.delete_under(&keys.acls_prefix(name)).await?;
        self.delete_under(&keys.aborted_copies_prefix(name)).await?;
        self.delete_under(&keys.topic_settings_prefix(name)).await
    }

    async fn free_topic(&self, topic: &TopicName) -> Result<(), NamespaceError> {
        let keys = self.namespaces.keys();
        self.remove_grants(topic).await?;
        let settings = keys.topic_settings(topic);
        if self.namespaces.store().get(&settings).await?.is_some() {
            let revision = self.commit(vec![Op::delete(&settings)]).await?;
            self.namespaces.caches().topics.apply(&settings, WriteResult::Written(revision, None));
        }
        self.drop_table(&keys.table(topic)).await?;
        // The topic of the same name in the other domain shares the schemas.
        let domain = if topic.is_persistent() { Domain::NonPersistent } else { Domain::Persistent };
        let other = TopicName::new(domain, topic.namespace().clone(), topic.local());
        let unshared = self.with(other.map(|it| Deleted::Topic(it).unused(keys)).unwrap_or_default());
        if unshared.holds().await? {
            let head = keys.schema(topic);
            unshared.commit(vec![Op::delete(&head)]).await?;
            unshared.with(vec![Compare::Absent(head.clone())]).delete_under(&format!("{head}/")).await?;
        }
        self.run_sweepers().await
    }

    async fn drop_table(&self, key: &str) -> Result<(), NamespaceError> {
        let Some(stored) = self.namespaces.store().get(key).await? else { return Ok(()) };
        let Txn { compares, ops } = super::tables::dropping(self.namespaces.keys(), &stored)?;
        let revision = self.with(compares).commit(ops).await?;
        self.namespaces.caches().tables.apply(key, WriteResult::Written(revision, None));
        Ok(())
    }

    /// Removes the grants of a topic and its partitions.
    async fn remove_grants(&self, topic: &TopicName) -> Result<(), NamespaceError> {
        let key = self.namespaces.keys().namespace(topic.namespace());
        let Some(stored) = self.namespaces.store().get(&key).await? else { return Ok(()) };
        let mut policies: Policies = decode(&stored.value)?;
        let is_of_topic = |name: &str| TopicName::parse(name).is_ok_and(|it| it.base() == *topic);
        if policies.auth_policies.destination_auth.extract_if(.., |name, _| is_of_topic(name)).count() > 0 {
            let unchanged = Compare::ModRevision(key.clone(), stored.mod_revision);
            let value = encode(&policies);
            let revision = self.with(vec![unchanged]).commit(vec![Op::put(&key, value.clone())]).await?;
            self.namespaces.caches().namespaces.apply(&key, WriteResult::Written(revision, Some(value)));
            self.namespaces.caches().notify();
        }
        Ok(())
    }
}
