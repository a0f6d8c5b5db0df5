//! Tests of bookies over gRPC on the loopback interface, with the real store and a real disk.

#![allow(clippy::unwrap_used)] // a test

mod cluster;
mod invalid_requests;
mod log;
mod metadata_rollback;
mod misplaced_directories;
mod nodes;
mod support;
mod transport;
