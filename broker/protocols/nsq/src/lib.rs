//! The NSQ protocol: nsqd's TCP protocol, and the HTTP routes of nsqd and nsqlookupd. The README lists the modules.

mod context;
mod error;
pub mod fuzz;
mod http;
mod metrics;
mod names;
mod nodes;
mod publishers;
mod secret;
mod server;
mod tcp;
mod wire;

pub use server::NsqServer;
