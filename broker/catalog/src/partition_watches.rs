//! Watches the cached records of partitioned topics. A change wakes only the watchers of its topic and its namespace.

use crate::changes::{Changes, Scope};
use crate::registry::Namespaces;
use crate::reserved::GROWING_PROPERTY;
use crate::scalable::{self, Properties};
use crate::topic_lists::TopicListUpdate;
use geminga_common::names::{NamespaceName, TopicName};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// After this time, a growth counts as interrupted. Pulsar's older clients poll the count at the same interval.
const GROWTH_WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Watchers {
    by_scope: BTreeMap<(Scope, u64), Arc<Changes<TopicName>>>,
    last_id: u64,
}

impl Watchers {
    fn notify(&self, topic: &TopicName) {
        for scope in [Scope::Topic(topic.clone()), Scope::Namespace(topic.namespace().clone())] {
            for (_, changes) in self.by_scope.range((scope.clone(), 0)..(scope, u64::MAX)) {
                changes.extend([topic.clone()]);
            }
        }
    }
}

/// The watchers of one broker. Cheap to clone.
#[derive(Clone)]
pub struct PartitionWatches {
    namespaces: Namespaces,
    watchers: Arc<Mutex<Watchers>>,
}

impl PartitionWatches {
    /// Starts to follow the changes of topics.
    #[must_use]
    pub fn new(namespaces: Namespaces) -> Self {
        let watchers = Arc::<Mutex<Watchers>>::default();
        let observed = watchers.clone();
        namespaces.changed_scopes().observe(move |scope| {
            if let Scope::Topic(topic) = scope {
                observed.lock().notify(topic);
            }
        });
        Self { namespaces, watchers }
    }

    fn watch(&self, scope: Scope) -> Watch {
        let changes = Arc::<Changes<TopicName>>::default();
        let mut watchers = self.watchers.lock();
        watchers.last_id += 1;
        let key = (scope, watchers.last_id);
        watchers.by_scope.insert(key.clone(), changes.clone());
        Watch { all: self.clone(), key, changes }
    }

    /// Follows the partition count of a topic, which need not exist.
    #[must_use]
    pub fn count(&self, topic: &TopicName) -> PartitionCount {
        let watch = self.watch(Scope::Topic(topic.clone()));
        let count = self.namespaces.partition_count(topic).unwrap_or(0);
        PartitionCount { watch, topic: topic.clone(), count, growth_deadline: None }
    }

    /// Follows the scalable topics of a namespace that have all of these properties.
    #[must_use]
    pub fn scalable(&self, namespace: &NamespaceName, filters: Properties) -> ScalableList {
        let watch = self.watch(Scope::Namespace(namespace.clone()));
        ScalableList { watch, topics: scalable::list(&self.namespaces, namespace, &filters), filters }
    }
}

/// An entry of [`Watchers`], until it is dropped.
struct Watch {
    all: PartitionWatches,
    key: (Scope, u64),
    changes: Arc<Changes<TopicName>>,
}

impl Watch {
    async fn changed(&self) -> BTreeSet<TopicName> {
        self.changes.wait().await;
        self.changes.take()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.all.watchers.lock().by_scope.remove(&self.key);
    }
}

/// One client's view of a partition count.
pub struct PartitionCount {
    watch: Watch,
    topic: TopicName,
    count: u32,
    growth_deadline: Option<Instant>,
}

impl PartitionCount {
    /// The count as of the last change, or 0 for a topic without partitions.
    #[must_use]
    pub fn get(&self) -> u32 {
        self.count
    }

    /// Waits for another count. A deletion is no change. Cancel-safe.
    ///
    /// New partitions count once they have the topic's subscriptions, with their properties.
    pub async fn changed(&mut self) {
        loop {
            let record = self.watch.all.namespaces.partitioned(&self.topic);
            let Some(record) = record.filter(|it| !it.deleted && it.partitions != self.count) else {
                self.growth_deadline = None;
                self.watch.changed().await;
                continue;
            };
            let deadline = *self.growth_deadline.get_or_insert_with(|| Instant::now() + GROWTH_WAIT_MAX);
            let is_growing = record.properties.contains_key(GROWING_PROPERTY);
            if !is_growing || timeout_at(deadline, self.watch.changed()).await.is_err() {
                self.growth_deadline = None;
                self.count = record.partitions;
                return;
            }
        }
    }
}

/// One client's view of a namespace's scalable topics.
pub struct ScalableList {
    watch: Watch,
    filters: Properties,
    topics: BTreeSet<TopicName>,
}

impl ScalableList {
    /// The matching topics, as of the last update.
    #[must_use]
    pub fn topics(&self) -> &BTreeSet<TopicName> {
        &self.topics
    }

    /// Waits until the matching topics change.
    pub async fn next(&mut self) -> TopicListUpdate {
        let mut update = TopicListUpdate { created: Vec::new(), deleted: Vec::new() };
        while update.created.is_empty() && update.deleted.is_empty() {
            for topic in self.watch.changed().await {
                if !scalable::matches(&self.watch.all.namespaces, &topic, &self.filters) {
                    update.deleted.extend(self.topics.take(&topic));
                } else if self.topics.insert(topic.clone()) {
                    update.created.push(topic);
                }
            }
        }
        update
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{open, store, topic};
    use geminga_common::tasks::TaskGroup;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn new_partitions_count_when_their_subscriptions_are_copied_or_the_growth_was_interrupted() {
        let tasks = TaskGroup::new();
        let namespaces = open(&store(), &tasks).await;
        let watches = PartitionWatches::new(namespaces.clone());
        let name = topic("t");
        let growing = Properties::from([(GROWING_PROPERTY.to_owned(), "1".to_owned())]);
        namespaces.create_partitioned(&name, 1, growing).await.unwrap();
        let mut count = watches.count(&name);

        namespaces.grow_partitioned(&name, 2).await.unwrap();
        assert!(timeout(GROWTH_WAIT_MAX * 2 / 3, count.changed()).await.is_err());
        timeout(GROWTH_WAIT_MAX * 2 / 3, count.changed()).await.unwrap();
        assert_eq!(count.get(), 2);

        namespaces.grow_partitioned(&name, 3).await.unwrap();
        assert!(timeout(GROWTH_WAIT_MAX / 3, count.changed()).await.is_err());
        namespaces.change_partitioned_properties(&name, Properties::clear).await.unwrap();
        timeout(GROWTH_WAIT_MAX / 3, count.changed()).await.unwrap();
        assert_eq!(count.get(), 3);

        drop(count);
        assert!(watches.watchers.lock().by_scope.is_empty());
    }
}
