//! A broker: the protocol-neutral core with the ports of all protocols on top. This crate only wires them
//! together; `README.md` maps the crates.

mod accept;
mod broker;
mod link_handler;
mod listeners;
mod optional_tls;
mod peer_streams;
mod protocol;
mod protocol_ports;
#[cfg(test)]
mod scenarios;
mod topic_changes;

pub use broker::Broker;
pub use geminga_broker_admin as http;
pub use geminga_broker_auth as auth;
pub use geminga_broker_auth::{AUDIT_TARGET, Security};
pub use geminga_broker_catalog as catalog;
pub use geminga_broker_cluster::Peer;
pub use geminga_broker_cluster::ownership::{GatedStore, Member};
pub use geminga_broker_cluster::{Addresses, AdvertisedListeners};
pub use geminga_broker_core::coalescing::coalesce_wakeups;
pub use geminga_broker_core::skip_schema_versions;
pub use geminga_broker_core::{Config, Deps, ENTRY_OVERHEAD_MAX, IsDiskFull, LowestEntryLimit, OutOfRange};
pub use geminga_broker_kafka::NamedListener;
pub use geminga_broker_rpc as link;
pub use geminga_broker_storage::{cursor, managed_ledger, repair};
pub use listeners::{Listeners, PortPair, link_address};
pub use protocol::{ListenerSpec, Protocol};
pub use protocol_ports::ProtocolPorts;
