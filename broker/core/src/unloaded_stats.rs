//! The size and backlog of the topics that this broker is responsible for, but has not loaded.
//!
//! Only a loaded topic changes. The stats of a bundle are therefore read once per ownership epoch, and those of a
//! topic again after it was unloaded or deleted. `maintenance::survey` does the reading.

use crate::message_estimate::MessageEstimate;
use geminga_broker_cluster::ownership::orphans::AssignedBundle;
use geminga_common::clock::Mono;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::WatchStream;
use geminga_common::names::{Bundle, NamespaceName, SubscriptionName, TopicName};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// If more topics of a bundle are outdated, the whole bundle is read.
const OUTDATED_MAX: usize = 256;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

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
    /// Its subscriptions, without those of replicators.
    pub subscriptions: Box<[StoredBacklog]>,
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
    pub(crate) outdated: Outdated,
    id: u64,
}

/// The result of a [`Job`].
#[derive(Default)]
pub(crate) struct Measured {
    pub(crate) topics: Vec<UnloadedTopic>,
    /// The topics that could not be read, each with the reason.
    pub(crate) failed: Vec<(TopicName, String)>,
    /// The bundle has no owner, and stores consumer groups.
    pub(crate) has_groups: bool,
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
    /// Whether `namespaces` has the bundles that are assigned to this broker now.
    is_assigned: bool,
    jobs_started: u64,
}

/// The bundles that this broker owns, and its share of those without an owner.
#[derive(Default)]
pub(crate) struct Assignment {
    pub(crate) bundles: Vec<AssignedBundle>,
    /// `bundles` is current until one of these has an event. Empty if it was not read.
    pub(crate) watches: Vec<WatchStream>,
}

#[derive(Default)]
pub(crate) struct UnloadedStats {
    table: Mutex<Table>,
    pub(crate) assignment: Arc<tokio::sync::Mutex<Assignment>>,
    /// The number of surveys in progress.
    pub(crate) surveys: watch::Sender<usize>,
}

impl UnloadedStats {
    /// Call this when a topic is no longer listed as loaded.
    pub(crate) fn invalidate(&self, name: &TopicName) {
        let mut table = self.table.lock();
        let bundles = table.namespaces.get_mut(name.namespace()).into_iter().flatten();
        for stats in bundles.filter(|stats| name.is_persistent() && stats.bundle.contains(name)) {
            stats.topics.remove(name);
            stats.outdated.insert(name.clone());
        }
    }

    /// Marks all stats as incomplete until the next [`Self::assign`].
    pub(crate) fn assignment_changed(&self) {
        self.table.lock().is_assigned = false;
    }

    /// Keeps exactly these bundles, and returns the reads that are due.
    pub(crate) fn assign(&self, mut bundles: HashMap<&Bundle, OwnerEpoch>, now: Mono) -> Vec<Job> {
        let Table { namespaces, is_assigned, jobs_started } = &mut *self.table.lock();
        *is_assigned = true;
        namespaces.retain(|_, known| {
            known.retain_mut(|stats| {
                let Some(epoch) = bundles.remove(&stats.bundle) else { return false };
                if std::mem::replace(&mut stats.epoch, epoch) != epoch {
                    (stats.outdated, stats.job, stats.failure) = (Outdated::All, None, None);
                }
                true
            });
            !known.is_empty()
        });
        for (bundle, epoch) in bundles {
            namespaces.entry(bundle.namespace.clone()).or_default().push(BundleStats {
                bundle: bundle.clone(),
                epoch,
                topics: HashMap::new(),
                has_groups: false,
                outdated: Outdated::All,
                job: None,
                failure: None,
            });
        }
        let due = namespaces.values_mut().flatten().filter(|stats| {
            stats.job.is_none()
                && !stats.outdated.is_empty()
                && stats.failure.as_ref().is_none_or(|it| it.1 <= now)
        });
        let start = |stats: &mut BundleStats| {
            *jobs_started += 1;
            stats.job = Some(*jobs_started);
            let outdated = std::mem::replace(&mut stats.outdated, Outdated::Topics(HashSet::new()));
            Job { bundle: stats.bundle.clone(), outdated, id: *jobs_started }
        };
        due.map(start).collect()
    }

    pub(crate) fn finish(&self, job: &Job, result: Result<Measured, String>, now: Mono) {
        let mut table = self.table.lock();
        let mut bundles = table.namespaces.get_mut(&job.bundle.namespace).into_iter().flatten();
        let Some(stats) = bundles.find(|stats| stats.job == Some(job.id)) else { return };
        (stats.job, stats.failure) = (None, None);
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
        stats.topics.extend(measured.topics.into_iter().map(|topic| (topic.name.clone(), Arc::new(topic))));
        stats.has_groups = measured.has_groups;
        for (name, reason) in measured.failed {
            stats.failure = Some((format!("{name}: {reason}"), now + RETRY_PAUSE));
            stats.outdated.insert(name);
        }
    }

    /// The topics of one namespace, or of all. Some may have been loaded since they were read.
    pub(crate) fn known(&self, only: Option<&NamespaceName>) -> UnloadedTopics {
        let table = self.table.lock();
        let bundles: Vec<_> = match only {
            Some(namespace) => table.namespaces.get(namespace).into_iter().flatten().collect(),
            None => table.namespaces.values().flatten().collect(),
        };
        let is_pending =
            !table.is_assigned || bundles.iter().any(|it| it.job.is_some() || !it.outdated.is_empty());
        let failure = bundles.iter().find_map(|stats| Some(stats.failure.as_ref()?.0.clone()));
        UnloadedTopics {
            topics: bundles.iter().flat_map(|stats| stats.topics.values().cloned()).collect(),
            incomplete: failure.or_else(|| is_pending.then(|| "they are still being read".to_owned())),
        }
    }

    /// The namespaces that have consumer groups in a bundle without an owner.
    pub(crate) fn namespaces_with_groups(&self) -> Vec<NamespaceName> {
        let table = self.table.lock();
        let selected = table.namespaces.iter().filter(|(_, bundles)| bundles.iter().any(|it| it.has_groups));
        selected.map(|(namespace, _)| namespace.clone()).collect()
    }
}
