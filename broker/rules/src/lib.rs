//! The decisions that topics and sessions apply. This crate does no I/O, starts no task and never waits.
//!
//! | Module | Contents |
//! |---|---|
//! | `config`, `policies` | the broker's settings; the policies in effect on a topic |
//! | `quota` | token buckets, and the terms of quotas |
//! | `retention`, `compaction` | the planner of TTLs and backlog quotas; the messages that a compaction keeps |
//! | `transaction`, `replication` | the state machines of transactions and of replicated subscriptions |
//! | `filter` | the language of filters and selectors |
//! | `format`, `stored_message` | the trait through which entries are parsed; the single messages of work queues |
//! | `client`, `error`, `reply`, `bounds` | the arguments and results of requests |
//! | `meter`, `message_estimate` | rates and counts |

pub mod bounds;
mod client;
pub mod compaction;
pub mod config;
mod error;
mod escaped_names;
pub mod filter;
pub mod format;
pub mod injected_bugs;
pub mod iso_time;
mod message_estimate;
pub mod meter;
pub mod policies;
pub mod quota;
pub mod replication;
mod reply;
pub mod retention;
pub mod stored_message;
pub mod transaction;

pub use bounds::Bounds;
pub use client::{BrokerClient, Client};
pub use config::{Config, ENTRY_OVERHEAD_MAX, MetricsLevel, OutOfRange, SERVER_VERSION, TablesConfig};
pub use error::TopicError;
pub use escaped_names::escaped_topic;
pub use message_estimate::MessageEstimate;
pub use reply::Reply;
