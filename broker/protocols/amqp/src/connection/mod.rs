//! One client connection, served by one task.
//!
//! | Module | Contents |
//! |---|---|
//! | `reader` | the input buffer |
//! | `handshake`, `login` | from the protocol header to `connection.open`; SASL and the expiry of credentials |
//! | `serve` | the event loop |
//! | `channels` | passes frames and deliveries to their channels |

mod channels;
mod handshake;
mod login;
mod reader;
mod serve;

pub(crate) use serve::serve;
