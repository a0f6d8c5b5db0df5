//! Deletes a partitioned topic, a namespace or the namespaces of a tenant completely, or not at all.
//!
//! | Step | After a crash |
//! |---|---|
//! | 1. A mark keeps new clients out, while the owners are asked whether they would refuse. | The mark's lease ends. Nothing has changed. |
//! | 2. One transaction sets `deleted` and `deletion_decided` in the record. | The brokers complete the deletion. |
//! | 3. Each owner deletes its topics, and the record is removed last. | The same. |
//!
//! This needs no cluster level. Release 0.4 treats a decided deletion as one that was interrupted, and drops
//! `deletion_decided` whenever it writes the record. A record with only `deleted` is never completed automatically.

use super::Namespaces;
use super::cas::{self, ATTEMPTS, Step};
use super::sweep::Deleted;
use crate::changes::Changes;
use crate::codec::{decode, encode};
use crate::error::NamespaceError;
use crate::listing::DomainMode;
use crate::partitioned::PartitionedTopicMetadata;
use crate::policies::Policies;
use crate::record_cache::WriteResult;
use futures::future::BoxFuture;
use geminga_common::metadata::cluster_level::{self, Level};
use geminga_common::metadata::{
    Compare, LeaseId, MetaError, Op, Record, Revision, TXN_BYTES_MAX, TXN_OPS_MAX, Txn, TxnOutcome, list_all,
};
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// How long a mark outlives the request that renews it.
const MARK_TTL: Duration = Duration::from_secs(15);
const OLDER_BROKERS: &str = "a broker of release 0.4 cannot take part in a recursive deletion. Finish the upgrade, or \
                             delete the topics one by one";

/// What one request deletes.
#[derive(Clone, Copy, Debug)]
pub enum DeletionScope<'a> {
    /// All namespaces of a tenant, with their topics.
    Tenant(&'a TenantName),
    /// A namespace with its topics.
    Namespace(&'a NamespaceName),
    /// A partitioned topic.
    Partitioned(&'a TopicName),
}

impl<'a> DeletionScope<'a> {
    /// The value of its mark.
    fn name(self) -> &'a str {
        match self {
            Self::Tenant(name) => name.as_str(),
            Self::Namespace(name) => name.as_str(),
            Self::Partitioned(name) => name.as_str(),
        }
    }
}

/// The work that remains of a decided deletion.
#[derive(Debug)]
pub struct Remaining {
    /// The topics and partitions that their owners must delete. Some may not exist.
    pub topics: Vec<TopicName>,
    /// The partitioned topics, each with the revision of its record.
    partitioned: Vec<(TopicName, Revision)>,
    /// The namespace and its incarnation.
    namespace: Option<(NamespaceName, Option<u64>)>,
}

/// The deletions that span several topics.
#[derive(Clone, Copy)]
pub struct Deletions<'a>(pub &'a Namespaces);

impl<'a> Deletions<'a> {
    /// Decides the deletion if `check` succeeds, and keeps new clients out meanwhile. Returns the decided deletions.
    /// If `check` fails, nothing has changed.
    pub async fn decide_after<E: From<NamespaceError>>(
        self,
        scope: DeletionScope<'_>,
        check: BoxFuture<'_, Result<(), E>>,
    ) -> Result<Vec<Deleted>, E> {
        let store = self.0.store();
        let lease = store.lease_grant(MARK_TTL).await.map_err(NamespaceError::from)?;
        let key = format!("{}{}", self.0.keys().deletion_marks_prefix(), lease.0);
        let work = async {
            let mark =
                Op::Put { key: key.clone(), value: scope.name().to_owned().into(), lease: Some(lease) };
            store.txn(Txn { compares: Vec::new(), ops: vec![mark] }).await.map_err(NamespaceError::from)?;
            check.await?;
            Ok(self.decide_if(scope, &[Compare::Exists(key.clone())]).await?)
        };
        let decided = tokio::select! {
            biased;
            decided = work => decided,
            never = self.keep_alive(lease) => match never {},
        };
        if store.lease_revoke(lease).await.is_ok() {
            let _follows_by_watch = self.0.caches().deletion_marks.refresh(store, &key).await;
        }
        decided
    }

