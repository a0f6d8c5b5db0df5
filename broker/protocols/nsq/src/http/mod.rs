//! The HTTP routes of nsqd and nsqlookupd, on one port.

mod admin;
mod call;
mod connection;
mod lookup;
mod publish;
mod stats;

pub(crate) use connection::serve;
