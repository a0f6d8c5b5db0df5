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

/// Maximum attempts at a required step, such as creating a ledger, before the log fails.
pub(super) const ATTEMPTS: u32 = 8;
/// Delays between attempts at a failed cursor log step, such as creating a ledger.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// Settings of cursor logs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// Each ledger starts with a snapshot of all cursors. It is rolled over once this many more bytes are
    /// written, or twice the snapshot's size if that is more.
    pub ledger_bytes_max: u64,
    /// Maximum queued bytes. Above it, `CursorLog::persist` hands the acks back to the caller and other
    /// requests fail as busy.
    pub queue_bytes_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self { ledger_bytes_max: 64 << 20, queue_bytes_max: 16 << 20 }
    }
}

/// Encodes a tombstone from the ledger, its owner's id and the time in ms since 1970.
pub type EncodeTombstone = fn(&ClosedLedger, TopicId, u64) -> Bytes;

/// What a cursor log needs from its broker.
#[derive(Clone)]
pub struct Deps {
    /// The ledger client.
    pub ledgers: Arc<dyn Ledgers>,
    /// The metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// Builds the keys of records in the metadata store.
    pub keys: Keys,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Runs the log's task.
    pub tasks: TaskGroup,
    /// Generates op ids, the random ids that identify metadata writes.
    pub rng: Arc<Mutex<Rng>>,
    /// Conditions added to every transaction, to check that this broker still owns the bundle.
    pub guard: Vec<Compare>,
    /// The epoch at which this broker owns the cursor log's bundle.
    pub owner_epoch: OwnerEpoch,
    /// Notified when a ledger deletion fails and leaves its tombstone, so that the periodic sweep retries it.
    pub tombstones_left: Arc<Notify>,
    /// Encodes tombstones, in the format that managed ledgers define.
    pub tombstone: EncodeTombstone,
    /// The cursor log's limits for ledger size and queued bytes.
    pub config: Config,
}
