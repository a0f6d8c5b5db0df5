//! The operations of [`Namespaces`] on topics: creation checks, partitioned topics, listing, and topic-level
//! policies.
//!
//! A partitioned topic is one record with a count and properties. Each partition is a separate topic that
//! gets its ledgers with its first message, so creating thousands of partitions takes one small write.

use super::Namespaces;
use super::cas::{self, ATTEMPTS, Step};
use super::non_persistent::{NonPersistentRecords, existence_key};
use crate::TenantLimit;
use crate::codec::{decode, encode};
use crate::creation::{AutoCreation, Metadata, ResolveError, check_load, resolve_metadata};
use crate::error::NamespaceError;
use crate::listing::DomainMode;
use crate::partitioned::{PARTITIONS_MAX, PartitionedTopicMetadata};
use crate::record_cache::WriteResult;
use crate::reserved::GROWING_PROPERTY;
use crate::reserved::{COORDINATOR_TOPIC, COORDINATORS_DEFAULT, holds_failed_messages};
use crate::topic_policies::TopicRecord;
use futures::future::BoxFuture;
use geminga_common::keyed_lock::KeyedGuard;
use geminga_common::metadata::{Compare, MetaError, Op, Txn, list_all_keys};
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Topics for failed messages may exceed a topic limit by the limit itself, and by at least this many.
const RESERVED_TOPICS_MIN: u64 = 100;

impl Namespaces {
    /// The record of the partitioned topic with exactly this name.
    #[must_use]
    pub fn partitioned(&self, topic: &TopicName) -> Option<Arc<PartitionedTopicMetadata>> {
        self.caches().partitioned.get(&self.keys().partitioned(topic))
    }

    /// The partition count of the topic, or of its parent if it is a partition. `None` if it is not
    /// partitioned.
    #[must_use]
    pub fn partition_count(&self, topic: &TopicName) -> Option<u32> {
        self.partitioned(&topic.base()).map(|record| record.partitions)
    }

    /// Whether this is a new partition, to which the subscriptions of its topic may not have been copied yet.
    #[must_use]
    pub fn awaits_subscriptions(&self, partition: &TopicName) -> bool {
        let complete = || self.partitioned(&partition.base())?.properties.get(GROWING_PROPERTY)?.parse().ok();
        partition.partition_index().is_some_and(|index| complete().is_some_and(|count: u32| index >= count))
    }

    /// Checks that a topic may be loaded.
    ///
    /// # Errors
    /// The namespace does not exist or is being deleted, or the name conflicts with the partition count.
    pub fn check_load(&self, topic: &TopicName) -> Result<(), NamespaceError> {
        // A topic must be loaded to be deleted with its namespace. It admits no client then.
        if self
            .policies(topic.namespace())
            .is_none_or(|policies| policies.deleted && !policies.deletion_decided)
        {
            self.live_policies(topic.namespace())?;
        }
        Ok(check_load(topic, self.partition_count(topic))?)
    }

    /// Reads the records that [`Self::check_load`] and [`Self::partition_metadata`] use, because the watch may not
    /// have brought another broker's change yet. If the store does not answer in time, the cached records stay.
    pub async fn catch_up(&self, topic: &TopicName) {
        let store = self.store();
        let keys = self.keys();
        let caches = self.caches();
        let namespace = keys.namespace(topic.namespace());
        let partitioned = keys.partitioned(&topic.base());
        let read = async {
            if self.policies(topic.namespace()).is_none()
                && caches.namespaces.refresh(store, &namespace).await?
            {
                caches.notify();
            }
            if caches.partitioned.refresh(store, &partitioned).await? {
                caches.notify();
            }
            Ok::<_, MetaError>(())
        };
        let _cached_unless_read = tokio::time::timeout(CATCH_UP_TIMEOUT, read).await;
    }

    /// The rule for automatic topic creation in a namespace.
    ///
    /// # Errors
    /// The namespace does not exist or is being deleted.
    pub fn auto_creation(&self, namespace: &NamespaceName) -> Result<AutoCreation, NamespaceError> {
        let policies = self.live_policies(namespace)?;
        Ok(AutoCreation::of(&policies, self.settings().get().auto_topic_creation))
    }

    /// Whether a protocol needs this topic to be partitioned, whichever client creates it.
    #[must_use]
    pub fn must_be_partitioned(&self, topic: &TopicName) -> bool {
        topic.is_persistent() && self.defaults().partitioned_topics.contains(&topic.local())
    }

