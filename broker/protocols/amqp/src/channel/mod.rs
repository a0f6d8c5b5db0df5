//! An open channel. The sessions of AMQP 1.0 use its `context` and its `publisher` too.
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

pub(crate) use consume::stream_start;
pub(crate) use context::{Context, OUTPUT_FULL, Quirks};
pub(crate) use deliveries::{UNACKED_MAX, channel_of, consumer_key, requeue_held};
pub(crate) use methods::Channel;
pub(crate) use publisher::Publisher;
