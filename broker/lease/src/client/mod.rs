//! The handles that protocols use, on whichever broker a client is connected to.
//!
//! | Module | Contents |
//! |---|---|
//! | `topic` | the entry point, and administration |
//! | `publisher`, `subscription` | publishing; long polls and requests by receipt |
//! | `reader` | reads by index, without leases |
//! | `receiver` | a stream of messages, made of long polls |
//! | `partitions` | a handle's authorization, and its channels |
//! | `channel` | requests to one partition, repeated across moves |

mod channel;
mod partitions;
mod publisher;
mod reader;
mod receiver;
mod subscription;
mod topic;

pub use publisher::Publisher;
pub use reader::Reader;
pub use receiver::{Event, Receiver};
pub use subscription::Subscription;
pub use topic::{Leases, Topic};
