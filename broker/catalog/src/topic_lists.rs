//! Watches the persistent topics of a namespace for pattern consumers.
//!
//! All watchers of a namespace on this broker share one metadata watch and one list, which end with the last
//! watcher. Partitions are taken from the partition counts, because a partition has no record before its
//! first use.

use crate::listing::{Pattern, PatternError, filter_topics, is_listed, topics_hash};
use crate::name_pattern::NamePatternError;
use crate::registry::Namespaces;
use geminga_common::low_priority::Stopped;
use geminga_common::metadata::{MetaError, WatchEvent, WatchStream, list_all_keys};
use geminga_common::names::{NamespaceName, TopicName};
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_common::tenant_pool::{CpuBudget, TenantPool};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

/// How long changes are collected before the list is published. It also gives the other brokers time to see
/// a new partition count before clients subscribe there.
const COLLECT_FOR: Duration = Duration::from_millis(50);
/// The delay before the next attempt to open a watch.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

type List = Arc<BTreeSet<TopicName>>;
type SharedList = OnceCell<watch::Receiver<List>>;

/// Why a watch has not started.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The pattern does not compile.
    #[error(transparent)]
    Pattern(#[from] PatternError),
    /// Matching it with all topics takes too long.
    #[error("{}", NamePatternError::TooSlow)]
    TooSlow,
    /// The topics cannot be listed.
    #[error(transparent)]
    Metadata(#[from] MetaError),
    /// The broker is stopping.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The lists of the namespaces that clients watch on this broker.
pub struct TopicLists {
    namespaces: Namespaces,
    tasks: TaskGroup,
    pool: TenantPool,
    lists: Mutex<HashMap<NamespaceName, Weak<SharedList>>>,
}

impl TopicLists {
    /// Creates the set, without any watch.
    pub fn new(namespaces: Namespaces, tasks: TaskGroup, pool: TenantPool) -> Self {
        Self { namespaces, tasks, pool, lists: Mutex::default() }
    }

    /// Watches the topics of a namespace that match a pattern.
    pub async fn watch(
        &self,
        namespace: &NamespaceName,
        pattern: String,
    ) -> Result<TopicListWatcher, WatchError> {
        let shared = self.shared(namespace);
        let mut lists = shared.get_or_try_init(|| self.start(namespace)).await?.clone();
        let seen = lists.borrow_and_update().clone();
        let topics = seen.clone();
        let search = move || -> Result<_, WatchError> {
            let pattern = Pattern::new(&pattern)?;
            let matching = filter_topics(&*topics, &pattern).ok_or(WatchError::TooSlow)?;
            Ok((Arc::new(pattern), matching.into_iter().collect()))
        };
        let (pattern, matching) = self.pool.run(namespace.tenant(), search).await??;
        let pool = self.pool.clone();
        Ok(TopicListWatcher { _shared: shared, lists, pool, pattern, seen, matching })
    }

    fn shared(&self, namespace: &NamespaceName) -> Arc<SharedList> {
        let mut lists = self.lists.lock();
        lists.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let shared = Arc::default();
            lists.retain(|_, list| list.strong_count() > 0);
            lists.insert(namespace.clone(), Arc::downgrade(&shared));
            shared
        })
    }

    async fn start(&self, namespace: &NamespaceName) -> Result<watch::Receiver<List>, MetaError> {
        let mut follower = Follower {
            namespaces: self.namespaces.clone(),
            namespace: namespace.clone(),
            cache_changes: self.namespaces.changes(),
            stored: HashMap::new(),
            partitioned: self.namespaces.partitioned_topics(namespace),
        };
        let events = follower.open().await?;
        let (sender, receiver) = watch::channel(follower.list());
        let stop = self.tasks.token();
        self.tasks.spawn(format!("topic list of {namespace}"), OnFailure::Log, async move {
            tokio::select! {
                () = follower.run(events, &sender) => {}
                () = sender.closed() => {}
                () = stop.cancelled() => {}
            }
        });
        Ok(receiver)
    }
}

/// Keeps the list of one namespace up to date.
struct Follower {
    namespaces: Namespaces,
    namespace: NamespaceName,
    cache_changes: watch::Receiver<u64>,
    /// The topic records by key; `None` for that of a partition or an unlisted topic.
    stored: HashMap<String, Option<TopicName>>,
    partitioned: Vec<(TopicName, u32)>,
}

impl Follower {
    fn topic_of(&self, key: &str) -> Option<TopicName> {
        self.namespaces
            .keys()
            .topic_of_key(key)
            .filter(|topic| topic.partition_index().is_none())
            .filter(is_listed)
    }

    /// Opens the watch and then lists the records, so that no change is missed.
    async fn open(&mut self) -> Result<WatchStream, MetaError> {
        let store = self.namespaces.store();
        let prefix = self.namespaces.keys().topics_prefix(&self.namespace);
        let events = store.watch(&prefix).await?;
        let records = list_all_keys(store, &prefix).await?.into_iter();
        self.stored = records.map(|record| (record.key.clone(), self.topic_of(&record.key))).collect();
        Ok(events)
    }

