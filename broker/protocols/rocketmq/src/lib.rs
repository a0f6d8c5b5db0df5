//! RocketMQ's protocols, gRPC and Remoting. The crate's README lists the modules and their invariants.

mod calls;
mod client;
mod connection;
mod error;
mod filter;
pub mod fuzz;
mod groups;
mod grpc;
mod half;
mod handles;
mod login;
mod message;
mod metrics;
mod names;
mod remoting;
mod server;
mod settings;
mod timers;
mod validation;
mod wire;

pub use server::RocketMqServer;
