//! A loaded topic: one task that owns all of its state, and a handle that sends messages to that task.
//!
//! | Module | Contents |
//! |---|---|
//! | `sink`, `request`, `snapshot` | the types that protocols implement, pass in and get back |
//! | `handle`, `message` | the handle, and the messages that it sends |
//! | `task`, `admin` | the task, which routes messages to the parts below |
//! | `publisher` | producers, appends, receipts, deduplication, publish rates |
//! | `subscriptions` | consumers, delivery, acknowledgements, seeks, filters, replicators |
//! | `indexed` | idempotent batches, and reads by message index without a subscription |
//! | [`replicator`] | the interface of the protocol that copies messages to other clusters |
//! | `conversion`, `set_aside` | converts entries for readers of another protocol; the entries for which that fails |
//! | `retention` | TTL, backlog quotas, hiding of expired entries, trimming |
//! | `offloader` | uploads to the object store, release of bookie copies |
//! | `compaction` | the compacted view |
//! | `export` | reads the stored entries for a backup |
//! | `transactions` | the transactions that use the topic, and the coordinator that it may host |
//! | `delay_index` | the stored index of delayed entries |
//! | `offset_readers` | the consumers that bypass a subscription's dispatcher |
//! | `quota_rollover` | early rollover near the tenant's storage quota |
//! | `inactivity` | when an inactive topic is deleted |
//! | `non_persistent`, `memory_log` | how a non-persistent topic differs, and its log |
//! | `unpacking` | which turns run on a low-priority thread |
//! | `suspended` | clients that wait for the end of a hand-over |
//! | `state`, `context`, `log`, `scan`, `continuation` | what the parts share |
//!
//! The parts never call each other, except that retention and transactions acknowledge on behalf of
//! subscriptions. A part that cannot continue returns an error, and the task then closes the topic.

mod access_mode;
mod admin;
pub(crate) mod compaction;
pub(crate) mod context;
mod continuation;
mod conversion;
mod delay_index;
pub(crate) mod disk_full;
pub(crate) mod export;
mod handle;
mod idle;
mod inactivity;
mod indexed;
mod list_waits;
mod log;
mod memory_log;
mod message;
pub(crate) mod non_persistent;
mod offloader;
mod offset_readers;
mod publisher;
mod quota_rollover;
pub mod replicator;
mod request;
mod retention;
mod scan;
mod schema_conversion;
mod set_aside;
mod sink;
pub mod snapshot;
mod state;
mod storage_rates;
mod subscriptions;
mod suspended;
pub(crate) mod task;
pub(crate) mod transactions;
mod unpacking;

pub use access_mode::AccessMode;
pub use geminga_broker_storage::managed_ledger::ReadEntry;
pub use handle::TopicHandle;
pub(crate) use indexed::batch_index::BatchIndex;
pub use indexed::{
    Appended, BatchRefusal, BatchSequence, Bounds, CopiedAt, DerivedState, LogEntries, LogQuery, LogReader,
    NewBatch, ProducerProgress, TimedIndex,
};
pub(crate) use offloader::footers::IndexingReader;
pub(crate) use offloader::restore;
pub(crate) use publisher::Append;
pub use request::*;
pub(crate) use set_aside::UNREADABLE_SUBSCRIPTION;
pub use sink::*;
pub(crate) use subscriptions::holds::{Holds, TopicHolds};
pub use subscriptions::indexed_cursor::{CursorProgress, IndexedCursor, Presence};
pub use subscriptions::leased::{LeasedTopic, Start};
pub(crate) use subscriptions::queue_cursor::is_reserved;
pub use subscriptions::queue_cursor::{CursorStatus, QueueCursor, QueueEntry};
pub use subscriptions::unacked_runs::{BacklogRange, UnackedRuns};
pub use subscriptions::unclaimed::UNCLAIMED_SUBSCRIPTION;
pub use subscriptions::work::{Place, Work, WorkProtocol, WorkQueue};
pub(crate) use subscriptions::{IDLE_SINCE, expiry_ms, follows_retention};
pub(crate) use suspended::SuspendedClients;
