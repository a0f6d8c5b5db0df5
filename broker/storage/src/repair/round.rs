//! One repair round: a scan of the ledgers. Ledgers are repaired one by one, and their new ensembles are stored
//! in batches. A ledger's *owner record* is the topic or cursor log record that lists it. A repair is
//! *stuck* if it cannot be completed now.

use super::batch::{Batch, Stored, note_destination};
use super::deps::Deps;
use super::owner_list::closed_ledgers;
use super::owner_record::{self, Change};
use futures::FutureExt as _;
use geminga_bookie_client::record::{ClosedLedger, LedgerRecord, LedgerState};
use geminga_bookie_client::repair::decommission::Releases;
use geminga_bookie_client::repair::driver::{self, Outcome};
use geminga_bookie_client::repair::former_holders;
use geminga_bookie_client::repair::open_ledgers::OpenLedgerScan;
use geminga_bookie_client::repair::plan::{self, MemberStatus};
use geminga_bookie_client::repair::status::BookieStatuses;
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::error::Code;
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{MetaError, Pages, Record};
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Maximum number of topic and cursor log records that are rechecked because a repair failed. The rest wait
/// for the next full scan.
const STUCK_OWNERS_MAX: usize = 1000;

/// Open ledgers with a bookie that is lost or has lost copies of them. Once they close, only the records of
/// their topics or cursor logs show that they need repair.
pub(super) type OpenLedgers = BTreeSet<LedgerId>;

/// The result of one repair scan.
#[derive(Debug, Default)]
pub(super) struct RoundResult {
    /// At least one ledger needs a repair that could not be completed.
    pub(super) stuck: bool,
    /// The open ledgers that the scan found with a bookie that is lost or has lost copies of them.
    pub(super) open_on_lost: OpenLedgers,
    /// A ledger still depends on a bookie that lost data, so another full scan is needed.
    pub(super) any_needed: bool,
    /// Keys of the topic and cursor log records whose ledgers could not be repaired. The next scan must read
    /// them to find those ledgers again.
    pub(super) stuck_owners: BTreeSet<String>,
    /// Closed ledgers that could not be repaired. It is a set because a scan may find a ledger twice: in its
    /// own metadata record and in that of its topic or cursor log.
    due: BTreeSet<LedgerId>,
    /// Open ledgers below their write quorum. Their writers eventually close them for repair.
    pub(super) open_due: u64,
}

pub(super) struct Round<'r> {
    deps: &'r Deps,
    rng: &'r Mutex<Rng>,
    statuses: BookieStatuses,
    releases: Mutex<Releases>,
    inquiry: OpenLedgerScan<'r>,
    /// Repairs to store, each with the reason if it is incomplete.
    batch: Mutex<Batch<Option<String>>>,
}

impl<'r> Round<'r> {
    pub(super) fn new(deps: &'r Deps, rng: &'r Mutex<Rng>, statuses: BookieStatuses) -> Self {
        let releases = Mutex::new(Releases::of(&statuses));
        Self {
            deps,
            rng,
            statuses,
            releases,
            batch: Mutex::default(),
            inquiry: OpenLedgerScan::new(&*deps.bookies.rpc),
        }
    }

    /// Checks all ledger records and the topic and cursor log records whose keys are in `again`. With `all`,
    /// checks every topic and cursor log record instead.
    pub(super) async fn run(&self, all: bool, again: &BTreeSet<String>) -> Result<RoundResult, MetaError> {
        let mut found = RoundResult::default();
        let keys = &self.deps.keys;
        self.deps.status.change(|f| {
            f.unreachable = self.statuses.all(MemberStatus::Unreachable).map(|store| store.id).collect();
            f.statuses = Some(self.statuses.clone());
        });
        self.pages(&keys.ledgers_prefix(), &mut found, RecordKind::Ledger).await?;
        if all {
            tracing::info!(bookies = self.statuses.in_service(), "scanning all ledgers for lost copies");
            self.pages(&keys.all_topics_prefix(), &mut found, RecordKind::Owner).await?;
            self.pages(&keys.all_cursor_logs_prefix(), &mut found, RecordKind::Owner).await?;
            let releases = self.releases.lock().clone();
            found.any_needed = releases.any_needed();
            releases.publish(&*self.deps.metadata, keys).await?;
        } else {
            for key in again {
                if let Some(record) = self.deps.metadata.get(key).await? {
                    self.owner(&record, &mut found).await?;
                }
            }
        }
        if let Some(due) = self.deps.status.round(found.due.len() as u64, found.open_due) {
            tracing::warn!(
                due,
                "ledgers are below their write quorum; see the metric `geminga_repair_ledgers_due`"
            );
        }
        Ok(found)
    }

