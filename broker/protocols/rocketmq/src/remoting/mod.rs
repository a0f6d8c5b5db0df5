//! The Remoting protocol. One port is both the name server and the broker, and every route names this broker.
//!
//! | Module | Contents |
//! |---|---|
//! | `frame`, `error` | frames with JSON or binary headers; response codes |
//! | `message`, `record` | sent messages in the broker's terms; the form in which clients receive them |
//! | `connection` | the event loop |
//! | `context`, `consumer` | the callers of a connection, and their groups |
//! | `dispatch` | selects the handler of a request |
//! | `topics`, `send`, `transactions`, `pull`, `offsets`, `retries`, `members`, `replies` | the handlers for applications |
//! | `group_admin`, `queries` | the settings, progress and resets of groups; searches by key |

mod connection;
mod consumer;
mod context;
mod dispatch;
mod error;
pub(crate) mod frame;
mod group_admin;
mod members;
pub(crate) mod message;
mod offsets;
mod pull;
mod queries;
mod record;
mod replies;
mod reply_topics;
mod retries;
mod send;
mod send_fields;
mod topics;
mod transactions;

pub(crate) use connection::{Shared, serve};
