//! The work-queue engine. It hands single messages to consumers, and tracks each until it is settled.
//!
//! The engine knows a message by its index. Its *host* owns the log: it inserts messages in order, reads them again on
//! request, and applies the [`Changes`]. A waiting message costs one bit, and its content is only cached.
//!
//! | Module | Contents |
//! |---|---|
//! | `types` | policies, messages and outcomes |
//! | `queue` | [`Queue`]: delivery, settlement, expiry and dead letters |
//! | `backlog` | the waiting messages, and the cache |
//! | `attempts` | the messages that were delivered, with their deadlines |
//! | `keys` | the order of the messages of each FIFO key |
//! | `consumers` | credits, polls, and the choice of the next consumer |

mod attempts;
mod backlog;
mod consumers;
pub mod injected_bugs;
mod keys;
mod queue;
#[cfg(test)]
mod tests;
mod types;

pub use consumers::Consumers;
pub use queue::Queue;
pub use types::*;
