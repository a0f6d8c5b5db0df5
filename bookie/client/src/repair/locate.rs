//! Finds the copies of a ledger whose metadata is older than its last move. Rebalancing deletes the old copy, so
//! after a metadata rollback an ensemble may name bookies that hold nothing. The ledger may also have been deleted, or
//! be unknown to the metadata. All writers must be stopped.

use super::former_holders::members;
use super::plan::{self, Job};
use crate::entry::Entry;
use crate::ledgers::hedge::Hedge;
use crate::ledgers::{ReadError, read};
use crate::quorum::QuorumSpec;
use crate::record::{
    ClosedLedger, Fragment, LedgerAttributes, LedgerRecord, LedgerState, OpId, RepairRange, close_repair,
};
use crate::registry::Registry;
use crate::registry::record::NodeState;
use crate::registry::rollback_detection::Waiting;
use crate::rpc::{
    BookieRef, BookieRpc, ControlError, IdRange, ListedLedger, Read, ReadAnswer, ReadClass, Skipped,
};
use futures::future::join_all;
use geminga_common::ids::{BookieId, EntryId, LedgerId, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for the bookies to resume.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES_MAX: usize = 1 << 20;
const POLL: Duration = Duration::from_millis(200);

/// Returns the bookies that answer, and the others. One that joined after the backup registers when it resumes.
pub async fn wait_for_bookies(
    rpc: &dyn BookieRpc,
    registry: &Registry,
    waiting: &[Waiting],
) -> (BTreeSet<BookieRef>, BTreeSet<BookieId>) {
    let deadline = tokio::time::Instant::now() + RESUME_TIMEOUT;
    loop {
        let view = registry.view();
        let probes = view.bookies.keys().filter_map(|id| {
            let record =
                view.record(id).filter(|it| !matches!(it.state, NodeState::Gone | NodeState::Lost))?;
            let bookie = BookieRef { id: id.clone(), incarnation: record.incarnation };
            Some(async move { (rpc.stat(&bookie, LedgerId(0)).await.is_ok(), bookie) })
        });
        let mut silent: BTreeSet<_> = waiting.iter().map(|it| it.bookie.clone()).collect();
        let mut running = BTreeSet::new();
        for (answers, bookie) in join_all(probes).await {
            if answers {
                silent.remove(&bookie.id);
                running.insert(bookie);
            } else {
                silent.insert(bookie.id);
            }
        }
        if silent.is_empty() || tokio::time::Instant::now() >= deadline {
            return (running, silent);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// A bookie has stopped answering.
#[derive(Debug, thiserror::Error)]
#[error("cannot query bookie {0}: {1}")]
pub struct Unanswered(BookieRef, ControlError);

/// The current state of a ledger that the restored metadata names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// It has not been deleted.
    Stored,
    /// It has been deleted, or is open and has no entry.
    Deleted,
    /// A bookie that does not answer may have it.
    Unknown,
}

/// Asks bookies for their copies.
pub struct Locator<'a> {
    /// The transport.
    pub rpc: &'a dyn BookieRpc,
    /// The running bookies.
    pub bookies: BTreeSet<BookieRef>,
    /// Whether they are all bookies of the cluster.
    pub is_complete: bool,
}

impl Locator<'_> {
    async fn ask(&self, ledger: LedgerId, bookies: &BTreeSet<BookieRef>) -> Result<Copies, Unanswered> {
        let answers = join_all(bookies.iter().map(|bookie| self.rpc.stat(bookie, ledger))).await;
        let mut copies = Copies::default();
        for (bookie, answer) in bookies.iter().zip(answers) {
            let held = copies.held.entry(bookie.clone()).or_default();
            match answer {
                Ok(stat) => {
                    *held = stat.present;
                    copies.sealed = copies.sealed.max(stat.sealed.flatten());
                    copies.term = copies.term.max(stat.term);
                    copies.attributes = copies.attributes.take().or(stat.attributes);
                }
                Err(ControlError::Tombstoned) => copies.is_tombstoned = true,
                Err(error) => return Err(Unanswered(bookie.clone(), error)),
            }
        }
        Ok(copies)
    }

    /// The ledger with the bookies that hold it, and with repair ranges for the missing copies. `None` if it is
    /// right as it is, or if an entry has no copy, as in a deleted ledger.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn closed(&self, ledger: &ClosedLedger) -> Result<Option<ClosedLedger>, Unanswered> {
        let named = members(&ledger.fragments);
        if named.is_subset(&self.bookies) && self.ask(ledger.id, &named).await?.assign(ledger) == *ledger {
            return Ok(None);
        }
        let copies = self.ask(ledger.id, &self.bookies).await?;
        Ok(Some(copies.assign(ledger)).filter(|new| new != ledger && copies.first_lost(new).is_none()))
    }

    /// As [`Self::closed`]. An open ledger is closed if a bookie has its seal or its tombstone, which proves that it
    /// has no writer. Recovery could not do that, because a bookie that has deleted its copy refuses the fence.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn record(&self, record: &LedgerRecord) -> Result<Option<ClosedLedger>, Unanswered> {
        if let Some(closed) = record.closed() {
            return self.closed(&closed).await;
        }
        let copies = self.ask(record.id, &self.bookies).await?;
        if copies.sealed.is_none() && !copies.is_tombstoned {
            return Ok(None);
        }
        self.close_at(record, &copies).await
    }

    /// The closed form of a ledger that is known to have no writer. `None` if its end cannot be found.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn close(&self, record: &LedgerRecord) -> Result<Option<ClosedLedger>, Unanswered> {
        match record.closed() {
            Some(closed) => Ok(Some(closed)),
            None => self.close_at(record, &self.ask(record.id, &self.bookies).await?).await,
        }
    }

    async fn close_at(
        &self,
        record: &LedgerRecord,
        copies: &Copies,
    ) -> Result<Option<ClosedLedger>, Unanswered> {
        let Some(ledger) = copies.close(record, self.is_complete) else { return Ok(None) };
        let Some(last) = ledger.last else { return Ok(None) };
        let length = |entry: Entry| entry.header.bytes_before + entry.size() as u64;
        Ok(self
            .entry(ledger.id, last, copies)
            .await?
            .map(|entry| ClosedLedger { length: length(entry), ..ledger }))
    }

    /// Makes a closed record for a ledger that the metadata does not know, and that probably has this quorum. It ends
    /// before the first entry without a copy; `None` if that is its first.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn adopt(
        &self,
        id: LedgerId,
        quorum: QuorumSpec,
        op_id: OpId,
    ) -> Result<Option<LedgerRecord>, Unanswered> {
        let mut copies = self.ask(id, &self.bookies).await?;
        let Some(attributes) = copies.attributes.clone() else { return Ok(None) };
        let ensemble = quorum.all().iter().map(|_| None).collect();
        let record = LedgerRecord {
            id,
            term: copies.term,
            state: LedgerState::Open,
            quorum,
            fragments: vec![Fragment { first: EntryId(0), ensemble }],
            repair: Vec::new(),
            attributes,
            op_id,
            resumable: false,
        };
        copies.sealed = copies.sealed.or(copies.highest());
        Ok(self.close_at(&record, &copies).await?.map(|closed| record.closed_as(closed)))
    }

    /// The last entry of a ledger that any bookie has.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn last_entry(&self, ledger: LedgerId) -> Result<Option<Entry>, Unanswered> {
        let copies = self.ask(ledger, &self.bookies).await?;
        match copies.highest() {
            Some(last) => self.entry(ledger, last, &copies).await,
            None => Ok(None),
        }
    }

    async fn entry(
        &self,
        ledger: LedgerId,
        id: EntryId,
        copies: &Copies,
    ) -> Result<Option<Entry>, Unanswered> {
        let read = Read {
            ledger,
            first: id,
            last: id,
            bytes_max: 1,
            class: ReadClass::Tail,
            skipped: Skipped::NONE,
        };
        let mut failure = None;
        for (bookie, held) in &copies.held {
            if !held.iter().any(|ids| (ids.first..=ids.last).contains(&id)) {
                continue;
            }
            if let ReadAnswer::Found(entries) = self.rpc.read(bookie, read).await
                && let Some(entry) = entries.into_iter().find(|entry| entry.id == id && entry.verify(ledger))
            {
                return Ok(Some(entry));
            }
            failure = Some(Unanswered(
                bookie.clone(),
                ControlError::Unknown("a ledger's last entry was not returned"),
            ));
        }
        failure.map_or(Ok(None), Err)
    }

    /// Reads at least the first of these entries.
    ///
    /// # Errors
    /// No bookie returned it.
    pub async fn read(&self, ledger: &ClosedLedger, ids: IdRange) -> Result<Vec<Entry>, ReadError> {
        let plan = read::plan(&ledger.view(), ids.first, ids.last, READ_BYTES_MAX, ReadClass::CatchUp);
        read::run(self.rpc, &Hedge::default(), plan.ok_or(ReadError::NoSuchEntry(ids.first))?).await
    }

    /// Finds out whether a closed ledger has been deleted. One that is only corrupt has not.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn fate(&self, ledger: &ClosedLedger) -> Result<Fate, Unanswered> {
        let named = &members(&ledger.fragments) & &self.bookies;
        if self.ask(ledger.id, &named).await?.first_lost(ledger).is_none() {
            return Ok(Fate::Stored);
        }
        let copies = self.ask(ledger.id, &self.bookies).await?;
        let is_missing = copies.is_tombstoned || copies.highest().is_none();
        Ok(match is_missing && copies.first_lost(&copies.assign(ledger)).is_some() {
            false => Fate::Stored,
            true if self.is_complete => Fate::Deleted,
            true => Fate::Unknown,
        })
    }

    /// As [`Self::fate`], for a record that has the result of [`Self::record`].
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn fate_of_record(&self, record: &LedgerRecord) -> Result<Fate, Unanswered> {
        if let Some(closed) = record.closed() {
            return self.fate(&closed).await;
        }
        let copies = self.ask(record.id, &self.bookies).await?;
        Ok(match self.is_complete {
            true if copies.is_tombstoned || copies.highest().is_none() => Fate::Deleted,
            false if copies.is_tombstoned => Fate::Unknown,
            _ => Fate::Stored,
        })
    }

    /// The ledgers that any bookie holds, in ascending order.
    ///
    /// # Errors
    /// A bookie has failed.
    pub async fn list(&self) -> Result<Vec<ListedLedger>, Unanswered> {
        let mut all = BTreeMap::new();
        for bookie in &self.bookies {
            let mut after = LedgerId(0);
            loop {
                let page = self.rpc.list_ledgers(bookie, after).await;
                let page = page.map_err(|error| Unanswered(bookie.clone(), error))?;
                let Some(last) = page.last() else { break };
                after = last.id;
                all.extend(page.into_iter().map(|ledger| (ledger.id, ledger)));
            }
        }
        Ok(all.into_values().collect())
    }
}

