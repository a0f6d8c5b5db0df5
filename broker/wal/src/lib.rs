//! The write-ahead log (WAL) that the ledgers of one broker process share on object storage.
//!
//! | Module | Contents |
//! |---|---|
//! | `ledgers` | the ledgers of both storage classes, as a broker uses them |
//! | `writer`, `buffer` | appends, log objects and flushes; the writer's memory, without I/O |
//! | `reader`, `run_cache` | reads of flushed entries |
//! | `recovery` | fences a writer, and flushes its log |
//! | `collector`, `sweep` | drops deleted ledgers and merges segments; deletes garbage |
//! | `change`, `segments` | replaces a manifest; packs runs into segments |
//! | `format`, `manifest`, `record` | the stored forms of objects, of manifests and of metadata |
//! | `objects`, `metadata` | calls to the two stores, with their retries |
//! | `progress`, `sizes` | tells a slow store from a failed one; fits objects to a slow link |
//! | `check`, `rollback` | the parts of `storage fsck` and `accept-metadata` |
//! | `config`, `deps`, `error` | settings; dependencies; errors |
//! | `injected_bugs`, `simulation` | deliberate bugs; the simulation that must detect them |

mod buffer;
mod change;
mod check;
mod collector;
mod config;
mod deps;
mod error;
mod format;
mod injected_bugs;
mod ledgers;
mod manifest;
mod metadata;
mod objects;
mod progress;
mod reader;
mod record;
mod recovery;
mod rollback;
mod run_cache;
mod segments;
#[cfg(test)]
mod simulation;
mod sizes;
mod sweep;
mod writer;

pub use check::{Checked, check, may_hold_entries};
pub use config::Config;
pub use deps::Deps;
pub use error::WalError;
pub use ledgers::{Host, Peers, Router, Stats};
pub use progress::Slowness;
pub use rollback::{Held, Logs, adopt_manifests};