    async fn pages(&self, prefix: &str, found: &mut RoundResult, look: RecordKind) -> Result<(), MetaError> {
        let mut pages = Pages::new(&*self.deps.metadata, prefix);
        while let Some(page) = pages.next().await? {
            for record in &page {
                match look {
                    RecordKind::Ledger => self.own(record, found).await?,
                    RecordKind::Owner => self.owner(record, found).await?,
                }
            }
            if self.batch.lock().is_due(self.deps.clock.mono()) {
                self.publish(found).await?;
            }
        }
        self.publish(found).await
    }

    /// Checks the ledger that one ledger record (`l/{id}`) describes, and repairs it if it is closed and
    /// needs that.
    async fn own(&self, stored: &Record, found: &mut RoundResult) -> Result<(), MetaError> {
        let Ok(record) = LedgerRecord::decode(&stored.value) else {
            tracing::error!(
                code = %Code::RECORD_UNREADABLE, key = %stored.key,
                "ledger record cannot be read, so repair skips it"
            );
            self.releases.lock().clear();
            return Ok(());
        };
        let LedgerState::Closed { .. } = record.state else {
            let on_lost = former_holders::members(&record.fragments).iter().any(|member| self.lost(member))
                || self.inquiry.may_lack_copies(&record, |member| self.statuses.has_damage(member)).await;
            if on_lost {
                found.open_on_lost.insert(record.id);
            }
            found.open_due += u64::from(on_lost || lacks_copies(&record));
            self.releases.lock().check_open_ledger(&record, |member| self.statuses.of(member));
            return Ok(());
        };
        let (Some(key), Some(ledger)) = (owner_record::key_of(&self.deps.keys, &record), record.closed())
        else {
            tracing::error!(
                code = %Code::RECORD_UNREADABLE, key = %stored.key, owner = %record.attributes.owner,
                "ledger record names no valid topic or bundle as its owner, so repair skips it"
            );
            self.releases.lock().clear();
            return Ok(());
        };
        if self.deleted(&ledger).await? {
            self.deps.status.free(ledger.id);
            return Ok(());
        }
        self.repair(&key, ledger, found).await
    }

    /// Whether a ledger that needs repair has been deleted.
    ///
    /// Its own record remains until every bookie confirms the deletion. A bookie that lost data never
    /// confirms, and it may rejoin only once no ledger depends on it, so deleted ledgers must not count.
    /// Races are harmless here: ids are never reused, and the next scan notices a later deletion.
    async fn deleted(&self, ledger: &ClosedLedger) -> Result<bool, MetaError> {
        let needs = plan::needs(ledger, |member| self.statuses.of(member));
        // Thousands of ledgers may be waiting for a bookie to return. Skip the metadata read for them.
        if needs.jobs.is_empty() && !members(ledger).any(|member| self.statuses.has_damage(member)) {
            return Ok(false);
        }
        Ok(self.deps.metadata.get(&self.deps.keys.tombstone(ledger.id)).await?.is_some())
    }

    /// Checks all closed ledgers in a topic or cursor log record, and repairs those that need it.
    async fn owner(&self, stored: &Record, found: &mut RoundResult) -> Result<(), MetaError> {
        let Some(ledgers) = closed_ledgers(&*self.deps.metadata, &self.deps.keys, stored).await? else {
            tracing::error!(code = %Code::RECORD_UNREADABLE, key = %stored.key, "the record of a ledger's topic or cursor log cannot be decoded");
            self.releases.lock().clear();
            return Ok(());
        };
        for ledger in ledgers {
            self.repair(&stored.key, ledger, found).await?;
        }
        self.publish(found).await
    }

    fn lost(&self, member: &BookieRef) -> bool {
        matches!(self.statuses.of(member), MemberStatus::Gone | MemberStatus::Damaged)
    }

