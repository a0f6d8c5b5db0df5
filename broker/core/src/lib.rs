//! The protocol-neutral core of a broker. It knows no wire command and no socket, and keeps no durable state of its
//! own: everything is in ledgers and metadata.
//!
//! Protocols, the HTTP API and internal clients all enter through a [`Session`].
//!
//! | Module | Contents |
//! |---|---|
//! | [`session`] | the entry point, which authorizes each operation |
//! | [`state_table`], [`topology`], [`quota_exchange`] | services that protocols and the broker start on a core |
//! | [`backup`] | the snapshot and the reads of a backup; the restore of a namespace |
//! | `core` | assembles the parts; start and drain |
//! | `maintenance`, [`balancing`], [`usage`] | background tasks; hand-over, split and failure detection; tenants' usage |
//! | `stuck_entries`, `watched_holds` | releasing entries that no reader wants |
//! | `transaction_router` | the delivery of requests about transactions |
//! | `topics`, `bundles`, `cursor_logs`, `storage` | loading a topic, and the things that a load needs |
//! | `cluster`, `health`, `home`, `level`, `size_limits` | the state of the cluster as this broker sees it |
//! | [`topic`] | the task that owns a loaded topic; the sink traits that protocols implement |
//! | [`unloaded_stats`] | the size and backlog of topics that are not loaded |
//! | [`coalescing`] | fewer wake-ups under a flood of small commands |
//! | [`topic_changes`] | the trait through which protocols delete topics and add partitions |
//! | `topic_metadata` | what is removed together with a topic |
//! | [`table`] | durable keyed rows for the state of a protocol's clients |
//! | [`bridge`] | published messages that one protocol passes to another |
//! | [`groups`], [`inventory`] | consumer groups, sessions and queues, for administration |
//! | [`idle`] | when cached state can leave memory |
//! | `object_class`, `wal_calls` | the write-ahead log on object storage, and the calls about it |
//! | [`slow_store`] | timeouts that wait for a slow object store |
//! | `membership` | the running brokers, for [`rpc`] |
//! | `policies`, [`quota`] | the policies in effect on a topic; limits that topics share |
//! | [`transaction`], [`replication`] | the state machines of transactions and of replicated subscriptions |
//! | [`mod@format`], [`filter`] | the trait through which the core parses entries; the language of filters |

pub mod backup;
pub mod balancing;
mod bounds;
pub mod bridge;
mod bundles;
mod client;
mod cluster;
pub mod coalescing;
mod config;
mod core;
mod counter;
mod cursor_logs;
mod deps;
mod error;
mod escaped_names;
pub mod filter;
pub mod format;
pub mod groups;
mod health;
pub mod home;
pub mod idle;
pub mod injected_bugs;
pub mod inventory;
pub mod iso_time;
mod level;
pub mod mailbox;
mod maintenance;
mod membership;
mod message_estimate;
mod meter;
mod metrics;
pub mod mirrors;
mod object_class;
mod policies;
pub mod quota;
pub mod quota_exchange;
pub mod replication;
mod reply;
pub mod session;
#[cfg(any(test, feature = "test-util"))]
pub mod simulated_cluster;
mod size_limits;
pub mod slow_store;
pub mod state_table;
mod storage;
pub mod stuck_entries;
pub mod table;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod topic;
pub mod topic_changes;
mod topic_metadata;
mod topics;
pub mod topology;
pub mod transaction;
mod transaction_router;
pub mod unloaded_stats;
pub mod usage;
mod wal_calls;
mod watched_holds;

pub use self::core::Core;
pub use client::BrokerClient;
pub use cluster::Cluster;
pub use config::{Config, ENTRY_OVERHEAD_MAX, MetricsLevel, OutOfRange, SERVER_VERSION};
pub use counter::Counter;
pub use deps::{Deps, IsDiskFull, LowestEntryLimit, Plugins};
pub use error::TopicError;
pub use escaped_names::escaped_topic;
pub use geminga_broker_rpc as rpc;
pub use geminga_broker_schema::skip_versions as skip_schema_versions;
pub use geminga_broker_wal::{Slowness, Stats as WalStats};
pub use health::Unhealthy;
pub use message_estimate::MessageEstimate;
pub use policies::{Exceeded, schema_compatibility};
pub use reply::Reply;
pub use session::Session;
pub use size_limits::SizeLimits;
