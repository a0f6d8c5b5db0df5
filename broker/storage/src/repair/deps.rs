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
    /// Calls to bookies.
    pub rpc: Arc<dyn BookieRpc>,
    /// The known bookies.
    pub registry: Registry,
    /// Chooses the bookies for new copies.
    pub placement: Arc<dyn Placement>,
    /// How long a bookie may be unreachable before its ledgers are re-replicated.
    pub grace: Duration,
}

/// What the repair task needs from its broker.
pub struct Deps {
    /// Access to bookies.
    pub bookies: BookieAccess,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// The metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// Metadata key layout.
    pub keys: Arc<Keys>,
    /// The lease that holds the leader key.
    pub session: Session,
    /// Name of this broker.
    pub member: String,
    /// Identifies this run of the broker.
    pub process: u64,
    /// Where progress is reported.
    pub status: Arc<Status>,
}