    async fn repair(
        &self,
        key: &str,
        ledger: ClosedLedger,
        found: &mut RoundResult,
    ) -> Result<(), MetaError> {
        let d = self.deps;
        d.status.change(|f| f.scanned += 1);
        let damaged = |member: &BookieRef| self.statuses.has_damage(member);
        if plan::needs(&ledger, |member| self.statuses.of(member)).none() && !members(&ledger).any(damaged) {
            return Ok(());
        }
        let due = found.due.len() + usize::from(!found.due.contains(&ledger.id));
        d.status.change(|f| f.due = f.due.max(due as u64));
        let copied = |entries, bytes| {
            d.status.change(|f| {
                f.entries += entries;
                f.bytes += bytes;
            });
        };
        let refused = Mutex::new(None);
        let begun = d.clock.mono();
        let note = |bookie: &BookieRef| {
            let refused = &refused;
            let bookie = bookie.clone();
            async move {
                let noted = note_destination(d, ledger.id, &bookie).await;
                noted.inspect_err(|error| *refused.lock() = Some(error.clone())) == Ok(true)
            }
            .boxed()
        };
        let repair_deps = driver::RepairDeps {
            rpc: &*d.bookies.rpc,
            placement: &*d.bookies.placement,
            owner: &owner_record::name_of(&d.keys, key),
            status: &|member| self.statuses.of(member),
            copied: &copied,
            throttle: None,
            note: &note,
        };
        let Outcome { ledger: next, mut stuck } = driver::repair(&repair_deps, ledger.clone()).await;
        match driver::restore_corrupt_copies(&repair_deps, &next, damaged).await {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!(ledger = %ledger.id, key, "corrupt copies have been repaired");
                d.status.change(|f| f.repaired += 1);
            }
            Err(missing) => stuck = stuck.or(Some(missing)),
        }
        // Keep each bookie that lost data marked as needed while this ledger depends on it. Check the old
        // ensembles too, because they stay in force if the new ones cannot be stored.
        let damaged_stores = self.releases.lock().open();
        for store in damaged_stores {
            let on = |ledger: &ClosedLedger| members(ledger).any(|member| *member == store);
            if (on(&next) || on(&ledger)) && !driver::held_elsewhere(&repair_deps, &ledger, &store).await {
                self.releases.lock().mark_needed(&store, ledger.id);
            }
        }
        let why = stuck.map(|stuck| stuck.to_string());
        if next == ledger {
            self.finish(key, ledger.id, why.as_deref(), found);
        } else {
            found.due.insert(ledger.id);
            self.batch.lock().add(key, Change { old: ledger.clone(), new: next, surplus: None }, why, begun);
        }
        // A failed metadata write ends the scan, which is then retried.
        let refused = refused.into_inner();
        if refused.is_some() || self.batch.lock().is_due(d.clock.mono()) {
            self.publish(found).await?;
        }
        refused.map_or(Ok(()), Err)
    }

    /// Stores the repaired ensembles in the records of their topics and cursor logs.
    async fn publish(&self, found: &mut RoundResult) -> Result<(), MetaError> {
        let batch = std::mem::take(&mut *self.batch.lock());
        for Stored { key, ledger, context: why, is_listed } in batch.store(self.deps, self.rng).await? {
            if is_listed == Ok(true) && why.is_none() {
                tracing::info!(%ledger, key, "ledger is fully replicated again");
                self.deps.status.change(|f| f.repaired += 1);
            }
            self.finish(&key, ledger, is_listed.err().or(why).as_deref(), found);
        }
        Ok(())
    }

    /// Records the end of a ledger's repair, with the reason if it is still under-replicated.
    fn finish(&self, key: &str, ledger: LedgerId, why: Option<&str>, found: &mut RoundResult) {
        let Some(why) = why else {
            found.due.remove(&ledger);
            return self.deps.status.free(ledger);
        };
        found.stuck = true;
        if found.stuck_owners.len() < STUCK_OWNERS_MAX {
            found.stuck_owners.insert(key.to_owned());
        }
        found.due.insert(ledger);
        if self.deps.status.stuck(ledger, why) {
            tracing::warn!(%ledger, key, why, "ledger is below its write quorum; repair will be retried");
        }
    }
}

#[derive(Clone, Copy)]
enum RecordKind {
    Ledger,
    Owner,
}

/// Whether an open ledger's record shows missing copies: entries marked for repair, or an ensemble slot
/// without a bookie.
pub(super) fn lacks_copies(record: &LedgerRecord) -> bool {
    !record.repair.is_empty() || record.fragments.last().is_some_and(|last| last.ensemble.contains(&None))
}

fn members(ledger: &ClosedLedger) -> impl Iterator<Item = &BookieRef> {
    ledger.fragments.iter().flat_map(|fragment| fragment.ensemble.iter().flatten())
}
