//! The MQTT protocol: connections, sessions, retained messages and the entry format.

mod attempt;
mod connection;
mod events;
mod format;
pub mod fuzz;
mod log;
mod login;
mod message;
mod metrics;
mod names;
mod packet;
mod reason;
mod relay;
mod server;
mod shard;
mod state;
#[cfg(test)]
mod tests;
mod wire;

pub use format::MqttFormat;
pub use server::MqttServer;
