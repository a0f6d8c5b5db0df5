//! Pulsar's WebSocket API: producers, consumers and readers that exchange JSON text.
//!
//! | Module | Contents |
//! |---|---|
//! | `handshake` | the routes, the upgrade and the check of the browser's origin |
//! | `access` | credentials in the query; expiry and revocation on an open connection |
//! | `options` | the query parameters |
//! | `socket` | an open connection: bounded writes, keep-alive and closing |
//! | `producer`, `consumer` | the two kinds of connection; a reader is a consumer |
//! | `unacked` | the messages that a consumer holds, and their redelivery timers |

mod access;
mod consumer;
mod handshake;
mod options;
mod producer;
mod socket;
mod unacked;

pub(crate) use access::login_request;
pub(crate) use handshake::routes;