    async fn reopen(&mut self) -> WatchStream {
        loop {
            match self.open().await {
                Ok(events) => return events,
                Err(error) => {
                    tracing::warn!(namespace = %self.namespace, %error, "cannot watch the topic list; retrying")
                }
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }

    fn list(&self) -> List {
        let partitioned = self.partitioned.iter().filter(|(topic, _)| topic.is_persistent());
        let partitions =
            partitioned.flat_map(|(topic, count)| (0..*count).map(|index| topic.partition(index)));
        Arc::new(self.stored.values().flatten().cloned().chain(partitions).collect())
    }

    async fn run(&mut self, mut events: WatchStream, lists: &watch::Sender<List>) {
        let mut publish_at = None;
        loop {
            let has_changed = tokio::select! {
                event = events.recv() => match event {
                    // Most events rewrite the record of a known topic, for example at a ledger rollover.
                    Some(WatchEvent::Put(record)) if self.stored.contains_key(&record.key) => false,
                    Some(WatchEvent::Put(record)) => {
                        let topic = self.topic_of(&record.key);
                        self.stored.entry(record.key).or_insert(topic).is_some()
                    }
                    Some(WatchEvent::Deleted(key, _)) => self.stored.remove(&key).flatten().is_some(),
                    Some(WatchEvent::Resync) | None => {
                        events = self.reopen().await;
                        true
                    }
                },
                Ok(()) = self.cache_changes.changed() => {
                    let current = self.namespaces.partitioned_topics(&self.namespace);
                    std::mem::replace(&mut self.partitioned, current) != self.partitioned
                }
                _ = futures::future::OptionFuture::from(publish_at.map(tokio::time::sleep_until)), if publish_at.is_some() => {
                    publish_at = None;
                    lists.send_replace(self.list());
                    false
                }
            };
            if has_changed {
                publish_at.get_or_insert_with(|| Instant::now() + COLLECT_FOR);
            }
        }
    }
}

/// The matching topics that were created and deleted since the last update.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicListUpdate {
    /// New topics and partitions.
    pub created: Vec<TopicName>,
    /// Deleted topics and partitions.
    pub deleted: Vec<TopicName>,
}

/// One client's view of a namespace's topics. Changes accumulate in no queue: a slow client gets one larger
/// update.
pub struct TopicListWatcher {
    _shared: Arc<SharedList>,
    lists: watch::Receiver<List>,
    pool: TenantPool,
    pattern: Arc<Pattern>,
    seen: List,
    matching: BTreeSet<TopicName>,
}

impl TopicListWatcher {
    /// The matching topics and partitions, as of the last update.
    #[must_use]
    pub fn topics(&self) -> &BTreeSet<TopicName> {
        &self.matching
    }

    /// The [`topics_hash`] of [`Self::topics`].
    #[must_use]
    pub fn hash(&self) -> String {
        topics_hash(self.matching.iter().map(TopicName::as_str))
    }

    /// Returns the topics that match. The protocol cannot report an incomplete update, so a slow search continues in the
    /// tenant's next turn.
    async fn select(&self, topics: Vec<TopicName>) -> Option<Vec<TopicName>> {
        let mut unchecked = topics.into_iter();
        let mut matching = Vec::new();
        while let Some(next) = unchecked.as_slice().first() {
            let tenant = next.tenant().clone();
            let pattern = self.pattern.clone();
            let search = move || {
                let budget = CpuBudget::start();
                while budget.allows_more()
                    && let Some(topic) = unchecked.next()
                {
                    matching.extend(Some(topic).filter(|topic| pattern.matches(topic)));
                }
                (unchecked, matching)
            };
            (unchecked, matching) = self.pool.run(&tenant, search).await.ok()?;
        }
        Some(matching)
    }

    /// Waits until the matching topics change. Returns `None` when the broker stops.
    pub async fn next(&mut self) -> Option<TopicListUpdate> {
        loop {
            self.lists.changed().await.ok()?;
            let current = self.lists.borrow_and_update().clone();
            let created = self.select(current.difference(&self.seen).cloned().collect()).await?;
            let deleted: Vec<_> = self.matching.extract_if(.., |topic| !current.contains(topic)).collect();
            self.matching.extend(created.iter().cloned());
            self.seen = current;
            if !created.is_empty() || !deleted.is_empty() {
                return Some(TopicListUpdate { created, deleted });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{open, store, topic};
    use geminga_common::metadata::{Op, Txn};

    #[tokio::test(start_paused = true)]
    async fn watchers_share_one_list_that_a_rewritten_record_does_not_change() {
        let store = store();
        let tasks = TaskGroup::new();
        let namespaces = open(&store, &tasks).await;
        let pool = TenantPool::new(geminga_common::low_priority::LowPriorityPool::inline());
        let lists = TopicLists::new(namespaces.clone(), tasks.clone(), pool);
        let name = topic("t");
        let watch = || lists.watch(name.namespace(), ".*".to_owned());
        let mut first = watch().await.unwrap();
        let second = watch().await.unwrap();
        assert!(first.lists.same_channel(&second.lists));

        let ops = vec![Op::put(namespaces.keys().topic(&name), "record")];
        let write = || store.txn(Txn { compares: Vec::new(), ops: ops.clone() });
        write().await.unwrap();
        assert_eq!(first.next().await.unwrap().created, [topic("t")]);
        write().await.unwrap();
        tokio::time::sleep(10 * COLLECT_FOR).await;
        assert!(!first.lists.has_changed().unwrap());

        drop((first, second));
        assert_eq!(lists.lists.lock()[name.namespace()].strong_count(), 0);
    }
}
