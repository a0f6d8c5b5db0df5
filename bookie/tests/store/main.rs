//! Tests of a whole store, without the network.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a test

mod accept_loss;
mod engine;
mod full_disk;
