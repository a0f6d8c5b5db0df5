//! The state of bookies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of one bookie.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BookieStatus {
    /// The bookie's name.
    pub bookie_id: String,
    /// The `host:port` of its service.
    pub address: String,
    /// `writable`, `nearly_full`, `full`, `read_only`, `draining`, `drained` or `data_loss`.
    pub state: String,
    /// Whether it holds its lease.
    pub running: bool,
    /// The zone that placement uses; empty if none is set.
    pub zone: String,
    /// The rack that placement uses; empty if none is set.
    pub rack: String,
    /// Its group, for bookie affinity.
    pub group: Option<String>,
    /// Its free disk space, to within 5 %. A bookie of an earlier release reports none.
    pub free_bytes: Option<u64>,
    /// The progress of its drain, if it is being drained or has been.
    pub drain: Option<DrainStatus>,
    /// The progress of moving some of its ledgers to bookies with more space, while that runs.
    pub rebalance: Option<DrainStatus>,
}

/// The progress of a drain, or of rebalancing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainStatus {
    /// When the drain was requested, in milliseconds since 1970.
    pub started_ms: u64,
    /// Whether no ledger uses the bookie any more.
    pub drained: bool,
    /// Ledgers that have been moved.
    pub ledgers_moved: u64,
    /// Bytes that have been moved.
    pub bytes_moved: u64,
    /// Closed ledgers that remain to be moved.
    pub ledgers_left: u64,
    /// Bytes of closed ledgers that remain to be moved.
    pub bytes_left: u64,
    /// Ledgers that their owners have yet to close.
    pub open_ledgers: u64,
    /// The estimated time to move the closed ledgers, once the speed is known.
    pub seconds_left: Option<u64>,
    /// Why the drain cannot finish at present.
    pub problem: Option<String>,
}
