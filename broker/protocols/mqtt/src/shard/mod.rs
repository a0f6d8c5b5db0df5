//! Runs the [state](crate::state) of the shards that this broker owns.
//!
//! | Module | Contents |
//! |---|---|
//! | `service` | loads shards and finds their owners |
//! | `coordinator` | a loaded shard: its state, and the writing of its rows |
//! | `tail`, `fronts` | reads and holds the log; the order between its partitions |
//! | `parking` | copies queued messages out of the log |
//! | `moving`, `segment_store` | moves longer queues out of the log; the topic that gets them |
//! | `timers` | expiry, wills and periodic writes |
//! | `idle` | decides whether a shard can leave memory |
//! | `requests` | requests to shards on any broker, including the inventory |
//! | `statistics` | the counts behind `$SYS/broker/` |
//! | `group_link` | the streams between a shared subscription and its members |
//! | `deps`, `access` | dependencies and permission checks |

mod access;
mod coordinator;
mod deps;
mod fronts;
pub(crate) mod group_link;
mod idle;
mod moving;
mod parking;
mod requests;
mod segment_store;
mod service;
mod statistics;
mod tail;
mod timers;

pub(crate) use access::{Access, Publishing};
pub(crate) use coordinator::{Coordinator, Starts, Write, starts};
pub(crate) use deps::Deps;
pub(crate) use requests::shard_of;
pub(crate) use service::Shards;
pub(crate) use statistics::{STATISTICS_INTERVAL, Statistics};
