//! The AMQP 0-9-1 protocol: connections, exchanges, bindings and the entry format. `README.md` lists the modules.

mod access;
mod channel;
mod connection;
mod error;
mod format;
pub mod fuzz;
mod inventory;
mod metrics;
mod names;
mod server;
#[cfg(test)]
mod tests;
mod topology;
mod vhost;
mod wire;
mod writer;

pub use format::AmqpFormat;
pub use server::AmqpServer;
