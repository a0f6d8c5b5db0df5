//! A connection of the TCP protocol. One task reads, writes and holds all of its state.

mod connection;
mod consumer;
mod handshake;
mod transport;
mod window;

pub(crate) use connection::serve;
