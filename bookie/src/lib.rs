//! The storage node. It stores entries durably; all quorum logic is in the client. See
//! `docs/internals/bookie-engine.md`.
//!
//! | Module | Contents |
//! |---|---|
//! | [`Config`] | settings |
//! | [`Bookie`] | the running store with its journal, flush and reader threads |
//! | [`InProcess`] | `BookieRpc` for bookies in the same process |
//! | [`node`] | a bookie as a cluster member: registration, liveness |
//! | [`service`] | the gRPC service |
//! | [`add_metrics`] | the store's Prometheus metrics |
//! | [`promote`] | gives a store that lost data a new incarnation |
//! | [`accept_loss`] | the same for a store that holds the only copy |
//! | [`DiskSpace`] | disk usage levels with hysteresis (no I/O) |
//! | `store` | opening a store; single steps of flush, garbage collection, merge and scrub |
//! | `gc` | finds dead blocks and merge candidates (no I/O) |
//! | `shard` | the state machine: admission, write cache, batches, flush plans (no I/O) |
//! | `journal` | journal files, bulk files and replay |
//! | `segments` | writing and reading segment files |
//! | `shard_map` | which shard a ledger belongs to |
//! | `manifest` | segment list, ledger states and the journal mark, in redb |
//! | `query` | reads, ledger tails and ledger stats |
//! | [`inspect`] | offline inspection |
//! | `format` | on-disk formats |
//! | `fuzz` | fuzz entry points |
//! | `injected_bugs` | injected bugs, for tests |

mod config;
mod disk_usage;
mod engine;
mod format;
#[cfg(feature = "test-util")]
pub mod fuzz;
mod gc;
mod in_process;
pub mod injected_bugs;
pub mod inspect;
mod journal;
mod manifest;
mod metrics;
pub mod node;
mod query;
mod segments;
pub mod service;
mod shard;
mod shard_map;
#[cfg(any(test, feature = "test-util"))]
pub mod single_threaded;
mod stats;
mod store;
#[cfg(any(test, feature = "test-util"))]
pub mod test_values;

pub use config::{Config, ConfigError};
pub use disk_usage::{DiskSpace, Watermarks};
pub use engine::{Bookie, Health, accept_loss, promote, view_loss};
pub use format::accepted_losses::AcceptedLoss;
pub use in_process::InProcess;
pub use metrics::add_metrics;
pub use stats::StoreStats;
pub use store::{
    Accepted, LossFindings, LossView, Losses, Lost, OpenError, Progress, StoreIdentity, identify_store,
    stored_shards,
};