/// The answers about one ledger.
#[derive(Default)]
struct Copies {
    held: BTreeMap<BookieRef, Vec<IdRange>>,
    /// The last entry, if a bookie knows it.
    sealed: Option<EntryId>,
    /// Whether a bookie has deleted its copy.
    is_tombstoned: bool,
    term: Term,
    attributes: Option<Arc<LedgerAttributes>>,
}

/// One job for each slot of each fragment that has entries.
fn slots(ledger: &ClosedLedger) -> impl Iterator<Item = Job> {
    let filled = (0..ledger.fragments.len()).filter_map(|at| Some((at, plan::ids_of(ledger, at)?)));
    filled.flat_map(|(fragment, ids)| {
        let members = (0..).zip(ledger.fragments[fragment].ensemble.clone());
        members.map(move |(slot, keep)| Job { fragment, slot, ids, keep, copies: 0 })
    })
}

impl Copies {
    fn highest(&self) -> Option<EntryId> {
        self.held.values().flatten().map(|ids| ids.last).max()
    }

    /// Gives each slot the bookie that holds the longest prefix of its entries.
    fn assign(&self, old: &ClosedLedger) -> ClosedLedger {
        let end = |job: &Job, held: &[IdRange]| {
            plan::first_missing(old.quorum, job, held).unwrap_or(job.ids.last.next())
        };
        let held_by_member = |job: &Job| job.keep.as_ref().and_then(|member| self.held.get(member));
        let lacking: Vec<_> = slots(old)
            .filter(|job| end(job, held_by_member(job).map_or(&[], |it| it)) <= job.ids.last)
            .collect();
        let mut new = old.clone();
        for job in lacking.iter().filter(|job| held_by_member(job).is_some()) {
            new.fragments[job.fragment].ensemble[job.slot as usize] = None;
        }
        // Complete copies come first, because in a striped ledger they also hold parts of other slots.
        let mut filled = BTreeSet::new();
        for (is_last_pass, job) in
            [false, true].into_iter().flat_map(|pass| lacking.iter().map(move |job| (pass, job)))
        {
            let ensemble = &new.fragments[job.fragment].ensemble;
            // A member that is down may have all of its entries.
            let takes_part = is_last_pass && ensemble[job.slot as usize].is_none();
            let free = self.held.iter().filter(|(bookie, held)| {
                !held.is_empty() && !ensemble.iter().flatten().any(|it| it == *bookie)
            });
            let best =
                free.map(|(bookie, held)| (end(job, held), job.keep.as_ref() == Some(bookie), bookie)).max();
            let first = best.map_or(job.ids.first, |(end, ..)| end);
            if (takes_part || first > job.ids.last) && filled.insert((job.fragment, job.slot)) {
                if let Some((.., bookie)) = best {
                    new = plan::apply(&new, job, bookie);
                }
                new.repair.push(RepairRange { first, last: Some(job.ids.last), slot: job.slot });
                new.repair = close_repair(&new.repair, new.last);
            }
        }
        new
    }

