//! Publishing and leased delivery from any broker, for protocols with acknowledgement deadlines.
//!
//! | Module | Contents |
//! |---|---|
//! | `types`, `error` | arguments and results |
//! | `entry` | messages as Pulsar entries |
//! | `client` | the handles on the client's broker, which authorize, route and retry |
//! | `link` | the messages between a handle and the owner of a partition |
//! | `owner` | appends, leases and administration on that owner |

mod client;
mod entry;
mod error;
mod link;
mod owner;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod types;

pub use client::{Event, Leases, Publisher, Reader, Receiver, Subscription, Topic};
pub use entry::{decode, encode};
pub use error::LeaseError;
pub use geminga_broker_core::topic::Start;
pub use types::{
    BATCH_MAX, Delivery, Fetch, Fetched, Message, PAUSED_PROPERTY, Poll, Properties, PublishOptions,
    Published, Receipt, SubscribeOptions, SubscriptionStats, TopicStats, topic_properties,
};
