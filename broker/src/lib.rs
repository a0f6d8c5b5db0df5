//! A broker: the protocol-neutral core with the Pulsar protocol and the HTTP port on top. This crate only wires them
//! together; `README.md` maps the crates.

mod addresses;
mod broker;
#[cfg(test)]
mod scenarios;

pub use addresses::advertised_addresses;
pub use broker::Broker;
pub use geminga_broker_core::namespace::ownership::{GatedStore, Member};
pub use geminga_broker_core::{
    Addresses, Config, Deps, ENTRY_OVERHEAD_MAX, IsDiskFull, LowestEntryLimit, OutOfRange, namespace,
};
pub use geminga_broker_http as http;
pub use geminga_broker_storage::{cursor, managed_ledger, repair};
