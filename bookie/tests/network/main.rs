//! Tests of bookies over gRPC on the loopback interface, with the real store and a real disk.

#![allow(clippy::unwrap_used)] // a test

mod cluster;
mod edge;
mod log;
mod nodes;
mod older;
mod strangers;
mod support;
mod transport;
