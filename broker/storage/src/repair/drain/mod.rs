//! Empties the bookies that are being drained. It runs on the repair leader beside the repair of lost copies,
//! so that a long drain does not delay that.
//!
//! A *pass* scans the metadata, and moves each closed ledger with the steps of a repair. Owners close their
//! open ledgers themselves, and a later pass moves those. A bookie is drained when a scan finds nothing on it.
//! The ledgers' records describe the remaining work, so a new leader simply starts another pass.

mod progress;

use super::deps::Deps;
use super::owner_record::{self, Published};
use super::round::delete_new_copies;
use super::survey::{Survey, share};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use geminga_bookie_client::record::{ClosedLedger, OpId};
use geminga_bookie_client::repair::drain::DrainRecord;
use geminga_bookie_client::repair::driver::{self, Outcome, RepairDeps};
use geminga_bookie_client::repair::former_holders;
use geminga_bookie_client::repair::plan::MemberStatus;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn};
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use progress::Progress;
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay before the first pass, in which the other brokers learn of the drain and stop using the bookie.
const SETTLE: Duration = Duration::from_secs(2);
/// Delay between passes. It grows while they move nothing.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// Delay between passes once all bookies are drained. A repair that began before the drain may still finish.
const RECHECK: Duration = Duration::from_secs(300);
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
    let (draining, mut found): (Vec<_>, _) =
        (deps.bookies.registry.view().draining().collect(), BTreeMap::new());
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
    rng: Mutex<Rng>,
}

impl<'d> Drains<'d> {
    pub(super) async fn load(deps: &'d Deps) -> Result<Self, MetaError> {
        let begin = |(bookie, (record, _))| (bookie, Mutex::new(Progress::new(record, deps.clock.mono())));
        let bookies = requested(deps).await?.into_iter().map(begin).collect();
        Ok(Self { deps, bookies, rng: Mutex::new(Rng::from_system()) })
    }

    async fn work(&self) {
        let moved = || self.bookies.values().map(|it| it.lock().record.ledgers_moved).sum::<u64>();
        let (mut pauses, mut pause) = (PAUSE.start(), SETTLE);
        loop {
            tokio::time::sleep(pause).await;
            let before = moved();
            if let Err(error) = self.pass().await {
                tracing::warn!(%error, "a drain was interrupted by a metadata error; will retry");
                self.bookies.values().for_each(|it| it.lock().failed(error.to_string()));
            }
            if moved() > before {
                pauses.reset();
            }
            let all_drained = self.bookies.values().all(|it| it.lock().record.drained);
            pause = if all_drained { RECHECK } else { pauses.next_delay() };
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
        let (d, stored) = (self.deps, requested(self.deps).await?);
        let ours = self.bookies.iter().map(|(bookie, it)| (bookie, it.lock().record.started_ms));
        if !ours.eq(stored.iter().map(|(bookie, (record, _))| (bookie, record.started_ms))) {
            return Ok(false);
        }
        for (bookie, (old, revision)) in stored {
            let (key, now_ms) = (d.keys.drain(&bookie.id), d.clock.wall_ms());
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
        let owners = futures::stream::iter(survey.owners).map(Ok);
        owners.try_for_each_concurrent(CONCURRENCY, |key| self.move_ledgers_of(key)).await?;
        self.bookies.values().for_each(|it| it.lock().end_pass());
        Ok(())
    }

    /// Moves the closed ledgers that the topic or cursor log record at `key` lists.
    async fn move_ledgers_of(&self, key: String) -> Result<(), MetaError> {
        let Some(stored) = self.deps.metadata.get(&key).await? else { return Ok(()) };
        // The next scan reports an unreadable record.
        for mut ledger in owner_record::closed_ledgers(&self.deps.keys, &stored).unwrap_or_default() {
            for bookie in self.bookies.keys() {
                ledger = self.move_ledger(&key, ledger, bookie).await?;
            }
        }
        Ok(())
    }

    /// Moves a ledger off one bookie, and returns its metadata as it is now stored.
    async fn move_ledger(
        &self,
        key: &str,
        old: ClosedLedger,
        bookie: &BookieRef,
    ) -> Result<ClosedLedger, MetaError> {
        let Some(bytes) = share(&old, bookie) else { return Ok(old) };
        let (d, progress, owner) =
            (self.deps, &self.bookies[bookie], owner_record::name_of(&self.deps.keys, key));
        // A large ledger takes long, so its bytes are counted as they are copied.
        let uncounted = Mutex::new(bytes);
        let copied = |_, more: u64| {
            let mut uncounted = uncounted.lock();
            let more = more.min(*uncounted);
            *uncounted -= more;
            progress.lock().moved(0, more, d.clock.mono());
        };
        let note = |to: &BookieRef| {
            let ops = vec![former_holders::record_holder(&d.keys, old.id, to)];
            d.metadata.txn(Txn { compares: Vec::new(), ops }).map(|noted| noted.is_ok()).boxed()
        };
        let (rpc, placement) = (&*d.bookies.rpc, &*d.bookies.placement);
        let status = |_: &BookieRef| MemberStatus::Healthy;
        let deps = RepairDeps {
            rpc,
            placement,
            owner: &owner,
            status: &status,
            copied: &copied,
            throttle: None,
            note: &note,
        };
        let Outcome { ledger: new, stuck } = driver::move_off(&deps, old.clone(), bookie).await;
        let mut why = stuck.map(|stuck| stuck.to_string());
        let mut stored = old.clone();
        if new != old {
            let op_id = OpId(self.rng.lock().next_u64());
            match owner_record::publish(&*d.metadata, &d.keys, key, (&old, &new), op_id).await {
                Ok(Published::Done) => stored = new,
                Ok(Published::Absent) => delete_new_copies(d, key, &old, &new).await?,
                Ok(Published::Moved) => why = Some("its record is being changed concurrently".to_owned()),
                Err(error @ (MetaError::Invalid(_) | MetaError::TooLarge(_))) => {
                    why = Some(error.to_string())
                }
                Err(error) => return Err(error),
            }
        }
        let (uncounted, mut progress) = (*uncounted.lock(), progress.lock());
        match why {
            None => progress.moved(1, uncounted, d.clock.mono()),
            Some(why) => {
                progress.not_moved(bytes - uncounted);
                progress.failed(format!("ledger {} of {owner} cannot be moved: {why}", old.id));
            }
        }
        Ok(stored)
    }
}
