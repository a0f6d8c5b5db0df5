//! The use of a queue from any broker: `handle` is the interface, `state` has what must survive a reconnection,
//! and `driver` keeps the link to the queue.

mod driver;
mod handle;
mod state;

pub use handle::{Consumer, Inbox, QueueHandle, Queues, Receipt};
pub use state::{Delivery, Event, Token};
