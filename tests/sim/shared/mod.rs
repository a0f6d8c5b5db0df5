//! The parts that `network_sim` and `broker_sim` share.

#[path = "../checkpoint/mod.rs"]
mod checkpoint;
pub(crate) mod child;
pub(crate) mod remote_store;
pub(crate) mod seed_runner;
