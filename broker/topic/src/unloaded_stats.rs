//! The size, backlog and next deadline of the topics that this broker is responsible for, but has not loaded.
//!
//! Only a loaded topic changes. The stats of a bundle are therefore read once per ownership epoch, and those of a
//! topic again after it was unloaded or deleted. `loading::survey` does the reading.

use geminga_broker_catalog::Changes;
use geminga_broker_cluster::ownership::orphans::AssignedBundle;
use geminga_broker_queue::ClosedCounts;
use geminga_broker_rules::MessageEstimate;
use geminga_broker_storage::managed_ledger::Retention;
use geminga_common::clock::Mono;
use geminga_common::ids::OwnerEpoch;
use geminga_common::names::{Bundle, NamespaceName, SubscriptionName, TopicName};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// If more topics of a bundle are outdated, the whole bundle is read.
const OUTDATED_MAX: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A topic is loaded this long before a deadline, so that its own timer acts on time.
pub const LEAD: Duration = Duration::from_secs(30);

/// What a topic knew when it was unloaded for being idle. Its records only allow estimates of this.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settled {
    /// The timing hash of its policies.
    pub(crate) rules: u64,
    /// When it must be loaded under these policies.
    pub(crate) due_ms: Option<u64>,
    /// Its first and its end index.
    pub(crate) indexes: (u64, u64),
    /// The retention that hides its messages, and whether that also covers the compacted view.
    pub(crate) retention: Option<(Retention, bool)>,
    /// No message expires by that retention before this time.
    pub(crate) hides_from_ms: u64,
    /// When the policies changed, if messages had expired by then. The next load must keep them hidden.
    pub(crate) replaced_ms: Option<u64>,
}

/// The stats of a topic that is not loaded.
#[derive(Debug)]
pub struct UnloadedTopic {
    /// The topic or partition.
    pub name: TopicName,
    /// Stored bytes, without replicas.
    pub storage_bytes: u64,
    /// The size of the compacted view.
    pub view_bytes: u64,
    /// The part of `storage_bytes` that is in the object store.
    pub offloaded_bytes: u64,
    /// Its subscriptions, without those of replicators and of a table.
    pub subscriptions: Box<[StoredBacklog]>,
    /// When the topic must be loaded to apply its policies, in milliseconds since 1970.
    pub(crate) due_ms: Option<u64>,
    /// The timing hash of those policies.
    pub(crate) rules: u64,
    /// Its record lists many ledgers, which a load moves to pages if the cluster level allows that.
    pub(crate) is_unpaged: bool,
}

impl UnloadedTopic {
    /// The size of the largest backlog.
    #[must_use]
    pub fn backlog_bytes(&self) -> u64 {
        self.subscriptions.iter().map(|sub| sub.bytes).max().unwrap_or(0)
    }

    /// The time of the oldest unacknowledged entry; `None` without a backlog.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<u64> {
        self.subscriptions.iter().filter_map(|sub| sub.oldest_ms).min()
    }
}

/// The backlog of a stored subscription.
#[derive(Debug)]
pub struct StoredBacklog {
    /// The subscription.
    pub name: SubscriptionName,
    /// Unacknowledged entries.
    pub entries: u64,
    /// Unacknowledged messages.
    pub messages: MessageEstimate,
    /// Bytes from the first unacknowledged entry to the end of the topic.
    pub bytes: u64,
    /// The time of that entry, in milliseconds since 1970.
    pub oldest_ms: Option<u64>,
    /// The counts of its work queue, if that has closed with the same contents.
    pub queue: Option<Box<ClosedCounts>>,
}

/// The unloaded topics of one broker.
#[derive(Default)]
pub struct UnloadedTopics {
    /// The topics whose stats are known.
    pub topics: Vec<Arc<UnloadedTopic>>,
    /// Why topics are missing or outdated, if any are.
    pub incomplete: Option<String>,
}

/// The topics of a bundle that must be read.
pub(crate) enum Outdated {
    All,
    Topics(HashSet<TopicName>),
}

impl Outdated {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Topics(names) if names.is_empty())
    }

    fn insert(&mut self, name: TopicName) {
        match self {
            Self::Topics(names) if names.len() < OUTDATED_MAX => drop(names.insert(name)),
            _ => *self = Self::All,
        }
    }
}

/// A read of a bundle's outdated topics.
pub(crate) struct Job {
    pub(crate) bundle: Bundle,
    pub(crate) epoch: OwnerEpoch,
    pub(crate) outdated: Outdated,
    id: u64,
}

/// The result of a [`Job`].
#[derive(Default)]
pub(crate) struct Measured {
    pub(crate) topics: Vec<Arc<UnloadedTopic>>,
    /// The topics that could not be read, each with the reason.
    pub(crate) failed: Vec<(TopicName, String)>,
    /// Whether the bundle stores consumer groups, if that was read.
    pub(crate) has_groups: Option<bool>,
}

struct BundleStats {
    bundle: Bundle,
    epoch: OwnerEpoch,
    topics: HashMap<TopicName, Arc<UnloadedTopic>>,
    has_groups: bool,
    outdated: Outdated,
    /// The id of the job in progress.
    job: Option<u64>,
    /// Why the last job failed, and when the next may start.
    failure: Option<(String, Mono)>,
}

