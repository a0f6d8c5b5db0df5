//! The broker's connection to bookies and metadata, from which managed ledgers and cursor logs get their dependencies.

use super::deps::Deps;
use crate::level::LevelWatch;
use crate::slow_store::StorageTimer;
use geminga_broker_cluster::ownership::{GatedStore, Grant};
use geminga_broker_rules::Config;
use geminga_broker_storage::cursor;
use geminga_broker_storage::managed_ledger::side::SideWriters;
use geminga_broker_storage::managed_ledger::{self as ml, CacheBudget};
use geminga_broker_wal::Router;
use geminga_common::clock::Clock;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::{LeaseStatus, Session};
use geminga_common::metadata::{Compare, MetadataStore};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use geminga_offload::Tier;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// A broker's access to ledgers and metadata.
pub struct Storage {
    /// The metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// The metadata store, wrapped to refuse writes while this broker's lease is overdue for renewal or lost.
    pub gated: Arc<dyn MetadataStore>,
    /// The cluster's metadata keys.
    pub keys: Arc<Keys>,
    /// The cluster level.
    pub level: Arc<LevelWatch>,
    /// This process's lease.
    pub lease: Session,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The group for all spawned tasks.
    pub tasks: TaskGroup,
    /// Notified when a ledger deletion could not be finished, which leaves a tombstone.
    pub tombstones_left: Arc<Notify>,
    side_writers: Arc<SideWriters>,
    /// Ledgers of all storage classes.
    pub ledgers: Arc<Router>,
    tier: Option<Arc<Tier>>,
    /// The memory of the entry cache.
    pub cache: Arc<CacheBudget>,
    topic_ids: Arc<ml::TopicIds>,
    node_cache: Arc<ml::history::NodeCache>,
    ledger_config: Arc<ml::Config>,
    cursor_ledger_bytes: u64,
}

impl Storage {
    /// Limits an operation that waits for storage.
    pub fn timer(&self) -> StorageTimer {
        StorageTimer(self.ledgers.clone())
    }

    pub(crate) fn new(
        config: &Config,
        deps: &Deps,
        keys: Arc<Keys>,
        level: Arc<LevelWatch>,
        ledgers: Arc<Router>,
    ) -> Self {
        Self {
            metadata: deps.metadata.clone(),
            gated: Arc::new(GatedStore::new(deps.metadata.clone(), deps.session.clone())),
            level,
            keys,
            lease: deps.session.clone(),
            clock: deps.clock.clone(),
            tasks: deps.tasks.clone(),
            tombstones_left: Arc::default(),
            side_writers: SideWriters::new(deps.addresses.member().id),
            ledgers,
            tier: deps.tier.clone(),
            cache: CacheBudget::new(config.cache.0 as usize),
            topic_ids: Arc::default(),
            node_cache: Arc::default(),
            ledger_config: Arc::new(ml::Config {
                roll_bytes: config.ledger_size.0,
                roll_entries: config.ledger_entries,
                idle_close: config.idle_timeout(),
                entry_bytes_max: config.max_entry(),
                // No limit per ledger: the broker's `publish_budget` already limits the bytes that wait to be
                // stored.
                pending_bytes_max: usize::MAX,
                ..ml::Config::default()
            }),
            cursor_ledger_bytes: config.cursor_ledger_size.0,
        }
    }

    /// The dependencies of a managed ledger. Each of its metadata transactions includes the ownership
    /// conditions in `guard`.
    pub fn ledger_deps(&self, owner_epoch: OwnerEpoch, guard: Vec<Compare>) -> ml::Deps {
        let lease = self.lease.clone();
        ml::Deps {
            ledgers: self.ledgers.clone(),
            meta: self.gated.clone(),
            keys: self.keys.clone(),
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            cache: self.cache.clone(),
            topic_ids: self.topic_ids.clone(),
            config: self.ledger_config.clone(),
            tier: self.tier.clone(),
            owner_epoch,
            guard,
            tombstones_left: self.tombstones_left.clone(),
            side_writers: self.side_writers.clone(),
            may_change: Arc::new(move || lease.lease_status() == LeaseStatus::Held),
            node_cache: self.node_cache.clone(),
        }
    }

    /// The dependencies for work on ledgers that belong to no topic. Such work needs no bundle ownership.
    pub fn unowned_deps(&self) -> ml::Deps {
        self.ledger_deps(OwnerEpoch(0), Vec::new())
    }

    /// The dependencies of an owned bundle's cursor log.
    pub fn cursor_deps(&self, grant: &Grant) -> cursor::Deps {
        self.guarded_cursor_deps(grant.epoch, grant.guard.clone())
    }

    /// The dependencies of a cursor log whose metadata transactions include `guard`.
    pub fn guarded_cursor_deps(&self, owner_epoch: OwnerEpoch, guard: Vec<Compare>) -> cursor::Deps {
        cursor::Deps {
            ledgers: self.ledgers.clone(),
            metadata: self.gated.clone(),
            keys: (*self.keys).clone(),
            clock: self.clock.clone(),
            tasks: self.tasks.clone(),
            rng: Arc::new(Mutex::new(Rng::from_system())),
            guard,
            owner_epoch,
            tombstones_left: self.tombstones_left.clone(),
            tombstone: ml::record::encode_tombstone,
            config: cursor::Config {
                ledger_bytes_max: self.cursor_ledger_bytes,
                ..cursor::Config::default()
            },
        }
    }
}
