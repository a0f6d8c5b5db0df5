//! One client connection, served by one task.
//!
//! | Module | Contents |
//! |---|---|
//! | `reader` | the input buffer |
//! | `handshake`, `open` | from the protocol header to `connection.open`; the same for AMQP 1.0 |
//! | `serve` | the event loop |
//! | `channels` | passes frames and deliveries to their channels |

mod channels;
mod handshake;
mod open;
mod reader;
mod serve;

pub(crate) use serve::serve;
