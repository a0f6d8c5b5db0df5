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
pub use geminga_broker_cluster::ownership::{GatedStore, Member};
pub use geminga_broker_cluster::reachability::brokers_reach_bookie;
pub use geminga_broker_cluster::{Addresses, AdvertisedListeners, Peer};
pub use geminga_broker_gateway::coalescing::coalesce_wakeups;
pub use geminga_broker_kafka::NamedListener;
pub use geminga_broker_rpc as link;
pub use geminga_broker_rules::{Config, ENTRY_OVERHEAD_MAX, OutOfRange, TablesConfig};
pub use geminga_broker_schema::skip_versions as skip_schema_versions;
pub use geminga_broker_storage::{cursor, managed_ledger, repair};
pub use geminga_broker_topic::loading::{Deps, IsDiskFull, LowestEntryLimit};
pub use listeners::{Listeners, PortPair, link_address};
pub use protocol::{ListenerSpec, Protocol};
pub use protocol_ports::ProtocolPorts;
