//! AMQP 0-9-1 and 1.0: connections, exchanges, bindings and the entry format. `README.md` lists the modules.

mod access;
mod bridge;
mod channel;
mod connection;
mod declarations;
mod encoding;
mod entry;
mod error;
mod format;
pub mod fuzz;
mod inventory;
mod login;
mod management;
mod metrics;
mod names;
mod presence;
mod publishing;
pub mod queue;
mod sections;
mod server;
mod session;
#[cfg(test)]
mod tests;
mod topology;
mod vhost;
mod wire;
mod writer;

pub use declarations::{DEFAULT_TYPE_PROPERTY, exchange_types};
pub use format::{AmqpFormat, from_record};
pub use geminga_broker_queue::ClosedCounts;
pub use management::{
    Backlog, Connections, Exchanges, Management, ManagementError, Messages, Policies, Queues, is_decoded_key,
};
pub use names::ROOT_PROPERTY;
pub use queue::DeleteIf;
pub use server::AmqpServer;
