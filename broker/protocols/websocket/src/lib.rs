//! Pulsar's WebSocket API: producers, consumers and readers that exchange JSON text.
//!
//! | Module | Contents |
//! |---|---|
//! | `handshake` | the entry point: checks a request and upgrades its connection |
//! | `origin` | the page that a browser's request comes from |
//! | `access` | expiry and revocation on an open connection |
//! | `options`, `query` | the query parameters; the type that declares one |
//! | `socket` | an open connection: bounded writes, keep-alive and closing |
//! | `producer`, `consumer` | the two kinds of connection; a reader is a consumer |
//! | `unacked` | the messages that a consumer holds, and their redelivery timers |
//! | `producer_message` | a message to publish, in JSON |
//! | `gateway` | producers and consumers on any broker's topics |
//! | `error` | failures, and their HTTP status |

mod access;
mod consumer;
mod error;
pub mod gateway;
mod handshake;
pub mod options;
pub mod origin;
mod producer;
pub mod producer_message;
pub mod query;
mod socket;
mod unacked;

pub use error::Failure;
pub use handshake::Handshake;
