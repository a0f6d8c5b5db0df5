//! The gRPC protocol of RocketMQ 5. The crate's README lists the modules and their invariants.

mod calls;
mod client;
mod connection;
mod error;
mod filter;
mod grpc;
mod half;
mod handles;
mod message;
mod metrics;
mod names;
mod server;
mod settings;
mod validation;
mod wire;

pub use server::RocketMqServer;
