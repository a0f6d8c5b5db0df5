//! The Kafka protocol, on the same topics as the other protocols. `README.md` maps the modules.

mod acl_operations;
mod admin;
mod apis;
mod batch;
mod catalog;
mod client;
mod client_rates;
mod cluster;
mod configs;
mod connection;
mod context;
mod fetch;
mod format;
pub mod fuzz;
mod group_requests;
mod groups;
mod limits;
mod listeners;
mod metrics;
mod mirror;
mod nodes;
mod offsets;
mod partition_error;
mod produce;
mod pulsar_schemas;
mod refusal;
mod request;
mod restored_rows;
mod server;
mod share;
mod share_requests;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod throttle;
mod transaction_requests;
mod transactions;
mod unconfirmed;
mod wire;

pub use format::KafkaFormat;
pub use listeners::NamedListener;
pub use server::{KafkaListeners, KafkaServer};
