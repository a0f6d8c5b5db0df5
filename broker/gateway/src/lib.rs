//! The way from protocols to topics. A [`Session`] checks grants and quotas, and its [`Publisher`], [`Reader`] and
//! [`Consumer`] work from any broker.
//!
//! | Module | Contents |
//! |---|---|
//! | `session` | the entry point and its handles |
//! | `link`, `owner` | the messages between a handle and the owner of a partition; that owner's side |
//! | `types`, `error`, `entry` | arguments and results; messages as Pulsar entries |
//! | `state_table`, `topology`, `home` | durable keyed rows; the owners of topics; the broker of state in memory |
//! | `core`, `cluster`, `size_limits` | the services that sessions share |
//! | `bridge`, `topic_changes` | calls from one protocol to another |
//! | `groups`, `inventory`, `mirrors` | what protocols register for administration |
//! | `idle`, `coalescing` | when cached state can leave memory; fewer wake-ups |

pub mod bridge;
pub mod cluster;
pub mod coalescing;
pub mod core;
pub mod entry;
mod error;
pub mod groups;
pub mod home;
pub mod idle;
pub mod inventory;
// Public only for a test that sends requests past the checks of the handles.
#[doc(hidden)]
pub mod link;
pub mod mirrors;
mod owner;
pub mod session;
mod size_limits;
pub mod state_table;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod topic_changes;
pub mod topology;
mod types;

pub use self::core::{Core, Internals};
pub use entry::{decode, encode};
pub use error::GatewayError;
pub use geminga_broker_topic::properties::{PAUSED_PROPERTY, Properties, topic_properties};
pub use geminga_broker_topic::{
    AckedId, AdminRequest, Appended, BatchRefusal, ConsumerConfig, DerivedState, Engine, LogQuery, LogReader,
    NewBatch, QueueEntry, QueueEvent, Start, SubscriptionHandle, TopicHandle, Work, WorkQueue, slow_store,
    table,
};
pub use owner::Owners;
pub use session::Session;
pub use session::handles::{Consumer, Event, Mover, Publisher, Reader, Receiver, Sent, Topic};
pub use size_limits::SizeLimits;
pub use types::{
    BATCH_MAX, Delivery, Fetch, Fetched, Message, Poll, PublishOptions, Published, Receipt, SubscribeOptions,
    SubscriptionStats, TopicStats,
};
