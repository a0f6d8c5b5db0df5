//! Empties the bookies that are being drained. It runs on the repair leader beside the repair of lost copies,
//! so that a long drain does not delay that.
//!
//! A *pass* scans the metadata, and moves each closed ledger with the steps of a repair. Owners close their
//! open ledgers themselves, and a later pass moves those. A bookie is drained when a scan finds nothing on it.
//! The ledgers' records describe the remaining work, so a new leader simply starts another pass.

mod mover;
pub(super) mod plan;
mod progress;
pub(super) mod rebalance;

use super::deps::Deps;
use super::survey::Survey;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_bookie_client::repair::drain::DrainRecord;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn};
use geminga_common::retry::Backoff;
use mover::Mover;
use parking_lot::Mutex;
use progress::Progress;
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay before the first pass, in which the other brokers learn of the drain and stop using the bookie.
const SETTLE: Duration = Duration::from_secs(2);
/// Delay between passes. It grows while they move nothing.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// Delay between passes once all bookies are drained. A repair that began before the drain may still finish.
const RECHECK: Backoff = Backoff::new(Duration::from_secs(300), Duration::from_secs(24 * 3600));
/// Interval at which changed progress is stored, and changed requests are noticed.
const REPORT: Duration = Duration::from_secs(1);
/// The progress of an unfinished drain is stored at least this often, to show that a leader works on it.
const HEARTBEAT_MS: u64 = 10_000;
/// The number of topics and cursor logs whose ledgers are moved at the same time.
const CONCURRENCY: usize = 4;

/// Works on drains for as long as this broker is the leader. Never returns.
pub(super) async fn run(deps: &Deps) {
    while deps.bookies.registry.until(|view| view.draining().next().is_some()).await.is_some() {
        match Drains::load(deps).await {
            Ok(drains) if drains.bookies.is_empty() => {}
            Ok(drains) => tokio::select! {
                () = drains.work() => {}
                () = drains.report_until_changed() => {}
            },
            Err(error) => tracing::warn!(%error, "cannot read the requested drains; will retry"),
        }
        tokio::time::sleep(REPORT).await;
    }
    // The registry has stopped, so the process is ending.
    std::future::pending().await
}

/// Reads the records of the drains that are in force.
async fn requested(deps: &Deps) -> Result<BTreeMap<BookieRef, (DrainRecord, Revision)>, MetaError> {
    let draining: Vec<_> = deps.bookies.registry.view().draining().collect();
    let mut found = BTreeMap::new();
    for bookie in draining {
        let Some(stored) = deps.metadata.get(&deps.keys.drain(&bookie.id)).await? else { continue };
        let record = DrainRecord::from_bytes(&stored.value);
        let record = record.map_err(|_| MetaError::Invalid("cannot decode the record of a drain"))?;
        found.insert(bookie, (record, stored.mod_revision));
    }
    Ok(found)
}

/// The drains that are in force. One pass serves them all, because they may share ledgers.
pub(super) struct Drains<'d> {
    deps: &'d Deps,
    bookies: BTreeMap<BookieRef, Mutex<Progress>>,
}

impl<'d> Drains<'d> {
    pub(super) async fn load(deps: &'d Deps) -> Result<Self, MetaError> {
        let begin = |(bookie, (record, _))| (bookie, Mutex::new(Progress::new(record, deps.clock.mono())));
        let bookies = requested(deps).await?.into_iter().map(begin).collect();
        Ok(Self { deps, bookies })
    }

    async fn work(&self) {
        let moved = || self.bookies.values().map(|it| it.lock().record.ledgers_moved).sum::<u64>();
        let mut pauses = PAUSE.start();
        let mut rechecks = RECHECK.start();
        let mut pause = SETTLE;
        loop {
            tokio::time::sleep(pause).await;
            let before = moved();
            if let Err(error) = self.pass().await {
                tracing::warn!(%error, "a drain was interrupted by a metadata error; will retry");
                self.bookies.values().for_each(|it| it.lock().failed(error.to_string()));
            }
            if moved() > before {
                pauses.reset();
                rechecks.reset();
            }
            let all_drained = self.bookies.values().all(|it| it.lock().record.drained);
            pause = if all_drained { rechecks.next_delay() } else { pauses.next_delay() };
        }
    }

    async fn report_until_changed(&self) {
        loop {
            tokio::time::sleep(REPORT).await;
            match self.report().await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => tracing::debug!(%error, "cannot store the progress of a drain"),
            }
        }
    }

    /// Stores the progress. Returns false instead if a drain was requested or cancelled since [`Self::load`].
    pub(super) async fn report(&self) -> Result<bool, MetaError> {
        let d = self.deps;
        let stored = requested(self.deps).await?;
        let ours = self.bookies.iter().map(|(bookie, it)| (bookie, it.lock().record.started_ms));
        if !ours.eq(stored.iter().map(|(bookie, (record, _))| (bookie, record.started_ms))) {
            return Ok(false);
        }
        for (bookie, (old, revision)) in stored {
            let key = d.keys.drain(&bookie.id);
            let now_ms = d.clock.wall_ms();
            let new =
                DrainRecord { updated_ms: old.updated_ms, ..self.bookies[&bookie].lock().record.clone() };
            if new != old || (!new.drained && now_ms.abs_diff(old.updated_ms) >= HEARTBEAT_MS) {
                let ops = vec![Op::put(key.clone(), DrainRecord { updated_ms: now_ms, ..new }.to_bytes())];
                // A lost race needs no handling: the next report reads the record again.
                d.metadata.txn(Txn { compares: vec![Compare::ModRevision(key, revision)], ops }).await?;
            }
        }
        Ok(true)
    }

    pub(super) async fn pass(&self) -> Result<(), MetaError> {
        let d = self.deps;
        let bookies: Vec<BookieRef> = self.bookies.keys().cloned().collect();
        let survey = Survey::of(bookies, &*d.metadata, &d.keys).await?;
        for (bookie, progress) in &self.bookies {
            let mut progress = progress.lock();
            let was_drained = progress.record.drained;
            progress.begin_pass(&survey.holdings[bookie], survey.unreadable.as_deref(), d.clock.mono());
            if progress.record.drained && !was_drained {
                tracing::info!(%bookie, "the bookie is drained, and can be stopped and removed");
            }
        }
        let mover = Mover::new(d, &self.bookies, None);
        let owners = futures::stream::iter(survey.owners).map(Ok);
        owners.try_for_each_concurrent(CONCURRENCY, |key| mover.move_ledgers_of(key)).await?;
        self.bookies.values().for_each(|it| it.lock().end_pass());
        Ok(())
    }
}
