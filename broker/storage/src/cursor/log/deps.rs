//! The services and settings that a broker gives to each cursor log.

use bytes::Bytes;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_bookie_client::record::ClosedLedger;
use geminga_common::clock::Clock;
use geminga_common::ids::{OwnerEpoch, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetadataStore};
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Attempts at a step that the log cannot continue without.
pub(super) const ATTEMPTS: u32 = 8;
/// Delays between those attempts.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// Settings of cursor logs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// A ledger is rolled once so many bytes (or twice its snapshot, if that is more) followed its snapshot.
    pub ledger_bytes_max: u64,
    /// Most bytes that wait to be appended; beyond, `CursorLog::persist` hands back what it was given.
    pub queue_bytes_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self { ledger_bytes_max: 64 << 20, queue_bytes_max: 16 << 20 }
    }
}

/// Writes the tombstone of a ledger: the ledger, its owner's id, the time in ms since 1970.
pub type EncodeTombstone = fn(&ClosedLedger, TopicId, u64) -> Bytes;

/// What a cursor log works with.
#[derive(Clone)]
pub struct Deps {
    /// The ledger protocol.
    pub ledgers: Arc<dyn Ledgers>,
    /// Cluster metadata.
    pub metadata: Arc<dyn MetadataStore>,
    /// Key layout of the cluster.
    pub keys: Keys,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Runs the log's task.
    pub tasks: TaskGroup,
    /// Source of op ids.
    pub rng: Arc<Mutex<Rng>>,
    /// Must hold in every transaction: that this process owns the bundle.
    pub guard: Vec<Compare>,
    /// The epoch of that ownership.
    pub owner_epoch: OwnerEpoch,
    /// Told when a deletion could not be finished: its tombstone stays for the sweep.
    pub tombstones_left: Arc<Notify>,
    /// The stored form of tombstones, which managed ledgers define.
    pub tombstone: EncodeTombstone,
    /// Settings.
    pub config: Config,
}