    /// The first entry that a reader would find on no running bookie.
    fn first_lost(&self, ledger: &ClosedLedger) -> Option<EntryId> {
        let lost = |job: Job| {
            let members = (0..).zip(&ledger.fragments[job.fragment].ensemble);
            let held: Vec<_> =
                members.filter_map(|(slot, it)| Some((slot, self.held.get(it.as_ref()?)?.clone()))).collect();
            plan::first_without_other_copy(ledger.quorum, &job, &held)
        };
        slots(ledger).filter_map(lost).min()
    }

    /// The closed form of an open ledger, without its length. If all bookies have answered, it needs no seal, and ends
    /// before the entries that are only in fragments which the record does not know.
    fn close(&self, record: &LedgerRecord, is_complete: bool) -> Option<ClosedLedger> {
        let ending_at = |last| {
            let state = LedgerState::Closed { last, length: 0 };
            let repair = close_repair(&record.repair, last);
            LedgerRecord { state, repair, ..record.clone() }.closed().map(|ledger| self.assign(&ledger))
        };
        let whole = ending_at(Some(self.sealed.or(self.highest().filter(|_| is_complete))?))?;
        let Some(lost) = self.first_lost(&whole) else { return Some(whole) };
        let is_allowed = is_complete && lost > record.last_fragment().first;
        ending_at(lost.previous()).filter(|it| is_allowed && self.first_lost(it).is_none())
    }
}
