//! The protocol-neutral core of a broker. It knows no wire command and no socket, and keeps no durable state of its
//! own: everything is in ledgers and metadata.
//!
//! Protocols, the HTTP API and internal clients all enter through a [`Session`].
//!
//! | Module | Contents |
//! |---|---|
//! | [`session`], [`auth`] | the entry point; authentication, authorization and the audit log |
//! | [`topic`] | the task that owns a loaded topic; the sink traits that protocols implement |
//! | [`mod@format`], `conversion` | the trait through which the core parses a protocol's entries; their conversion for other protocols |
//! | [`filter`] | the selector language of subscription filters |
//! | [`dispatch`] | pure state machines that assign entries to consumers |
//! | [`namespace`] | tenants, namespaces, stored policies, partition counts, bundle ownership |
//! | [`schema`] | the schema registry |
//! | [`transaction`], `transaction_router` | the state machines of transactions; the delivery of their requests |
//! | [`table`] | durable keyed rows for the state of a protocol's clients |
//! | [`groups`], [`inventory`] | consumer groups, MQTT sessions and AMQP queues, for administration |
//! | [`replication`] | other clusters, and the interface of the protocol that copies messages to them |
//! | [`topic_metadata`] | what is removed together with a topic |
//! | [`topology`] | topics, their owners and the brokers, for clients that route their own requests |
//! | `core` | assembles the parts; start and drain |
//! | `topics`, `bundles`, `cursor_logs`, `storage` | loading a topic, and the things that a load needs |
//! | `policies` | the policies in effect on a topic |
//! | [`quota`] | limits that topics share, and the usage of each tenant |
//! | [`placement`], [`balancing`] | which broker serves which bundle; hand-over, split and failure detection |
//! | [`peers`] | the other brokers, and the link to them |
//! | [`bookies`] | drains, racks and affinity groups |
//! | `record_cache` | in-memory copies of metadata records |
//! | `maintenance` | background tasks |
//! | `cluster`, `health`, `level`, `size_limits` | the state of the cluster as this broker sees it |

mod addresses;
mod advertised_listeners;
pub mod auth;
pub mod balancing;
pub mod bookies;
mod bundles;
mod cluster;
mod config;
mod conversion;
mod core;
mod counter;
mod cursor_logs;
mod deps;
pub mod dispatch;
mod error;
mod escaped_names;
pub mod filter;
pub mod format;
pub mod groups;
mod health;
pub mod inventory;
pub mod iso_time;
mod level;
pub mod mailbox;
mod maintenance;
mod meter;
mod metrics;
pub mod namespace;
pub mod peers;
pub mod placement;
mod policies;
pub mod quota;
mod record_cache;
pub mod replication;
mod reply;
pub mod schema;
pub mod session;
#[cfg(any(test, feature = "test-util"))]
pub mod simulated_cluster;
mod size_limits;
mod storage;
pub mod table;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod topic;
pub mod topic_metadata;
mod topics;
pub mod topology;
pub mod transaction;
mod transaction_router;

pub use self::core::{Core, SERVER_VERSION};
pub use addresses::{Addresses, TlsUrls, authority};
pub use advertised_listeners::{AdvertisedListeners, ListenerUrls, UnknownListener};
pub use cluster::Cluster;
pub use config::{Config, ENTRY_OVERHEAD_MAX, MetricsLevel, OutOfRange};
pub use counter::Counter;
pub use deps::{Deps, IsDiskFull, LowestEntryLimit, Plugins};
pub use error::TopicError;
pub use escaped_names::escaped_topic;
pub use health::Unhealthy;
pub use policies::{Exceeded, schema_compatibility};
pub use reply::Reply;
pub use session::Session;
pub use size_limits::SizeLimits;
