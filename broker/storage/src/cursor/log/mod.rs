//! [`CursorLog`]: the durable cursors of one bundle in one chain of ordinary ledgers.
//!
//! Owner: the broker that owns the bundle; one task per log owns the writer, everyone else holds a clonable handle. What is
//! queued while an append is on its way goes out as the next append (natural batching, no timer); an idle log writes nothing,
//! and a log that never had a cursor has no ledger. A request is answered once it is durable on its ack quorum.
//!
//! Any failure of the writer or a lost race in metadata poisons the handle: every call then fails with the same reason, and the
//! bundle's owner opens the log anew. This is simpler to trust than going on: what a failed append left behind is decided by
//! recovery alone.

mod deps;
mod error;
mod handle;
mod open;
mod queue;
mod salvage;
mod store;
#[cfg(test)]
mod tests;
mod worker;

pub use deps::{Config, Deps, EncodeTombstone};
pub use error::{Failed, WriteError};
pub use handle::CursorLog;
pub use open::OpenError;
pub use queue::{Done, QueueFull, Subscriptions};
pub use salvage::LOST_CURSORS;
