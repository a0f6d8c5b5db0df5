//! A loaded topic: one task that owns all of its state, and handles that send messages to that task.
//!
//! | Module | Contents |
//! |---|---|
//! | `loading` | the table of topics, their bundles and cursor logs, and the topics that are not loaded |
//! | `task` | the task, which routes messages to its parts |
//! | `handles`, `export` | access to one subscription, work queue or reader; reads for a backup |
//! | `handle`, `message`, `list_waits` | the handle of a topic, and the messages that it sends |
//! | `publisher` | producers, appends, receipts, deduplication, publish rates |
//! | `retention`, `quota_rollover`, `inactivity` | TTL, backlog quotas and trimming; the storage quota; deletion |
//! | `offloader`, `compaction`, `transactions` | uploads; the compacted view; the topic's transactions and coordinator |
//! | `part` | the trait for a part's turn, deadline and idleness |
//! | `replicator` | the interface of the protocol that copies messages to other clusters |
//! | `subscriptions` | consumers, delivery, acknowledgements, seeks, filters, work queues |
//! | `indexed`, `delay_index` | reads by message index and idempotent batches; the index of delayed entries |
//! | `state`, `log`, `conversion` | what the parts share; the log; entries for readers of another protocol |
//! | `context`, `table`, `quota`, `unloaded_stats` | what the topics of a broker share |
//! | `sink`, `request`, `snapshot`, `consumer_config` | the types that callers implement, pass in and get back |

mod access_mode;
mod batch_types;
mod compacted_view;
pub(crate) mod compaction;
mod consumer_config;
pub mod context;
mod conversion;
mod conversion_cache;
mod delay_index;
pub(crate) mod disk_full;
mod expiry_rule;
pub mod export;
mod handle;
mod handles;
mod idle;
mod inactivity;
mod indexed;
pub mod level;
mod list_waits;
pub mod loading;
mod log;
mod memory_log;
mod message;
mod metrics;
mod offloader;
mod offset_readers;
mod part;
pub mod properties;
mod publisher;
pub mod quota;
mod quota_rollover;
pub(crate) mod replication_feed;
pub mod replicator;
mod request;
mod retention;
mod scan;
mod schema_conversion;
mod sink;
pub mod slow_store;
pub mod snapshot;
mod state;
pub mod storage_rates;
mod subscriptions;
mod suspended;
pub mod table;
pub mod task;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
mod throttle;
mod topic_metadata;
pub mod transactions;
pub mod unloaded_stats;
mod unpacking;
mod wal_calls;
mod watched_holds;

pub use access_mode::AccessMode;
pub use batch_types::{
    Appended, BatchRefusal, CopiedAt, LogEntries, LogQuery, NewBatch, ProducerProgress, TimedIndex,
};
pub use consumer_config::{ConsumerConfig, Engine, OnEvent, QueueEvent, Sharing};
pub use geminga_broker_rules::Bounds;
pub use geminga_broker_rules::format::BatchSequence;
pub use geminga_broker_rules::stored_message::Place;
pub use geminga_broker_storage::managed_ledger::ReadEntry;
pub use handle::TopicHandle;
pub use handles::derived_state::DerivedState;
pub use handles::holds::{Holds, TopicHolds};
pub use handles::log_reader::LogReader;
pub use handles::subscription::by_index::{CursorProgress, Presence};
pub use handles::subscription::creation::Start;
pub use handles::subscription::{CursorStatus, QueueEntry, SubscriptionHandle};
pub use handles::table_reader::{CopyStart, TableEntries, TableReader};
pub use handles::work_queue::WorkQueue;
pub use indexed::assembler::CHUNK_SPAN_MS;
pub use offloader::footers::IndexingReader;
pub use offloader::restore;
pub use publisher::Append;
pub use request::*;
pub use sink::*;
pub use state::batch_index::BatchIndex;
pub use state::set_aside::UNREADABLE_SUBSCRIPTION;
pub use subscriptions::expiry_ms;
pub use subscriptions::reserved_names::is_reserved;
pub use subscriptions::subscription::idle_time::IDLE_SINCE;
pub use subscriptions::subscription::queue::Work;
pub use subscriptions::table::follows_retention;
pub use subscriptions::unclaimed::UNCLAIMED_SUBSCRIPTION;
pub use suspended::SuspendedClients;
