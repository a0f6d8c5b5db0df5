//! The link between brokers: authenticated TCP connections, with mutual TLS if the cluster has a CA.
//!
//! | Module | Contents |
//! |---|---|
//! | `frame` | length-prefixed frames |
//! | `secret` | the secret that brokers share through the metadata store |
//! | `handshake` | the identity of a broker, and the proof that a peer belongs to the cluster |
//! | `client`, `pool` | outgoing requests and streams; their idle connections |
//! | `server` | the listener |

mod client;
mod frame;
mod handshake;
mod pool;
mod secret;
mod server;
#[cfg(test)]
mod tests;

pub use client::{CallError, Link};
pub use handshake::{Identity, LinkTls, Service};
pub use secret::Secret;
pub use server::{Handler, serve};
