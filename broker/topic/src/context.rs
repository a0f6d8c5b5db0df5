//! The services that all topics of a broker share. A topic has no other access to the broker.

use super::disk_full::DiskFullBackoff;
use crate::conversion_cache::ConversionCache;
use crate::level::LevelWatch;
use crate::metrics::BrokerMetrics;
use crate::quota::Quotas;
use crate::table;
use crate::unloaded_stats::UnloadedStats;
use crate::watched_holds::WatchedHolds;
use geminga_broker_catalog::{BackupHolds, Changes, Namespaces};
use geminga_broker_rules::Config;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_rules::policies::PolicyResolver;
use geminga_broker_rules::transaction::Transport;
use geminga_broker_rules::transaction::recorded::RecordedCommits;
use geminga_broker_schema::SchemaRegistry;
use geminga_common::clock::{Clock, Mono};
use geminga_common::ids::LedgerId;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metrics::LatencyHistogram;
use geminga_common::names::TopicName;
use geminga_common::tasks::TaskGroup;
use geminga_offload::Tier;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The time between the checks whether a backup still holds a topic.
const HOLD_CHECK_MS: u64 = 5000;

/// The current time on the monotonic clock and on the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic time.
    pub mono: Mono,
    /// Milliseconds since 1970.
    pub wall_ms: u64,
}

/// The services that all topics share.
pub struct TopicContext {
    /// The broker's settings.
    pub config: Config,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The group for all spawned tasks.
    pub tasks: TaskGroup,
    /// Cancelled when the broker starts to shut down.
    pub draining: CancellationToken,
    /// Resolves a topic's policies.
    pub policies: PolicyResolver,
    /// Used only by replicators, for schemas, for backups, and to remove the metadata of a deleted topic.
    pub namespaces: Namespaces,
    /// The schema registry.
    pub schemas: SchemaRegistry,
    /// The limits that topics share.
    pub quotas: Quotas,
    /// The entry formats of all protocols.
    pub formats: EntryFormats,
    pub(crate) conversions: ConversionCache,
    /// The cluster level.
    pub level: Arc<LevelWatch>,
    /// The highest ledger id from before the last accepted metadata rollback.
    pub(crate) rollback_boundary: Option<LedgerId>,
    /// Set when the core starts, because it needs the table of topics.
    pub(crate) transaction_transport: OnceLock<Box<dyn Transport>>,
    /// The commits during backups.
    pub recorded_commits: RecordedCommits,
    /// Reaches the shards of state tables.
    pub tables: table::Router,
    /// Runs the work of compactions, so that it does not delay publishers.
    pub background: LowPriorityPool,
    /// Limits the number of compactions that run at once, and with it their memory.
    pub(crate) compactions: Semaphore,
    /// The same for joining the chunks of messages.
    pub(crate) joins: Semaphore,
    /// The object store, if one is configured.
    pub tier: Option<Arc<Tier>>,
    /// The producer backoff of topics that were closed for a full disk. It is kept here to outlive those
    /// topics.
    pub disk_full: Mutex<DiskFullBackoff>,
    /// The time from the arrival of consecutive sends at a topic to their last receipt.
    pub publish_latency: LatencyHistogram,
    /// Latencies of lookups and loads.
    pub metrics: BrokerMetrics,
    /// The stats of topics that are not loaded.
    pub unloaded: UnloadedStats,
    /// The topics that may keep entries which no reader wants.
    pub holds: WatchedHolds,
    /// The loaded topics and partitions that have asked to be copied into their Iceberg tables.
    pub table_copies: Changes<TopicName>,
    /// An id of this broker process, unique for each start of any broker in the cluster.
    pub boot: u64,
    pub(crate) ids: AtomicU64,
}

impl TopicContext {
    /// The current time.
    pub fn now(&self) -> Now {
        Now { mono: self.clock.mono(), wall_ms: self.clock.wall_ms() }
    }

    /// Carries requests about transactions to other topics.
    pub fn transactions(&self) -> &dyn Transport {
        &**self.transaction_transport.get().expect("set before any topic is loaded")
    }

    /// If a running backup needs a topic's ledgers as they are, the time at which to ask again.
    pub(crate) fn held_until_ms(&self, topic: &TopicName) -> Option<u64> {
        let now_ms = self.clock.wall_ms();
        BackupHolds(&self.namespaces).cover(topic.namespace(), now_ms).then_some(now_ms + HOLD_CHECK_MS)
    }

    /// Returns a number that is unique within this process.
    pub fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a producer name that is unique within the cluster.
    pub(crate) fn new_producer_name(&self) -> String {
        format!("{}-{}-{}", self.config.cluster, self.boot, self.next_id())
    }
}
