//! Fuzzes connections to an in-process broker over loopback, with ledgers and metadata in memory.
//!
//! An input is a script of valid commands, arbitrary commands, corrupt and raw frames, sends,
//! acknowledgements and reconnects. Each input gets a new broker, so that it can be replayed. Checks that:
//!
//! - nothing panics, and the broker sends only valid frames;
//! - before CONNECT, a peer can make the broker allocate only a bounded amount;
//! - every request on a connection that stays open is answered;
//! - every delivered message was sent, byte for byte;
//! - afterwards another client can publish and consume, and the broker shuts down cleanly.

mod client;
mod steps;

use crate::broker::{Running, runtime};
use client::Client;
use steps::Script;

/// Runs one fuzz input as a script of client actions against a new in-process broker.
pub fn run(data: &[u8]) {
    runtime().block_on(async {
        let broker = Running::start(None).await;
        let mut script = Script::new(data, broker.address);
        script.play().await;
        script.finish().await;
        Client::check_service(broker.address).await;
        broker.stop().await;
    });
}
