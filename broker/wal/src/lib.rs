//! The write-ahead log (WAL) that the ledgers of one broker process share on object storage.
//!
//! | Module | Contents |
//! |---|---|
//! | `writer`, `buffer` | appends, log objects and flushes; the writer's memory, without I/O |
//! | `reader` | reads of flushed entries |
//! | `recovery` | fences a writer, and flushes its log |
//! | `collector`, `sweep` | drops deleted ledgers and merges segments; deletes garbage |
//! | `change`, `segments` | replaces a manifest; packs runs into segments |
//! | `format`, `manifest`, `record` | the stored forms of objects, of manifests and of metadata |
//! | `objects`, `metadata` | calls to the two stores, with their retries |
//! | `deps`, `error` | dependencies and settings; errors |
//! | `injected_bugs`, `simulation` | deliberate bugs; the simulation that must detect them |

mod buffer;
mod change;
mod collector;
mod deps;
mod error;
mod format;
mod injected_bugs;
mod manifest;
mod metadata;
mod objects;
mod reader;
mod record;
mod recovery;
mod segments;
#[cfg(test)]
mod simulation;
mod sweep;
mod writer;

pub use buffer::Listener;
pub use collector::collect;
pub use deps::{Config, Deps};
pub use error::{Fenced, WalError};
pub use reader::Reader;
pub use record::WalId;
pub use recovery::recover;
pub use sweep::sweep;
pub use writer::Wal;
