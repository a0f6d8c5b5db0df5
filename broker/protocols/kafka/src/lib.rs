//! The Kafka protocol, on the same topics as the other protocols. `README.md` maps the modules.

mod admin;
mod apis;
mod batch;
mod catalog;
mod cluster;
mod configs;
mod connection;
mod context;
mod fetch;
mod format;
pub mod fuzz;
mod groups;
mod metrics;
mod offsets;
mod partition_error;
mod produce;
mod refusal;
mod server;
#[cfg(test)]
mod tests;
mod transactions;
mod wire;

pub use admin::{ChangeResult, TopicChanges};
pub use format::KafkaFormat;
pub use server::{KafkaListeners, KafkaServer};
