//! The sessions and links of AMQP 1.0. They publish, consume and declare through the [`crate::channel::Context`] of 0-9-1.
//!
//! | Module | Contents |
//! |---|---|
//! | `sessions`, `links` | passes frames to their session, and there to their link |
//! | `transport` | a session's windows, and its frames |
//! | `address`, `terminus`, `attach` | parses addresses; finds or creates their queues; answers `attach` |
//! | `incoming`, `outgoing` | the links on which a client sends and receives |
//! | `management` | RabbitMQ's requests that declare, bind, purge and delete |
//! | `failure`, `round_robin` | what an error ends; the order in which links get the socket |

mod address;
mod attach;
mod failure;
mod incoming;
mod links;
mod management;
mod outgoing;
mod round_robin;
mod sessions;
mod terminus;
mod transport;

pub(crate) use management::node_name;
pub(crate) use sessions::Sessions;