#[derive(Default)]
struct Table {
    namespaces: HashMap<NamespaceName, Vec<BundleStats>>,
    /// The namespaces in which a read is in progress or has failed.
    unfinished: HashSet<NamespaceName>,
    settled: HashMap<TopicName, (OwnerEpoch, Settled)>,
    jobs_started: u64,
}

/// The times at which topics or shards must be loaded, in milliseconds since 1970.
pub struct Schedule<K> {
    by_time: BTreeSet<(u64, K)>,
    by_name: HashMap<K, u64>,
}

impl<K> Default for Schedule<K> {
    fn default() -> Self {
        Self { by_time: BTreeSet::new(), by_name: HashMap::new() }
    }
}

impl<K: Clone + Ord + std::hash::Hash> Schedule<K> {
    /// Sets or removes a deadline.
    pub fn set(&mut self, name: &K, at_ms: Option<u64>) {
        if let Some(old) = self.by_name.remove(name) {
            self.by_time.remove(&(old, name.clone()));
        }
        if let Some(at_ms) = at_ms {
            self.by_name.insert(name.clone(), at_ms);
            self.by_time.insert((at_ms, name.clone()));
        }
    }

    /// Removes an item that is due, or else returns the next time.
    pub fn pop(&mut self, now_ms: u64) -> Result<K, Option<u64>> {
        let (at_ms, name) = self.by_time.first().cloned().ok_or(None)?;
        if at_ms > now_ms {
            return Err(Some(at_ms));
        }
        self.set(&name, None);
        Ok(name)
    }
}

/// The sizes, backlogs and deadlines of topics that are not loaded.
#[derive(Default)]
pub struct UnloadedStats {
    table: Mutex<Table>,
    /// The state table in which a protocol stores consumer groups.
    pub group_table: OnceLock<crate::table::Table>,
    pub(crate) schedule: Mutex<Schedule<TopicName>>,
    /// Notified when `schedule` has a new entry.
    pub(crate) scheduled: Notify,
    /// The topics whose records a load would convert.
    pub(crate) unpaged: Changes<TopicName>,
    /// The number of surveys in progress.
    pub(crate) surveys: watch::Sender<usize>,
}

impl UnloadedStats {
    /// Call this when a topic is no longer listed as loaded.
    pub(crate) fn invalidate(&self, name: &TopicName) {
        let mut table = self.table.lock();
        let bundles = table.namespaces.get_mut(name.namespace()).into_iter().flatten();
        for stats in bundles.filter(|stats| stats.bundle.contains(name)) {
            stats.topics.remove(name);
            stats.outdated.insert(name.clone());
        }
    }

    /// Call this before a loaded topic handles its first request.
    pub(crate) fn loaded(&self, name: &TopicName, epoch: OwnerEpoch) -> Option<Settled> {
        self.schedule.lock().set(name, None);
        self.table.lock().settled.remove(name).filter(|it| it.0 == epoch).map(|(_, settled)| settled)
    }

    /// Notes the time at which the policies of an idle topic first differ from those at its unload.
    pub(crate) fn rules_are(&self, name: &TopicName, rules: u64, now_ms: u64) {
        if let Some((_, settled)) = self.table.lock().settled.get_mut(name).filter(|it| it.1.rules != rules) {
            if settled.hides_from_ms > now_ms {
                settled.retention = None;
            }
            settled.replaced_ms = settled.replaced_ms.or(settled.retention.map(|_| now_ms));
        }
    }

    /// Call this while an idle topic is still listed as loaded.
    pub(crate) fn settle(&self, name: &TopicName, epoch: OwnerEpoch, settled: Settled) {
        self.table.lock().settled.insert(name.clone(), (epoch, settled));
    }

    pub(crate) fn settled(&self, name: &TopicName, epoch: OwnerEpoch) -> Option<Settled> {
        self.table.lock().settled.get(name).filter(|it| it.0 == epoch).map(|it| it.1)
    }

    /// An equal name that shares its memory with the one that is kept already, if there is one.
    pub(crate) fn shared_name(&self, name: &TopicName) -> TopicName {
        self.table.lock().settled.get_key_value(name).map_or(name, |(kept, _)| kept).clone()
    }

    pub(crate) fn get(&self, name: &TopicName) -> Option<Arc<UnloadedTopic>> {
        self.table.lock().namespaces.get(name.namespace())?.iter().find_map(|it| it.topics.get(name).cloned())
    }

