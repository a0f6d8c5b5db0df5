//! Deletes side ledgers that were never completed, and notices when the cluster level allows writing them.

use geminga_broker_storage::managed_ledger::side_io::delete_abandoned;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::metadata::cluster_level::Level;
use std::sync::Arc;
use std::time::Duration;

/// The time between checks for the side ledgers of dead brokers.
const INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time between two checks, and the time between reads of a cluster level that is too low.
const PAUSE: Duration = Duration::from_secs(5);

/// Deletes abandoned side ledgers at startup, after a writer has ended, and in a cluster also periodically.
pub(super) async fn delete_abandoned_ledgers(storage: Arc<Storage>, in_cluster: bool) {
    let deps = storage.unowned_deps();
    loop {
        let result = delete_abandoned(&deps).await;
        if let Err(error) = &result {
            tracing::debug!(%error, "cannot delete an abandoned side ledger; retrying later");
        }
        tokio::time::sleep(PAUSE).await;
        tokio::select! {
            () = deps.side_writers.ended() => {}
            () = tokio::time::sleep(INTERVAL), if in_cluster || result.is_err() => {}
        }
    }
}

/// Wakes the loaded topics at each level that the cluster reaches, which may let them store more of their state.
pub(super) async fn await_levels(topics: &Topics) {
    for level in (Level::MINIMUM.0 + 1..=Level::SUPPORTED.0).map(Level) {
        while topics.context.level.refresh(level).await != Ok(true) {
            tokio::time::sleep(PAUSE).await;
        }
        topics.loaded().iter().for_each(|topic| topic.policies_changed());
    }
}
