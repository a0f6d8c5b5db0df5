//! Reacts to bookies that fail or return: open ledgers probe a suspect bookie, and deletions that waited for one finish.

use geminga_bookie_client::registry::View;
use geminga_bookie_client::registry::suspects::{AbsenceTimeouts, SuspectDetector};
use geminga_broker_storage::managed_ledger::sweep_tombstones;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::loading::storage::Storage;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The delay before a sweep, which retries unfinished ledger deletions, after the broker starts or a bookie
/// returns.
const SWEEP_DELAY: Duration = Duration::from_secs(2);
/// The pause between two ledgers when unfinished deletions are retried.
const SWEEP_PAUSE: Duration = Duration::from_millis(10);
/// The delay before ledger deletions are retried again if some remain unfinished.
const SWEEP_RETRY: Duration = Duration::from_secs(600);

/// Watches the registered bookies, and makes open ledgers probe those that seem to have failed, and leave
/// those that are being drained. It uses a timer only while some bookie has no lease.
pub(super) async fn follow(
    topics: Arc<Topics>,
    mut views: watch::Receiver<Arc<View>>,
    timeouts: AbsenceTimeouts,
    settled: Arc<Notify>,
) {
    let mut absence = SuspectDetector::new(timeouts);
    let clock = &topics.context.clock;
    let mut draining = Vec::new();
    loop {
        let view = views.borrow_and_update().clone();
        let observed = absence.observe(&view, clock.mono());
        if observed.settled {
            settled.notify_one();
        }
        let suspects = Arc::new(observed.suspects);
        if !suspects.is_empty() {
            let bookies: Vec<String> = suspects.iter().map(|suspect| suspect.id.to_string()).collect();
            tracing::info!(
                bookies = %bookies.join(","),
                "bookies seem to have failed or lost data; open ledgers are probing them"
            );
        }
        let was_draining = std::mem::replace(&mut draining, view.draining().collect());
        if !suspects.is_empty() || draining != was_draining {
            topics.loaded().iter().for_each(|topic| topic.probe_bookies(suspects.clone()));
            topics.cursor_logs.opened().iter().for_each(|log| log.probe(suspects.clone()));
        }
        let wait = observed.again.map(|at| at.saturating_sub(clock.mono()));
        tokio::select! {
            biased;
            changed = views.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
        }
    }
}

/// Finishes ledger deletions that were interrupted, or that a bookie did not answer. A tombstone is all that this
/// needs, so any broker may do it.
pub(super) async fn finish_deletions(storage: Arc<Storage>, bookies_settled: Arc<Notify>) {
    let deps = storage.unowned_deps();
    let mut wait = Some(SWEEP_DELAY);
    loop {
        wait = tokio::select! {
            biased;
            () = bookies_settled.notified() => Some(SWEEP_DELAY),
            () = storage.tombstones_left.notified(), if wait.is_none() => Some(SWEEP_RETRY),
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {
                match sweep_tombstones(&deps, SWEEP_PAUSE).await {
                    Ok(0) => None,
                    Ok(left) => {
                        tracing::info!(left, "ledger deletions are waiting for unreachable bookies");
                        Some(SWEEP_RETRY)
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot list deleted ledgers; retrying later");
                        Some(SWEEP_RETRY)
                    }
                }
            }
        };
    }
}