    /// Whether the topic with exactly this name has a stored record.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn topic_stored(&self, topic: &TopicName) -> Result<bool, NamespaceError> {
        Ok(self.store().get(&existence_key(self.keys(), topic)).await?.is_some())
    }

    /// Returns the partition count for a partition metadata request, or 0 for a non-partitioned topic. If
    /// `may_create` is set and the namespace auto-creates partitioned topics, this call creates the topic. The
    /// topic of the transaction coordinators is always created.
    ///
    /// # Errors
    /// The namespace does not exist, the topic does not exist and may not be created, or a metadata error.
    pub async fn partition_metadata(
        &self,
        topic: &TopicName,
        mut may_create: bool,
    ) -> Result<u32, NamespaceError> {
        let mut rule = self.auto_creation(topic.namespace())?;
        if *topic == *COORDINATOR_TOPIC {
            rule.allowed = true;
            rule.partitions = Some(COORDINATORS_DEFAULT);
            may_create = true;
        } else if self.must_be_partitioned(topic) {
            rule.partitions.get_or_insert(1);
        }
        let count = self.partition_count(topic);
        // Ask the metadata store whether the topic exists only if the answer matters. It does not if the
        // partition count is cached, or if a missing topic would be auto-created as non-partitioned.
        let depends = count.is_none() && (!may_create || !rule.allowed || rule.partitions.is_some());
        let exists = if !topic.is_persistent() {
            // As in Pulsar, a missing non-persistent topic counts as existing unless the namespace auto-creates
            // partitioned topics.
            rule.partitions.is_none() || !rule.allowed || (depends && self.topic_stored(topic).await?)
        } else {
            depends && self.topic_stored(topic).await?
        };
        match resolve_metadata(topic, count, exists, may_create, rule)? {
            Metadata::Partitioned(count) => Ok(if topic.partition_index().is_some() { 0 } else { count }),
            Metadata::Plain => Ok(0),
            Metadata::Create(count) => match self.create_partitioned(topic, count, BTreeMap::new()).await {
                Ok(()) => Ok(count),
                // Another request created the topic first, so return its count.
                Err(NamespaceError::TopicExists(_)) => self.read_partition_count(topic).await,
                Err(error) => Err(error),
            },
        }
    }

    async fn read_partition_count(&self, topic: &TopicName) -> Result<u32, NamespaceError> {
        match self.store().get(&self.keys().partitioned(topic)).await? {
            Some(record) => Ok(decode::<PartitionedTopicMetadata>(&record.value)?.partitions),
            None => Ok(0),
        }
    }

    /// Creates a partitioned topic.
    ///
    /// # Errors
    /// The namespace does not exist or would exceed its topic limit, a topic of either kind has this name,
    /// the name is that of a partition, the count is out of range, or a metadata error.
    pub async fn create_partitioned(
        &self,
        topic: &TopicName,
        partitions: u32,
        properties: BTreeMap<String, String>,
    ) -> Result<(), NamespaceError> {
        let record = PartitionedTopicMetadata::new(partitions, None, properties);
        self.create_partitioned_record(topic, &record, None).await
    }

    /// Like [`Self::create_partitioned`], with a record that the caller has built. `settings` are stored in
    /// the same transaction.
    pub fn create_partitioned_record<'a>(
        &'a self,
        topic: &'a TopicName,
        record: &'a PartitionedTopicMetadata,
        settings: Option<&'a TopicRecord>,
    ) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            let partitions = record.partitions;
            if topic.partition_index().is_some() {
                return Err(NamespaceError::PartitionOfPartition(topic.clone()));
            }
            if partitions == 0 || partitions > PARTITIONS_MAX {
                return Err(NamespaceError::PartitionCount(partitions));
            }
            let _limit_guard = self.reserve_topics(topic, partitions).await?;
            let key = self.keys().partitioned(topic);
            let plain = existence_key(self.keys(), topic);
            let settings = settings
                .filter(|it| !it.is_empty())
                .map(|it| (self.keys().topic_settings(topic), encode(it)));
            let bytes = encode(record).len() + settings.as_ref().map_or(0, |(_, value)| value.len());
            let _admitted = self.charge_for_topic(topic).admit(&key, None, Some(bytes)).await?;
            for _ in 0..ATTEMPTS {
                let swept = self.incarnations().prepare_topic(topic).await?;
                let guard = self.creation_guard(topic.namespace()).await?;
                let value = encode(record);
                let compares =
                    vec![guard, swept, Compare::Absent(key.clone()), Compare::Absent(plain.clone())];
                let mut txn = Txn { compares, ops: vec![Op::put(key.clone(), value.clone())] };
                txn.ops.extend(settings.clone().map(|(key, value)| Op::put(key, value)));
                if let Some(applied) = cas::commit(self.store(), &key, txn, Some(value)).await? {
                    if let (Some((key, value)), WriteResult::Written(revision, _)) = (settings, &applied) {
                        self.caches().topics.apply(&key, WriteResult::Written(*revision, Some(value)));
                    }
                    self.caches().partitioned.apply(&key, applied);
                    return Ok(());
                }
                let taken =
                    self.store().get(&key).await?.is_some() || self.store().get(&plain).await?.is_some();
                if taken {
                    return Err(NamespaceError::TopicExists(topic.clone()));
                }
            }
            Err(NamespaceError::Conflict)
        })
    }

    /// Increases a partition count. Passing the current count succeeds and changes nothing.
    ///
    /// # Errors
    /// The topic is not partitioned or is being deleted, the count is lower than the current one or too high,
    /// the namespace would exceed its topic limit, or a metadata error.
    pub async fn grow_partitioned(&self, topic: &TopicName, wanted: u32) -> Result<(), NamespaceError> {
        if topic.partition_index().is_some() {
            return Err(NamespaceError::PartitionOfPartition(topic.clone()));
        }
        let current = self.partition_count(topic).unwrap_or(wanted);
        let _limit_guard = match wanted.checked_sub(current) {
            None | Some(0) => None,
            Some(more) => self.reserve_topics(topic, more).await?,
        };
        self.change_partitioned(topic, |record| {
            if wanted < record.partitions {
                return Err(NamespaceError::PartitionsFewer { current: record.partitions, wanted });
            }
            if wanted > PARTITIONS_MAX {
                return Err(NamespaceError::PartitionCount(wanted));
            }
            record.partitions = wanted;
            Ok(())
        })
        .await
    }

    /// Changes a partitioned topic's properties.
    ///
    /// # Errors
    /// The topic is not partitioned or is being deleted, or a metadata error.
    pub async fn change_partitioned_properties(
        &self,
        topic: &TopicName,
        mut change: impl FnMut(&mut BTreeMap<String, String>) + Send,
    ) -> Result<(), NamespaceError> {
        self.change_partitioned(topic, |record| {
            change(&mut record.properties);
            Ok(())
        })
        .await
    }

    async fn change_partitioned(
        &self,
        topic: &TopicName,
        mut change: impl FnMut(&mut PartitionedTopicMetadata) -> Result<(), NamespaceError> + Send,
    ) -> Result<(), NamespaceError> {
        let key = self.keys().partitioned(topic);
        let applied =
            cas::update_within(self.store(), &key, Some(self.charge_for_topic(topic)), &mut |found| {
                let found = found.ok_or_else(|| NamespaceError::NotPartitioned(topic.clone()))?;
                let before: PartitionedTopicMetadata = decode(&found.value)?;
                if before.deleted {
                    return Err(NamespaceError::TopicDeleting(topic.clone()));
                }
                let mut after = before.clone();
                change(&mut after)?;
                Ok(if after == before { Step::Unchanged } else { Step::replace(&key, Some(&found), &after) })
            })
            .await?;
        self.caches().partitioned.apply(&key, applied);
        Ok(())
    }

    /// The partitioned topics of a namespace, in name order.
    #[must_use]
    pub fn partitioned_topics(&self, namespace: &NamespaceName) -> Vec<(TopicName, u32)> {
        let prefix = self.keys().partitioned_prefix(namespace);
        let read = |key: &str, record: &Arc<PartitionedTopicMetadata>| {
            Some((self.keys().partitioned_of_key(key)?, record.partitions))
        };
        let mut topics = self.caches().partitioned.collect_under(&prefix, read);
        topics.sort_unstable();
        topics
    }

    /// Lists the topics of a namespace in name order: all stored topics, and every partition of each
    /// partitioned topic, loaded or not.
    ///
    /// # Errors
    /// The namespace does not exist, or a metadata error.
    pub fn topics<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        mode: DomainMode,
    ) -> BoxFuture<'a, Result<Vec<TopicName>, NamespaceError>> {
        Box::pin(async move {
            self.policies(namespace).ok_or_else(|| NamespaceError::NamespaceNotFound(namespace.clone()))?;
            let mut topics = BTreeSet::new();
            if mode != DomainMode::NonPersistent {
                let stored = list_all_keys(self.store(), &self.keys().topics_prefix(namespace)).await?;
                topics.extend(stored.iter().filter_map(|record| self.keys().topic_of_key(&record.key)));
            }
            if mode != DomainMode::Persistent {
                topics.extend(NonPersistentRecords(self).list(namespace).await?);
            }
            for (topic, count) in self.partitioned_topics(namespace) {
                topics.extend((0..count).map(|index| topic.partition(index)));
            }
            Ok(topics.into_iter().filter(|topic| mode.includes(topic)).collect())
        })
    }

    /// Checks that the topic limits of the namespace and its tenant allow `topic` with `more` new partitions, or 1 if it
    /// has none. Hold the returned guard until they are created. Returns `None` if there is no limit.
    ///
    /// # Errors
    /// The limit would be exceeded, the namespace does not exist or is being deleted, or a metadata error.
    pub fn reserve_topics<'a>(
        &'a self,
        topic: &'a TopicName,
        more: u32,
    ) -> BoxFuture<'a, Result<Option<KeyedGuard>, NamespaceError>> {
        Box::pin(async move {
            let namespace = topic.namespace();
            let exceeds = |count: usize, limit: u64| {
                let reserve = if holds_failed_messages(topic) { limit.max(RESERVED_TOPICS_MIN) } else { 0 };
                count as u64 > limit.saturating_add(reserve)
            };
            let limit = self.live_policies(namespace)?.max_topics_per_namespace;
            let limit = limit.unwrap_or_else(|| self.settings().get().topics_per_namespace_max);
            let limit = u64::try_from(limit).unwrap_or(0);
            let tenant = namespace.tenant();
            let tenant_limit = self.quotas().of_tenant(tenant).max_topics;
            if limit == 0 && tenant_limit.is_none() {
                return Ok(None);
            }
            let guard = self.inner.limit_locks.lock(tenant).await;
            let mut count = self.topics(namespace, DomainMode::All).await?.len() + more as usize;
            if limit > 0 && exceeds(count, limit) {
                return Err(NamespaceError::TooManyTopics(namespace.clone()));
            }
            let Some(max) = tenant_limit else { return Ok(Some(guard)) };
            for other in self.namespaces_of(tenant).iter().filter(|other| *other != namespace) {
                count += match self.topics(other, DomainMode::All).await {
                    Err(NamespaceError::NamespaceNotFound(_)) => 0,
                    topics => topics?.len(),
                };
            }
            if exceeds(count, max.get()) {
                return Err(NamespaceError::TenantLimit(TenantLimit::Topics(tenant.clone(), max.get())));
            }
            Ok(Some(guard))
        })
    }

    /// Checks that the name refers to a stored topic, a partitioned topic, or one of its partitions.
    ///
    /// # Errors
    /// The topic does not exist, or a metadata error.
    pub async fn check_exists(&self, topic: &TopicName) -> Result<(), NamespaceError> {
        let count = self.partition_count(topic);
        let by_count = match (topic.partition_index(), count) {
            (Some(index), Some(count)) => index < count,
            (None, Some(_)) => true,
            _ => false,
        };
        if by_count || self.topic_stored(topic).await? {
            return Ok(());
        }
        Err(ResolveError::NotFound(topic.clone()).into())
    }

    /// Locks a topic name on this broker. Hold the guard from the check that the topic does not exist until
    /// the topic is created.
    pub async fn lock_topic_creation(&self, topic: &TopicName) -> KeyedGuard {
        self.inner.creation_locks.lock(topic).await
    }

    /// Returns all conditions that a transaction must include to create this topic: the one from
    /// [`Self::creation_guard`], and one on the partitioned-topic record. For a non-partitioned topic that
    /// record must be absent. For a partition it must be unchanged. An earlier deletion of the topic is completed first.
    ///
    /// # Errors
    /// The namespace does not exist, the namespace or the partitioned topic is being deleted, the name
    /// conflicts with the partition count, or a metadata error.
    pub fn topic_creation_guard<'a>(
        &'a self,
        topic: &'a TopicName,
    ) -> BoxFuture<'a, Result<Vec<Compare>, NamespaceError>> {
        Box::pin(async move {
            let swept = self.incarnations().prepare_topic(topic).await?;
            let namespace = self.creation_guard(topic.namespace()).await?;
            let key = self.keys().partitioned(&topic.base());
            let parent = self.store().get(&key).await?;
            let count = match &parent {
                Some(record) => Some(decode::<PartitionedTopicMetadata>(&record.value)?),
                None => None,
            };
            if count.as_ref().is_some_and(|record| record.deleted) {
                return Err(NamespaceError::TopicDeleting(topic.base()));
            }
            check_load(topic, count.map(|record| record.partitions))?;
            let parent = match parent {
                Some(record) => Compare::ModRevision(key, record.mod_revision),
                None => Compare::Absent(key),
            };
            Ok(vec![namespace, parent, swept])
        })
    }

    /// The policies and properties of a topic, if it has any. A partition uses its parent's record.
    #[must_use]
    pub fn topic_record(&self, topic: &TopicName) -> Option<Arc<TopicRecord>> {
        self.caches().topics.get(&self.keys().topic_settings(topic))
    }

    /// The topics without partitions whose record matches.
    #[must_use]
    pub fn plain_topics_with(&self, matches: impl Fn(&TopicRecord) -> bool) -> Vec<TopicName> {
        let keys = self.keys();
        let prefix = keys.all_topic_settings_prefix();
        let mut partitioned_keys = self.caches().topics.collect_under(&prefix, |key, record| {
            matches(record).then(|| keys.all_partitioned_prefix() + &key[prefix.len()..])
        });
        partitioned_keys.retain(|key| self.caches().partitioned.get(key).is_none());
        partitioned_keys.iter().filter_map(|key| keys.partitioned_of_key(key)).collect()
    }

    /// Changes a topic's record by compare-and-set; `change` may run several times. A record that becomes
    /// empty is deleted.
    ///
    /// # Errors
    /// The error from `change`, or a metadata error.
    pub async fn update_topic_record(
        &self,
        topic: &TopicName,
        mut change: impl FnMut(&mut TopicRecord) -> Result<(), NamespaceError> + Send,
    ) -> Result<(), NamespaceError> {
        self.change_topic_record(topic, &mut change).await
    }

    /// The broker stores small records for a topic itself, which a quota must not refuse.
    fn charge_for_topic<'a>(&'a self, topic: &'a TopicName) -> cas::Charge<'a> {
        cas::Charge { free_bytes: 1024, ..self.charge(topic.tenant()) }
    }

    fn change_topic_record<'a>(
        &'a self,
        topic: &'a TopicName,
        change: &'a mut (dyn FnMut(&mut TopicRecord) -> Result<(), NamespaceError> + Send),
    ) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            let key = self.keys().topic_settings(topic);
            cas::update_within(self.store(), &key, Some(self.charge_for_topic(topic)), &mut |found| {
                let mut record: TopicRecord = match &found {
                    Some(r) => decode(&r.value)?,
                    None => TopicRecord::default(),
                };
                let before = record.clone();
                change(&mut record)?;
                if record == before {
                    return Ok(Step::Unchanged);
                }
                let Some(found) = found.as_ref().filter(|_| record.is_empty()) else {
                    return Ok(Step::replace(&key, found.as_ref(), &record));
                };
                let compares = vec![Compare::ModRevision(key.clone(), found.mod_revision)];
                Ok(Step::Write(Txn { compares, ops: vec![Op::delete(key.clone())] }, None))
            })
            .await
            .map(|applied| {
                self.caches().topics.apply(&key, applied);
                self.caches().notify();
            })
        })
    }

    /// Removes the policies and properties of a deleted topic, unless a new partitioned topic has its name.
    ///
    /// # Errors
    /// Metadata errors.
    pub async fn delete_topic_record(&self, topic: &TopicName) -> Result<(), NamespaceError> {
        let key = self.keys().topic_settings(topic);
        let successor = self.keys().partitioned(topic);
        for _ in 0..ATTEMPTS {
            if self.store().get(&key).await?.is_none() || self.store().get(&successor).await?.is_some() {
                return Ok(());
            }
            let txn = Txn { compares: vec![Compare::Absent(successor.clone())], ops: vec![Op::delete(&key)] };
            if let Some(applied) = cas::commit(self.store(), &key, txn, None).await? {
                self.caches().topics.apply(&key, applied);
                self.caches().notify();
                return Ok(());
            }
        }
        Err(NamespaceError::Conflict)
    }
}
