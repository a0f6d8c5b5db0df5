//! Work queues on topics, for protocols that acknowledge single messages. `README.md` lists the modules.

mod client;
mod link;
mod owner;
mod protocol;
#[cfg(test)]
mod tests;
mod types;

use geminga_broker_core::rpc::mailbox;

pub use client::{Consumer, Delivery, Event, Inbox, QueueHandle, Queues, Receipt, Token};
pub use owner::declared_ttl;
pub use protocol::{Attributes, DeadLetter, DeathReason, Protocol};
pub use types::{
    ConsumerOptions, DeleteIf, Flow, Outcome, Overflow, QueueError, QueueSpec, Settings, Start, Stats,
};
