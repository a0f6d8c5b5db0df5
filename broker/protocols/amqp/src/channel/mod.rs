//! An open channel.
//!
//! | Module | Contents |
//! |---|---|
//! | `context` | what the channels of a connection share |
//! | `methods` | the channel's state; passes each frame to its handler |
//! | `declare` | the classes `exchange` and `queue` |
//! | `content`, `publisher`, `confirms` | assembles, routes and confirms published messages |
//! | `consume`, `deliveries` | starts consumers; delivery tags, prefetch and acknowledgements |

mod confirms;
mod consume;
mod content;
mod context;
mod declare;
mod deliveries;
mod methods;
mod publisher;

pub(crate) use context::{Context, Quirks};
pub(crate) use deliveries::channel_of;
pub(crate) use methods::Channel;
