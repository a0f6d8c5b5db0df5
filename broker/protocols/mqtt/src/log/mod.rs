//! The log of a namespace's messages: the partitioned topic `mqtt`, usable from any broker. Nothing here checks
//! permissions; callers check them on [`topic_of`].
//!
//! | Module | Contents |
//! |---|---|
//! | `types` | arguments, results and errors |
//! | `registry` | the logs that this broker has open |
//! | `layout` | a log's topic and partition count, and its creation |
//! | `routing`, `rerouting` | the partitions that take new messages; a change of their number |
//! | `handle`, `rules` | the operations on one log; the rules that copy messages to other topics |
//! | `settings`, `bridge` | the namespace's properties; messages from AMQP |
//! | `inventory` | retained messages for administrators |
//! | `writer`, `reader` | this broker's appends to one partition, and its other requests |
//! | `route`, `wire` | the way to a partition's owner, and the messages between brokers |
//! | `owner` | the partitions that this broker owns |

mod bridge;
mod handle;
mod inventory;
mod layout;
mod owner;
mod reader;
mod registry;
mod rerouting;
mod route;
mod routing;
mod rules;
mod settings;
#[cfg(test)]
mod tests;
mod types;
mod wire;
mod writer;

pub(crate) use crate::format::Once;
pub(crate) use handle::Log;
pub(crate) use layout::topic_of;
pub(crate) use registry::MessageLogs;
pub(crate) use routing::Routing;
pub(crate) use settings::{EVENTS_PROPERTY, Settings};
pub(crate) use types::*;
