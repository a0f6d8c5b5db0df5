//! Half messages: the stored side of transactions. Callers must have authorized their clients.
//!
//! A half message is an unacknowledged entry of its namespace's topic `__rocketmq-half`. A rollback acknowledges the
//! entry. A commit has three steps, and each may be repeated:
//!
//! 1. The coordinator stores the decision, with a [`Sequence`] that no other transaction gets.
//! 2. The producer's broker publishes the message under that sequence, so that the topic drops a second copy.
//! 3. The coordinator acknowledges the entry and deletes the decision.

mod coordinator;
mod record;
mod requests;
mod router;
mod sweeper;
mod table;

pub(crate) use record::{Sequence, checker, decode_entry};
pub(crate) use requests::{Due, Operation, Request};
pub(crate) use router::HalfMessages;
pub(crate) use sweeper::HalfSweeper;
