//! The use of a queue from any broker: `handle` is the interface, and `state` has what must survive a move.

mod handle;
mod state;

pub use handle::{Consumer, Inbox, PendingConfirm, QueueHandle, Queues};
pub use state::{Delivery, Event, Token};
