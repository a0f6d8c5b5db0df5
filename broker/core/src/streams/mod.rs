//! Byte streams between the protocols of different brokers, and the frames on them.

mod framing;
mod services;

pub use framing::{FrameReader, FrameSender, frames};
pub use services::{Duplex, PeerStream, StreamHandler, StreamService, StreamTransport, Streams};
