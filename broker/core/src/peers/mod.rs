//! The other brokers of the cluster, and the link to them.

mod directory;
mod framing;
mod link;
mod streams;

pub use directory::{Directory, Peer};
pub use framing::{FrameReader, FrameSender, frames};
pub use link::{LinkError, PeerLink};
pub use streams::{Duplex, PeerStream, StreamHandler, StreamService, StreamTransport, Streams};
