//! Decides which consumer receives which entry, or why dispatch must wait. There is a pure state machine for
//! each subscription type. README.md lists the invariants.
//!
//! | Module | Contents |
//! |---|---|
//! | `types` | inputs and outputs: entry metadata, decisions, deliveries, effects, wait reasons |
//! | `dispatcher` | [`Dispatcher`], the common interface of all subscription types |
//! | `single_active` | Exclusive and Failover |
//! | `shared`, `chunks` | Shared, and its routing of chunked messages |
//! | `selective`, `members` | Shared with consumers that accept only some messages; parts of batches |
//! | `key_shared`, `selector`, `hash_states` | Key_Shared, its hash assignment and its per-hash state |
//! | `multi_consumer` | state common to Shared and Key_Shared: pending acks, redelivery counts |
//! | `consumers`, `delayed` | their permits and round robin; their delayed-message tracker |
//! | `reader` | the read position and the read in flight |
//! | `position_map` | a paged map from positions to small values |
//! | [`hashing`] | Murmur3 as Pulsar clients compute it |

mod chunks;
mod consumers;
mod delayed;
mod dispatcher;
mod hash_states;
pub mod hashing;
mod key_shared;
mod members;
mod multi_consumer;
mod position_map;
mod reader;
mod selective;
mod selector;
mod shared;
mod single_active;
mod types;

pub use dispatcher::Dispatcher;
pub use members::Members;
pub use selective::{Share, Shares};
pub use types::*;

#[cfg(test)]
mod tests;
