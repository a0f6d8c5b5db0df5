//! Typed calls and streams between brokers, and the authenticated link that carries them.
//!
//! | Module | Contents |
//! |---|---|
//! | `channel`, `requests` | ordered requests that follow the owner of a key |
//! | `router`, `retry` | streams to the current owner of a key; the backoff after a move |
//! | `node` | a broker's handlers, calls and streams |
//! | `stream`, [`mailbox`], `remote` | the ends of a stream and their credit; a stream across connections |
//! | `departure` | ends calls, streams and relays when their peer leaves the cluster |
//! | `header`, `message`, `protobuf`, `encoding` | the contents of frames |
//! | `transport` | the traits of the network and of the membership |
//! | `client`, `pool`, `server`, `frame` | the link: TCP connections, with mutual TLS if the cluster has a CA |
//! | `handshake`, `secret` | the proof that a peer belongs to the cluster |

mod channel;
mod client;
mod departure;
mod encoding;
mod frame;
mod handshake;
mod header;
pub mod injected_bugs;
pub mod mailbox;
mod message;
mod node;
mod pool;
mod protobuf;
mod remote;
mod requests;
mod retry;
mod router;
mod secret;
mod server;
mod stream;
#[cfg(test)]
mod tests;
mod transport;

pub use channel::Channel;
pub use client::Link;
pub use encoding::{Encoding, read_greeting};
pub use handshake::{Identity, LinkTls, Service};
pub use header::{Caller, Kind};
pub use message::{Message, Prost, Wire, WithBody, decode_call, encode_answer};
pub use node::{Call, Incoming, Rpc};
pub use requests::{Client, Requests, Room, Window};
pub use retry::retry;
pub use router::{Key, RouteError, Router};
pub use secret::Secret;
pub use server::{Handler, serve};
pub use stream::{Opening, Sender, Stream};
pub use tokio_util::sync::CancellationToken;
pub use transport::{CallError, Duplex, Membership, PeerLink, PeerStream, StreamTransport, Transfer};
