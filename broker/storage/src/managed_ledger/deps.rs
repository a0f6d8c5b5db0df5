//! The services and settings that a broker gives to each managed ledger.

use super::cache::CacheBudget;
use super::config::Config;
use super::history::{NodeCache, Nodes, Source};
use super::side::SideWriters;
use super::topic_ids::TopicIds;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_bookie_client::ownership::Ownership;
use geminga_common::clock::Clock;
use geminga_common::ids::{OwnerEpoch, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetadataStore};
use geminga_common::tasks::TaskGroup;
use geminga_offload::Tier;
use std::sync::Arc;

/// What a managed ledger needs from its broker.
#[derive(Clone)]
pub struct Deps {
    /// The ledger client.
    pub ledgers: Arc<dyn Ledgers>,
    /// The metadata store.
    pub meta: Arc<dyn MetadataStore>,
    /// Builds the keys of records in the metadata store.
    pub keys: Arc<Keys>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Runs background work.
    pub tasks: TaskGroup,
    /// Memory for cached entries, shared by all topics of the broker.
    pub cache: Arc<CacheBudget>,
    /// Ids for new topics, shared by all topics of the broker.
    pub topic_ids: Arc<TopicIds>,
    /// Limits for rollover, pending appends and read-ahead.
    pub config: Arc<Config>,
    /// The object store, if one is configured.
    pub tier: Option<Arc<Tier>>,
    /// The epoch at which this broker owns the topic's bundle.
    pub owner_epoch: OwnerEpoch,
    /// Conditions added to every transaction, to check that this broker still owns the bundle. Empty when no
    /// other broker can own it.
    pub guard: Vec<Compare>,
    /// Notified when a ledger deletion fails and leaves its tombstone, so that the periodic sweep retries it.
    pub tombstones_left: Arc<tokio::sync::Notify>,
    /// The side ledgers that the broker is writing.
    pub side_writers: Arc<SideWriters>,
    /// Whether a change of the topic record may start now. While it returns false, the open ledger grows
    /// beyond its size limit instead of rolling over.
    pub may_change: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Archive nodes, shared by all topics of the broker.
    pub node_cache: Arc<NodeCache>,
}

impl Deps {
    pub(super) fn ownership(&self) -> Ownership {
        Ownership { epoch: self.owner_epoch, guard: self.guard.clone() }
    }

    /// The stores that hold a topic's older ledger lists.
    #[must_use]
    pub fn list_source(&self, topic: (TopicId, u64)) -> Source<'_> {
        let nodes = self.tier.as_deref().map(|tier| (tier as &dyn Nodes, &*self.node_cache));
        Source { meta: &*self.meta, keys: &self.keys, nodes, topic }
    }
}
