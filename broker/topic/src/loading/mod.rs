//! Loads topics on first use, and keeps track of those that are not loaded.
//!
//! | Module | Contents |
//! |---|---|
//! | `start`, `deps` | builds the table of topics from a broker's dependencies |
//! | `topics` | that table |
//! | `bundles`, `cursor_logs`, `storage`, `object_class` | the things that a load needs |
//! | `metadata_changes`, `sweep` | lost bundles, changed policies and deleted namespaces |
//! | `rollback` | the offsets that a rollback of the metadata has erased |
//! | `deletion` | an owner's part in a deletion that spans topics |
//! | `survey`, `unloaded_topics` | the size, backlog and deadlines of topics that are not loaded |
//! | `transaction_router`, `membership` | requests about transactions; the running brokers |

pub mod bundles;
mod cursor_logs;
pub mod deletion;
mod deps;
mod membership;
mod metadata_changes;
mod object_class;
mod rollback;
mod start;
pub mod storage;
pub mod survey;
pub mod sweep;
mod topics;
pub mod transaction_router;
pub mod unloaded_topics;

pub use deps::{Deps, IsDiskFull, LowestEntryLimit, Plugins};
pub use start::{Started, start};
pub use topics::Topics;
