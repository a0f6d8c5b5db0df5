//! The repair task: waits to become leader, then runs a repair round (one scan of the ledgers) whenever
//! bookies or ledger records change.

use super::deps::Deps;
use super::drain::plan::same_topology;
use super::leader;
use super::round::{self, Round};
use super::status::RepairStats;
use geminga_bookie_client::record::{LedgerRecord, LedgerState};
use geminga_bookie_client::repair::status::Absences;
use geminga_common::clock::Mono;
use geminga_common::metadata::{WatchEvent, WatchStream};
use geminga_common::retry::{Backoff, Retries};
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::time::Duration;

/// Delays before repairs that could not complete (stuck repairs) are retried, and before under-replicated
/// open ledgers are counted again.
const RETRY: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(120));
/// Pause before the metadata store is watched again after a watch has ended.
const REWATCH_PAUSE: Duration = Duration::from_secs(2);
/// Delay between a change and the repair scan, so that one scan covers related changes. A returning bookie
/// causes several.
const SETTLE: Duration = Duration::from_millis(300);
/// While a repair cannot complete, the minimum pause before a closing ledger triggers another scan. With a
/// bookie down, every ledger closes under-replicated, and each scan checks all such ledgers.
const STUCK_PAUSE: Duration = Duration::from_secs(5);
/// Interval between full scans while a ledger still depends on a bookie that lost data.
const DATA_LOSS_RESCAN: Duration = Duration::from_secs(20);
/// Interval between full scans after one that had no cause and found nothing.
const QUIET_SCAN_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval after any other full scan. The next one catches changes that the watch missed.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// Returns the time of the next retry if repair work remains. Otherwise resets the backoff and returns
/// `None`.
fn next_attempt(retries: &mut Retries, work_remains: bool, now: Mono) -> Option<Mono> {
    if !work_remains {
        retries.reset();
    }
    work_remains.then(|| now + retries.next_delay())
}

/// The repair task of one broker.
pub struct Controller {
    deps: Deps,
    rng: Mutex<Rng>,
}

impl Controller {
    /// Starts the repair task. It repairs ledgers only while this broker is the elected repair leader.
    pub fn start(deps: Deps, tasks: &TaskGroup) {
        let controller = Self { deps, rng: Mutex::new(Rng::from_system()) };
        let stop = tasks.token();
        tasks.spawn("repair", OnFailure::StopProcess, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = controller.run() => {}
            }
        });
    }

    async fn run(&self) {
        let d = &self.deps;
        loop {
            let generation = leader::elected(&*d.metadata, &d.keys, &d.session, &d.member, d.process).await;
            tracing::info!("this broker is now the repair leader");
            d.status.change(|f| (f.leader, f.scanning) = (true, true));
            let mut generations = d.session.generations();
            tokio::select! {
                // The lease expired, which deleted the leader key.
                _ = generations.wait_for(|now| *now != generation) => {}
                () = self.lead() => {}
                () = super::drain::run(d) => {}
                () = super::drain::rebalance::run(d) => {}
                () = super::surplus::run(d) => {}
            }
            d.status.change(|f| {
                *f = RepairStats {
                    leader: false,
                    due: 0,
                    open_due: 0,
                    stuck: Default::default(),
                    unreachable: Default::default(),
                    statuses: Default::default(),
                    ..f.clone()
                }
            });
        }
    }

    /// Scans the ledgers whenever bookies or ledger records change, or a failed repair is due for a retry.
    async fn lead(&self) {
        let d = &self.deps;
        let mut absences = Absences::default();
        let mut seen = None;
        let mut retry = RETRY.start();
        let mut recount = RETRY.start();
        let mut full_scan_at = d.clock.mono();
        let mut again = std::collections::BTreeSet::new();
        let mut watched = round::OpenLedgers::new();
        loop {
            d.status.change(|f| f.scanning = true);
            let view = d.bookies.registry.view();
            let watch = d.metadata.watch(&d.keys.ledgers_prefix()).await;
            let now = d.clock.mono();
            let (statuses, given_up_at) = absences.look(view.clone(), now, d.bookies.grace);
            // A bookie that lost data returns to service only after a full scan during which it is running.
            let stores = (statuses.stores(), statuses.damaged().collect::<Vec<_>>());
            let all = now >= full_scan_at || seen.as_ref() != Some(&stores);
            let round = Round::new(d, &self.rng, statuses);
            let done = round.run(all, &again).await;
            let finished = watch.is_ok() && done.as_ref().is_ok_and(|found| !found.stuck);
            match &done {
                Ok(_) if all => {
                    let is_quiet = seen.replace(stores) == seen && finished;
                    full_scan_at = now + if is_quiet { QUIET_SCAN_INTERVAL } else { FULL_SCAN_INTERVAL };
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "ledger repair scan failed and will be retried"),
            }
            let retry_at = next_attempt(&mut retry, !finished, now);
            let mut vanished = false;
            let mut open_at = None;
            // Only a successful scan replaces the set of open ledgers to watch.
            if let Ok(found) = done {
                if found.any_needed {
                    full_scan_at = full_scan_at.min(now + DATA_LOSS_RESCAN);
                }
                again = found.stuck_owners;
                open_at = next_attempt(&mut recount, found.open_due > 0, now);
                // A watched ledger may have closed while no watch was active, for example during the pause
                // after a failed repair. Only a full scan finds it then.
                vanished = !all && !watched.is_subset(&found.open_on_lost);
                watched = found.open_on_lost;
                d.status.change(|f| f.scanning = vanished);
            }
            if vanished {
                seen = None;
                continue;
            }
            let wake = [retry_at, open_at, given_up_at].into_iter().flatten().fold(full_scan_at, Mono::min);
            let sleep = wake.saturating_sub(d.clock.mono());
            let earliest = tokio::time::Instant::now() + if finished { Duration::ZERO } else { STUCK_PAUSE };
            let changed = async {
                let folded = wait_for_change(d, watch.ok(), &watched).await;
                tokio::time::sleep_until(earliest).await;
                folded
            };
            let folded = tokio::select! {
                _ = d.bookies.registry.until(|now| !same_topology(now, &view)) => false,
                folded = changed => folded,
                () = tokio::time::sleep(sleep) => false,
            };
            d.status.change(|f| f.scanning = true);
            if folded {
                // An open ledger on a lost bookie has closed. Only a full scan finds it in the record of its
                // topic or cursor log.
                seen = None;
            }
            tokio::time::sleep(SETTLE).await;
        }
    }
}

/// Waits until a ledger closes under-replicated (returns false), or until the record of a `watched` ledger is
/// deleted (returns true).
async fn wait_for_change(deps: &Deps, watch: Option<WatchStream>, watched: &round::OpenLedgers) -> bool {
    let Some(mut watch) = watch else { return std::future::pending().await };
    while let Some(event) = watch.recv().await {
        match event {
            WatchEvent::Put(record) => {
                let due = LedgerRecord::decode(&record.value)
                    .is_ok_and(|r| matches!(r.state, LedgerState::Closed { .. }) && !r.repair.is_empty());
                if due {
                    return false;
                }
            }
            WatchEvent::Deleted(key, _) => {
                if deps.keys.ledger_of_key(&key).is_some_and(|id| watched.contains(&id)) {
                    return true;
                }
            }
            WatchEvent::Resync => return false,
        }
    }
    // The metadata store is shutting down. The next watch reports the error.
    tokio::time::sleep(REWATCH_PAUSE).await;
    false
}
