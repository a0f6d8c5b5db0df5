//! Messages that are appended to their topic when they are due, for consumers that read by offset. Callers must have
//! authorized their clients.
//!
//! Until then such a message is a delayed message of its namespace's topic `__rocketmq-timers`. The owner of that topic
//! appends it, and then acknowledges it. A crash between the two steps appends it twice.
//!
//! | Module | Contents |
//! |---|---|
//! | `record` | the stored form |
//! | `service` | stores and recalls messages, and starts the movers |
//! | `mover` | appends the due messages of one namespace |

mod mover;
mod record;
mod service;

pub(crate) use record::Target;
pub(crate) use service::{TimerWriter, Timers};