    /// Updates the bundles of the `changed` namespaces from `assigned`, and returns the reads that are due.
    pub(crate) fn assign(
        &self,
        changed: &Changes<NamespaceName>,
        assigned: impl Fn(&NamespaceName) -> Vec<AssignedBundle>,
        now: Mono,
    ) -> Vec<Job> {
        let Table { namespaces, unfinished, settled, jobs_started } = &mut *self.table.lock();
        let mut jobs = Vec::new();
        for namespace in changed.take() {
            let old = namespaces.remove(&namespace).into_iter().flatten();
            let mut old: HashMap<_, _> = old.map(|it| (it.bundle.range, it)).collect();
            let update = |AssignedBundle { bundle, epoch, .. }| match old.remove(&bundle.range) {
                Some(stats) if stats.epoch == epoch => stats,
                stats => {
                    let (topics, has_groups) = stats.map(|it| (it.topics, it.has_groups)).unwrap_or_default();
                    BundleStats {
                        bundle,
                        epoch,
                        topics,
                        has_groups,
                        outdated: Outdated::All,
                        job: None,
                        failure: None,
                    }
                }
            };
            let bundles: Vec<_> = assigned(&namespace).into_iter().map(update).collect();
            for name in old.values().flat_map(|it| it.topics.keys()) {
                settled.remove(name);
            }
            if !bundles.is_empty() {
                unfinished.insert(namespace.clone());
                namespaces.insert(namespace, bundles);
            }
        }
        unfinished.retain(|namespace| {
            let Some(bundles) = namespaces.get_mut(namespace) else { return false };
            for stats in bundles.iter_mut().filter(|it| it.job.is_none() && !it.outdated.is_empty()) {
                if stats.failure.as_ref().is_none_or(|it| it.1 <= now) {
                    *jobs_started += 1;
                    stats.job = Some(*jobs_started);
                    let outdated = std::mem::replace(&mut stats.outdated, Outdated::Topics(HashSet::new()));
                    jobs.push(Job {
                        bundle: stats.bundle.clone(),
                        epoch: stats.epoch,
                        outdated,
                        id: *jobs_started,
                    });
                }
            }
            bundles.iter().any(|it| it.job.is_some() || !it.outdated.is_empty())
        });
        jobs
    }

    /// Whether another call of [`Self::assign`] may return reads even if no namespace changes.
    pub(crate) fn is_unfinished(&self) -> bool {
        !self.table.lock().unfinished.is_empty()
    }

    pub(crate) fn finish(&self, job: &Job, result: Result<Measured, String>, now: Mono) {
        let mut table = self.table.lock();
        let mut bundles = table.namespaces.get_mut(&job.bundle.namespace).into_iter().flatten();
        let Some(stats) = bundles.find(|stats| stats.job == Some(job.id)) else { return };
        stats.job = None;
        stats.failure = None;
        let measured = match result {
            Ok(measured) => measured,
            Err(reason) => {
                stats.outdated = Outdated::All;
                return stats.failure = Some((format!("bundle {}: {reason}", job.bundle), now + RETRY_PAUSE));
            }
        };
        match &job.outdated {
            Outdated::All => stats.topics.clear(),
            Outdated::Topics(names) => names.iter().for_each(|name| drop(stats.topics.remove(name))),
        }
        stats.topics.extend(measured.topics.into_iter().map(|topic| (topic.name.clone(), topic)));
        stats.has_groups = measured.has_groups.unwrap_or(stats.has_groups);
        for (name, reason) in measured.failed {
            stats.failure = Some((format!("{name}: {reason}"), now + RETRY_PAUSE));
            stats.outdated.insert(name);
        }
    }

    /// The topics of one namespace, or of all. Some may have been loaded since they were read.
    pub fn known(&self, only: Option<&NamespaceName>) -> UnloadedTopics {
        let table = self.table.lock();
        let bundles: Vec<_> = match only {
            Some(namespace) => table.namespaces.get(namespace).into_iter().flatten().collect(),
            None => table.namespaces.values().flatten().collect(),
        };
        let is_pending = bundles.iter().any(|it| it.job.is_some() || !it.outdated.is_empty());
        let failure = bundles.iter().find_map(|stats| Some(stats.failure.as_ref()?.0.clone()));
        UnloadedTopics {
            topics: bundles.iter().flat_map(|stats| stats.topics.values().cloned()).collect(),
            incomplete: failure.or_else(|| is_pending.then(|| "they are still being read".to_owned())),
        }
    }

    /// Those of [`Self::known`] that have not been unloaded again or moved since they were read.
    pub fn current(&self, namespace: &NamespaceName) -> Vec<Arc<UnloadedTopic>> {
        let table = self.table.lock();
        let mut current = Vec::new();
        for stats in table.namespaces.get(namespace).into_iter().flatten().filter(|it| it.job.is_none()) {
            if let Outdated::Topics(outdated) = &stats.outdated {
                current.extend(stats.topics.values().filter(|it| !outdated.contains(&it.name)).cloned());
            }
        }
        current
    }

    /// Why the last read of some bundle has failed.
    pub fn failure(&self) -> Option<String> {
        self.table
            .lock()
            .namespaces
            .values()
            .flatten()
            .find_map(|stats| Some(stats.failure.as_ref()?.0.clone()))
    }

    /// The namespaces that had consumer groups when their bundles were read.
    pub fn namespaces_with_groups(&self) -> Vec<NamespaceName> {
        let table = self.table.lock();
        let selected = table.namespaces.iter().filter(|(_, bundles)| bundles.iter().any(|it| it.has_groups));
        selected.map(|(namespace, _)| namespace.clone()).collect()
    }
}
