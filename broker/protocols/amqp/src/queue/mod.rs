//! The lifetime, limits and dead letters of AMQP's queues and streams. `README.md` lists the modules.

mod client;
mod link;
mod owner;
mod protocol;
#[cfg(test)]
mod tests;
mod types;

pub use client::{Consumer, Delivery, Event, Inbox, PendingConfirm, QueueHandle, Queues, Token};
pub use geminga_broker_queue::{Attributes, DeathReason};
pub(crate) use owner::counts_of_closed;
pub use owner::declared_ttl;
pub use protocol::{DeadLetter, Protocol};
pub use types::{
    ConsumerOptions, DeleteIf, Flow, Outcome, Overflow, QueueError, QueueSpec, Room, Settings, Start, Stats,
};
