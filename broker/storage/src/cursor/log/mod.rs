//! The cursor log: the durable cursors of one bundle, stored in one chain of ordinary ledgers.
//!
//! The broker that owns the bundle runs one task per log, and topics hold clonable [`CursorLog`] handles.
//! Requests that are queued while an append is in flight form the next append (group commit, without a
//! timer). A request completes once it is durable on the ack quorum. An idle log writes nothing, and a log
//! that never had a cursor has no ledger.
//!
//! A writer failure or a metadata conflict poisons the log: every later call fails with the same error, and
//! the bundle's owner opens the log again. Ledger recovery is therefore the only code that decides what a
//! failed append left behind.

mod deps;
mod error;
mod handle;
mod open;
mod parts;
mod queue;
pub mod rewrite;
mod salvage;
mod store;
#[cfg(test)]
mod tests;
mod worker;

pub use deps::{Config, Deps, EncodeTombstone};
pub use error::{Failed, WriteError};
pub use handle::CursorLog;
pub use open::{OpenError, read_closed};
pub use queue::{Done, QueueFull, Subscriptions};
pub use salvage::LOST_CURSORS;
