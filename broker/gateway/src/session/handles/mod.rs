//! The handles that protocols use, on whichever broker a client is connected to.
//!
//! | Module | Contents |
//! |---|---|
//! | `topic` | the entry point, and administration |
//! | `publisher`, `consumer` | publishing; long polls and requests by receipt |
//! | `burst` | pipelined sends that share an entry |
//! | `reader` | reads by index, without leases |
//! | `receiver` | a stream of messages, made of long polls |
//! | `mover` | takes delayed messages out of their topic when they are due |
//! | `partitions` | a handle's authorization, and its channels |
//! | `channel` | requests to one partition, repeated across moves |

mod burst;
mod channel;
mod consumer;
mod mover;
mod partitions;
mod publisher;
mod reader;
mod receiver;
mod topic;

pub use consumer::Consumer;
pub use mover::Mover;
pub use publisher::{Publisher, Sent};
pub use reader::Reader;
pub use receiver::{Event, Receiver};
pub use topic::Topic;
