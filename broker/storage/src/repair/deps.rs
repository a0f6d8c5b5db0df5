//! The services and settings that a broker gives to its repair task.

use super::status::Status;
use geminga_bookie_client::placement::Placement;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::rpc::BookieRpc;
use geminga_common::clock::Clock;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::Session;
use std::sync::Arc;
use std::time::Duration;

/// The repair task's access to bookies.
#[derive(Clone)]
pub struct BookieAccess {
    /// The RPC client for bookies.
    pub rpc: Arc<dyn BookieRpc>,
    /// The known bookies.
    pub registry: Registry,
    /// Chooses the bookies for new copies.
    pub placement: Arc<dyn Placement>,
    /// How long a bookie may be unreachable before its ledgers are re-replicated.
    pub grace: Duration,
    /// The bytes per second at which ledgers move off full bookies; 0 turns that off.
    pub rebalance_rate: u64,
}

/// What the repair task needs from its broker.
pub struct Deps {
    /// Access to bookies.
    pub bookies: BookieAccess,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// Builds the keys of records in the metadata store.
    pub keys: Arc<Keys>,
    /// This broker's metadata session. Its lease holds the key that elects the repair leader.
    pub session: Session,
    /// Name of this broker.
    pub member: String,
    /// Identifies this broker process, to tell it from an earlier one with the same name.
    pub process: u64,
    /// The shared repair stats, which `/metrics` and the REST API read.
    pub status: Arc<Status>,
}