    /// If the lease ends all the same, the decision fails.
    async fn keep_alive(self, lease: LeaseId) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(MARK_TTL / 5).await;
            let _repeated_soon = self.0.store().lease_keep_alive(lease).await;
        }
    }

    /// Decides the deletion without a check. Succeeds also if it was decided before.
    ///
    /// # Errors
    /// The topic or namespace does not exist, or a metadata error.
    pub async fn decide(self, scope: DeletionScope<'_>) -> Result<Vec<Deleted>, NamespaceError> {
        self.decide_if(scope, &[]).await
    }

    async fn decide_if(
        self,
        scope: DeletionScope<'_>,
        guard: &[Compare],
    ) -> Result<Vec<Deleted>, NamespaceError> {
        match scope {
            DeletionScope::Partitioned(topic) => self.decide_partitioned(topic, guard).await,
            DeletionScope::Tenant(_) | DeletionScope::Namespace(_) => {
                self.decide_namespaces(scope, guard).await
            }
        }
    }

    async fn decide_partitioned(
        self,
        topic: &TopicName,
        guard: &[Compare],
    ) -> Result<Vec<Deleted>, NamespaceError> {
        let key = self.0.keys().partitioned(topic);
        let applied = cas::update(self.0.store(), &key, &mut |found| {
            let found = found.ok_or_else(|| NamespaceError::NotPartitioned(topic.clone()))?;
            let record: PartitionedTopicMetadata = decode(&found.value)?;
            if record.deletion_decided {
                return Ok(Step::Unchanged);
            }
            let value = encode(&PartitionedTopicMetadata { deleted: true, deletion_decided: true, ..record });
            let compares = [guard, &[Compare::ModRevision(key.clone(), found.mod_revision)]].concat();
            Ok(Step::Write(Txn { compares, ops: vec![Op::put(&key, value.clone())] }, Some(value)))
        })
        .await?;
        self.0.caches().partitioned.apply(&key, applied);
        Ok(vec![Deleted::Topic(topic.clone())])
    }

    /// A tenant whose namespaces do not fit one transaction needs several.
    async fn decide_namespaces(
        self,
        scope: DeletionScope<'_>,
        guard: &[Compare],
    ) -> Result<Vec<Deleted>, NamespaceError> {
        self.require_current_brokers().await?;
        let mut conflicts = 0;
        while conflicts < ATTEMPTS {
            let records = self.namespace_records(scope).await?;
            let txn = deciding(&records, guard)?;
            if txn.ops.is_empty() {
                let names = records.iter().filter_map(|record| self.0.keys().namespace_of_key(&record.key));
                let decided = names.map(Deleted::Namespace).collect();
                for Record { key, value, mod_revision } in records {
                    self.0.caches().namespaces.apply(&key, WriteResult::Written(mod_revision, Some(value)));
                }
                return Ok(decided);
            }
            match self.0.store().txn(txn).await {
                Ok(TxnOutcome::Committed(_)) => {}
                Ok(TxnOutcome::CompareFailed) | Err(MetaError::Unknown(_)) => conflicts += 1,
                Err(error) => return Err(error.into()),
            }
        }
        Err(NamespaceError::Conflict)
    }

    async fn namespace_records(self, scope: DeletionScope<'_>) -> Result<Vec<Record>, NamespaceError> {
        let keys = self.0.keys();
        match scope {
            DeletionScope::Tenant(name) => Ok(list_all(self.0.store(), &keys.namespaces_prefix(name)).await?),
            DeletionScope::Namespace(name) => {
                let found = self.0.store().get(&keys.namespace(name)).await?;
                Ok(vec![found.ok_or_else(|| NamespaceError::NamespaceNotFound(name.clone()))?])
            }
            DeletionScope::Partitioned(_) => Ok(Vec::new()),
        }
    }

    /// A broker of release 0.4 loads no topic of a namespace that is marked as deleted, so it could not delete its own.
    async fn require_current_brokers(self) -> Result<(), NamespaceError> {
        if self.0.has_level(Level::SAFE_DEFAULTS).await? {
            return Ok(());
        }
        let survey = cluster_level::survey(self.0.store(), self.0.keys(), |_| true).await;
        let survey = survey.map_err(|error| MetaError::Unavailable(error.to_string()))?;
        // A standalone server announces no level.
        let has_older = survey.below(Level::SAFE_DEFAULTS).any(|broker| broker.level >= Level::MINIMUM);
        if has_older { Err(NamespaceError::Refused(OLDER_BROKERS)) } else { Ok(()) }
    }

    /// Whether a topic must refuse new clients, because its deletion is being checked or is decided.
    #[must_use]
    pub fn refuses_clients(self, topic: &TopicName) -> bool {
        let base = topic.base();
        let names = [topic.tenant().as_str(), topic.namespace().as_str(), base.as_str()];
        let covers = |_: &str, mark: &Arc<String>| names.contains(&mark.as_str()).then_some(());
        !self.0.caches().deletion_marks.collect_under("", covers).is_empty()
            || self.may_be_decided(&Deleted::Namespace(topic.namespace().clone()))
            || self.may_be_decided(&Deleted::Topic(base.clone()))
    }

    /// Makes [`Self::refuses_clients`] follow the marks that exist now. An owner calls this before it counts its clients.
    pub async fn load_marks(self, topic: &TopicName) -> Result<(), MetaError> {
        if self.refuses_clients(topic) {
            return Ok(());
        }
        self.0.caches().deletion_marks.reload(self.0.store(), &self.0.keys().deletion_marks_prefix()).await
    }

    /// Whether the caches show that this deletion is decided.
    #[must_use]
    pub fn may_be_decided(self, name: &Deleted) -> bool {
        match name {
            Deleted::Namespace(name) => {
                self.0.policies(name).is_some_and(|policies| policies.deletion_decided)
            }
            Deleted::Topic(name) => self.0.partitioned(name).is_some_and(|record| record.deletion_decided),
        }
    }

    /// Reads whether the deletion of a topic's namespace or partitioned topic is decided.
    pub async fn is_decided(self, topic: &TopicName) -> Result<bool, MetaError> {
        let store = self.0.store();
        let caches = self.0.caches();
        let base = topic.base();
        caches.partitioned.refresh(store, &self.0.keys().partitioned(&base)).await?;
        if self.may_be_decided(&Deleted::Topic(base)) {
            return Ok(true);
        }
        caches.namespaces.refresh(store, &self.0.keys().namespace(topic.namespace())).await?;
        Ok(self.may_be_decided(&Deleted::Namespace(topic.namespace().clone())))
    }

    /// Returns the deletions that are decided now, and later each new one.
    #[must_use]
    pub fn decided(self) -> Arc<Changes<Deleted>> {
        let changes = Arc::<Changes<_>>::default();
        let caches = self.0.caches();
        let keys = self.0.keys();
        caches.decided.forward(&changes, |name| Some(name.clone()));
        changes.extend(caches.namespaces.collect_under("", |key, policies| {
            policies.deletion_decided.then(|| keys.namespace_of_key(key).map(Deleted::Namespace))?
        }));
        changes.extend(caches.partitioned.collect_under("", |key, record| {
            record.deletion_decided.then(|| keys.partitioned_of_key(key).map(Deleted::Topic))?
        }));
        changes
    }

    /// Reads what remains of a deletion. `None` if it is complete, or was never decided.
    pub async fn remaining(self, name: &Deleted) -> Result<Option<Remaining>, NamespaceError> {
        match name {
            Deleted::Topic(topic) => {
                let found = self.0.store().get(&self.0.keys().partitioned(topic)).await?;
                let Some(found) = found else { return Ok(None) };
                let record: PartitionedTopicMetadata = decode(&found.value)?;
                Ok(record.deletion_decided.then(|| Remaining {
                    topics: (0..record.partitions).map(|index| topic.partition(index)).collect(),
                    partitioned: vec![(topic.clone(), found.mod_revision)],
                    namespace: None,
                }))
            }
            Deleted::Namespace(name) => self.remaining_in(name).await,
        }
    }

    /// The decision is read last, so the listed records cannot be those of a later namespace that is in use.
    async fn remaining_in(self, name: &NamespaceName) -> Result<Option<Remaining>, NamespaceError> {
        let keys = self.0.keys();
        let cache = &self.0.caches().partitioned;
        cache.reload(self.0.store(), &keys.partitioned_prefix(name)).await?;
        let partitioned = self.0.partitioned_topics(name).into_iter().filter_map(|(topic, _)| {
            let revision = cache.revision(&keys.partitioned(&topic))?;
            Some((topic, revision))
        });
        let partitioned = partitioned.collect();
        let topics = match self.0.topics(name, DomainMode::All).await {
            Err(NamespaceError::NamespaceNotFound(_)) => return Ok(None),
            topics => topics?,
        };
        let Some(found) = self.0.store().get(&keys.namespace(name)).await? else { return Ok(None) };
        let Policies { deletion_decided, incarnation, .. } = decode(&found.value)?;
        let namespace = Some((name.clone(), incarnation));
        Ok(deletion_decided.then_some(Remaining { topics, partitioned, namespace }))
    }

    /// Removes the records of a deletion whose topics are gone. Several brokers may do so at once.
    ///
    /// # Errors
    /// [`NamespaceError::Conflict`] if `remaining` is outdated, or a metadata error.
    pub fn finish(self, remaining: Remaining) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            for (topic, revision) in &remaining.partitioned {
                self.remove_partitioned(topic, *revision).await?;
                self.0.incarnations().finish_deletion(topic).await?;
            }
            let Some((name, incarnation)) = &remaining.namespace else { return Ok(()) };
            if self.0.has_topics(name).await? {
                return Err(NamespaceError::Conflict);
            }
            let is_decided = |found: &Policies| found.deletion_decided && found.incarnation == *incarnation;
            match self.0.remove_namespace(name, &is_decided).await {
                Ok(_) | Err(NamespaceError::NamespaceNotFound(_)) => Ok(()),
                Err(error) => Err(error),
            }
        })
    }

    async fn remove_partitioned(self, topic: &TopicName, revision: Revision) -> Result<(), NamespaceError> {
        let key = self.0.keys().partitioned(topic);
        let settings = self.0.keys().topic_settings(topic);
        let tombstone = self.0.incarnations().tombstone(&Deleted::Topic(topic.clone()));
        let applied = cas::update(self.0.store(), &key, &mut |found| match found {
            None => Ok(Step::Unchanged),
            Some(found) if found.mod_revision != revision => Err(NamespaceError::Conflict),
            Some(_) => {
                let compares = vec![Compare::ModRevision(key.clone(), revision)];
                let ops = [Op::delete(&key), Op::delete(&settings)].into_iter().chain(tombstone.clone());
                Ok(Step::Write(Txn { compares, ops: ops.collect() }, None))
            }
        })
        .await?;
        self.0.caches().topics.apply(&settings, applied.clone());
        self.0.caches().partitioned.apply(&key, applied);
        Ok(())
    }
}

/// The transaction that decides the deletion of as many undecided namespaces as fit.
fn deciding(records: &[Record], guard: &[Compare]) -> Result<Txn, NamespaceError> {
    let mut txn = Txn { compares: guard.to_vec(), ops: Vec::new() };
    for record in records {
        let policies: Policies = decode(&record.value)?;
        if policies.deletion_decided {
            continue;
        }
        let value = encode(&Policies { deleted: true, deletion_decided: true, ..policies });
        let bytes = txn.bytes() + 2 * record.key.len() + value.len();
        if !txn.ops.is_empty() && (txn.compares.len() == TXN_OPS_MAX || bytes > TXN_BYTES_MAX) {
            break;
        }
        txn.compares.push(Compare::ModRevision(record.key.clone(), record.mod_revision));
        txn.ops.push(Op::put(&record.key, value));
    }
    Ok(txn)
}
