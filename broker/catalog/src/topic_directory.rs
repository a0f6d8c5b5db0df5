//! The identity and settings of all persistent topics of one namespace, in memory.
//!
//! Every broker caches the partitioned topics. A directory adds a watch on the namespace's stored topics, to know
//! the non-partitioned ones too.

use crate::listing::is_listed;
use crate::record_cache::RecordCache;
use crate::registry::Namespaces;
use crate::topic_policies::TopicRecord;
use geminga_broker_storage::managed_ledger::record;
use geminga_common::metadata::MetaError;
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;

/// A partitioned or non-partitioned topic.
#[derive(Clone, Debug)]
pub struct TopicDescription {
    /// Distinguishes the topic from earlier and later ones of its name.
    pub incarnation: u64,
    /// `None` if the topic is not partitioned.
    pub partitions: Option<u32>,
    /// The topic's own policies.
    pub record: Arc<TopicRecord>,
}

/// The topics of one namespace. Its watch runs until it is dropped.
pub struct TopicDirectory {
    namespaces: Namespaces,
    namespace: NamespaceName,
    /// The storage id of each stored topic that is not a partition.
    stored: Arc<RecordCache<u64>>,
    _watch: tokio::sync::oneshot::Sender<()>,
}

impl TopicDirectory {
    /// Loads the topics of a namespace, and follows their changes.
    pub async fn start(
        namespaces: Namespaces,
        namespace: NamespaceName,
        tasks: &TaskGroup,
    ) -> Result<Self, MetaError> {
        let stored = RecordCache::with_decoder(namespaces.keys().topics_prefix(&namespace), |value| {
            record::decode(value).map(|(state, _)| state.topic_id.0).map_err(|error| error.to_string())
        });
        let keys = namespaces.keys().clone();
        let only =
            move |key: &str| keys.topic_of_key(key).is_some_and(|topic| topic.partition_index().is_none());
        let watch = stored.start_for(&namespaces.metadata(), tasks, Box::new(only)).await?;
        Ok(Self { namespaces, namespace, stored, _watch: watch })
    }

    /// A number that rises whenever a description may have changed.
    #[must_use]
    pub fn version(&self) -> u64 {
        let caches = self.namespaces.caches();
        caches.partitioned.version() + caches.topics.version() + self.stored.version()
    }

    /// Describes a topic, unless it is missing or being deleted.
    #[must_use]
    pub fn describe(&self, topic: &TopicName) -> Option<TopicDescription> {
        let (incarnation, partitions) = match self.namespaces.partitioned(topic) {
            Some(record) if record.deleted => return None,
            Some(record) => (record.incarnation.unwrap_or(u64::MAX), Some(record.partitions)),
            None => (*self.stored.get(&self.namespaces.keys().topic(topic))?, None),
        };
        Some(TopicDescription {
            incarnation,
            partitions,
            record: self.namespaces.topic_record(topic).unwrap_or_default(),
        })
    }

    /// The sorted names of the topics, without partitions.
    #[must_use]
    pub fn names(&self) -> Vec<TopicName> {
        let mut names = self.stored.collect_under("", |key, _| self.namespaces.keys().topic_of_key(key));
        names.extend(self.namespaces.partitioned_topics(&self.namespace).into_iter().map(|(name, _)| name));
        names.retain(|name| name.is_persistent() && name.partition_index().is_none() && is_listed(name));
        names.sort_unstable_by(|a, b| a.local().cmp(b.local()));
        names.dedup();
        names
    }

    /// Reads the records of one topic, without waiting for the watches.
    pub async fn refresh(&self, topic: &TopicName) -> Result<(), MetaError> {
        let store = self.namespaces.store();
        let keys = self.namespaces.keys();
        let caches = self.namespaces.caches();
        let settings = keys.topic_settings(topic);
        let partitioned = keys.partitioned(topic);
        let stored = keys.topic(topic);
        tokio::try_join!(
            caches.topics.refresh(store, &settings),
            caches.partitioned.refresh(store, &partitioned),
            self.stored.refresh(store, &stored),
        )?;
        Ok(())
    }

    /// Reads the list of partitioned topics, without waiting for the watch.
    pub async fn refresh_partitioned(&self) -> Result<(), MetaError> {
        let prefix = self.namespaces.keys().partitioned_prefix(&self.namespace);
        self.namespaces.caches().partitioned.reload(self.namespaces.store(), &prefix).await
    }
}
