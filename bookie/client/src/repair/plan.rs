//! Pure repair planning: computes the copy jobs for a closed ledger, and the ledger that results from each
//! job.
//!
//! Invariants:
//! - A job lies within one fragment and one slot; a slot's jobs in a fragment do not overlap.
//! - [`apply`] sets the member of the job's slot and fragment, and removes the job's ids from the slot's
//!   repair ranges. It changes nothing else (I10).
//! - A ledger whose jobs have all been applied has no vacancy, no member that is gone, and no repair range.

use crate::quorum::QuorumSpec;
use crate::record::{ClosedLedger, RepairRange};
use crate::rpc::{BookieRef, IdRange};
use geminga_common::ids::EntryId;

/// The status of an ensemble member, as repair sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberStatus {
    /// Alive, with the incarnation that the ensemble names.
    Healthy,
    /// Unreachable, but it may return with all its data.
    Unreachable,
    /// The bookie has lost data. Repair can copy from it, but must replace it.
    Damaged,
    /// The bookie was wiped, removed, or unreachable for too long. Repair must replace it.
    Gone,
}

impl MemberStatus {
    fn replaced(self) -> bool {
        matches!(self, Self::Damaged | Self::Gone)
    }
}

/// A range of entries that repair must copy to one slot (ensemble position) of one fragment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Job {
    /// Index of the fragment in the ledger's list of fragments.
    pub fragment: usize,
    /// The position in the ensemble that needs the copies.
    pub slot: u32,
    /// The range of entry ids. In a striped ledger, only the entries that belong on `slot` are copied.
    pub ids: IdRange,
    /// The bookie already in the ensemble to copy to; `None` if a new bookie must be chosen.
    pub keep: Option<BookieRef>,
    /// Worst-case number of copies that an entry has until the job is done. Jobs with fewer run first.
    pub copies: u32,
}

/// The repair work for one ledger.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Needs {
    /// Jobs that can run now.
    pub jobs: Vec<Job>,
    /// Number of entry ranges that cannot be repaired now because the bookie that lacks them is unreachable.
    pub waiting: usize,
}

impl Needs {
    /// Returns whether the ledger is fully replicated.
    #[must_use]
    pub fn none(&self) -> bool {
        self.jobs.is_empty() && self.waiting == 0
    }
}

/// Returns the range of entry ids in one fragment of a closed ledger; `None` if the fragment is empty.
#[must_use]
pub fn ids_of(ledger: &ClosedLedger, fragment: usize) -> Option<IdRange> {
    let first = ledger.fragments.get(fragment)?.first;
    let end = ledger.last?;
    let last = match ledger.fragments.get(fragment + 1) {
        Some(next) => next.first.previous()?.min(end),
        None => end,
    };
    (first <= last).then_some(IdRange { first, last })
}

fn overlap(a: IdRange, range: &RepairRange) -> Option<IdRange> {
    let last = range.last.map_or(a.last, |last| last.min(a.last));
    let first = range.first.max(a.first);
    (first <= last).then_some(IdRange { first, last })
}

/// Returns the parts of `ids` that the ledger's record lists as possibly missing on the bookie in `slot`,
/// with adjacent and overlapping ranges merged.
fn recorded(ledger: &ClosedLedger, slot: u32, ids: IdRange) -> Vec<IdRange> {
    let of_slot = ledger.repair.iter().filter(|range| range.slot == slot);
    let mut ranges: Vec<IdRange> = of_slot.filter_map(|range| overlap(ids, range)).collect();
    ranges.sort();
    let mut joined: Vec<IdRange> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(before) if range.first <= before.last.next() => before.last = before.last.max(range.last),
            _ => joined.push(range),
        }
    }
    joined
}

/// Computes the repair jobs for a ledger, ordered by fewest remaining copies.
#[must_use]
pub fn needs(ledger: &ClosedLedger, status: impl Fn(&BookieRef) -> MemberStatus) -> Needs {
    let mut needs = Needs::default();
    for (at, fragment) in ledger.fragments.iter().enumerate() {
        let Some(ids) = ids_of(ledger, at) else { continue };
        let mut jobs = Vec::new();
        for (slot, member) in fragment.ensemble.iter().enumerate() {
            let slot = slot as u32;
            match member.as_ref().map(|member| (member, status(member))) {
                Some((_, status)) if !status.replaced() => {
                    let ranges = recorded(ledger, slot, ids);
                    if status == MemberStatus::Unreachable {
                        needs.waiting += ranges.len();
                    } else {
                        jobs.extend(ranges.into_iter().map(|ids| (slot, ids, member.clone())));
                    }
                }
                _ => jobs.push((slot, ids, None)),
            }
        }
        let lacking: std::collections::BTreeSet<u32> = jobs.iter().map(|(slot, ..)| *slot).collect();
        let copies = ledger.quorum.write().saturating_sub(lacking.len() as u32);
        let job = |(slot, ids, keep)| Job { fragment: at, slot, ids, keep, copies };
        needs.jobs.extend(jobs.into_iter().map(job));
    }
    needs.jobs.sort_by_key(|job| job.copies);
    needs
}

/// Computes the jobs that move all of a ledger's entries off `bookie`.
#[must_use]
pub fn jobs_to_leave(ledger: &ClosedLedger, bookie: &BookieRef) -> Vec<Job> {
    let job = |fragment: usize| {
        let slot = ledger.fragments[fragment].ensemble.iter().position(|it| it.as_ref() == Some(bookie))?;
        let ids = ids_of(ledger, fragment)?;
        let copies = ledger.quorum.write();
        Some(Job { fragment, slot: slot as u32, ids, keep: None, copies })
    };
    (0..ledger.fragments.len()).filter_map(job).collect()
}

/// Returns the ledger's updated metadata once `job` is done. Call it only after verifying that `member` holds
/// the job's entries.
#[must_use]
pub fn apply(ledger: &ClosedLedger, job: &Job, member: &BookieRef) -> ClosedLedger {
    let mut next = ledger.clone();
    if let Some(fragment) = next.fragments.get_mut(job.fragment) {
        fragment.ensemble[job.slot as usize] = Some(member.clone());
    }
    // Cut each repair range off at the ledger's last entry. An empty ledger keeps none.
    let end = ledger.last;
    next.repair = Vec::with_capacity(ledger.repair.len());
    for range in &ledger.repair {
        let Some(last) = range.last.or(end).zip(end).map(|(last, end)| last.min(end)) else { continue };
        if range.slot != job.slot || range.first > job.ids.last || last < job.ids.first {
            next.repair.push(*range);
            continue;
        }
        if let Some(before) = job.ids.first.previous().filter(|before| *before >= range.first) {
            next.repair.push(RepairRange { last: Some(before), ..*range });
        }
        if last > job.ids.last {
            next.repair.push(RepairRange { first: job.ids.last.next(), last: Some(last), slot: range.slot });
        }
    }
    next
}

/// Returns the first entry that the job's destination bookie should hold and that is not in `present`.
#[must_use]
pub fn first_missing(quorum: QuorumSpec, job: &Job, present: &[IdRange]) -> Option<EntryId> {
    let mut id = job.ids.first;
    let mut runs = present.iter().peekable();
    while id <= job.ids.last {
        while runs.next_if(|run| run.last < id).is_some() {}
        match runs.peek() {
            Some(run) if run.first <= id => id = run.last.next(),
            _ if quorum.write_set(id).contains(job.slot) => return Some(id),
            _ => id = id.next(),
        }
    }
    None
}

/// Returns the first entry of the job that has no copy on another bookie that readers would ask for it.
/// `present` has the ascending id ranges held at each other ensemble position. A copy at a position to which
/// the entry is not written does not count.
#[must_use]
pub fn first_without_other_copy(
    quorum: QuorumSpec,
    job: &Job,
    present: &[(u32, Vec<IdRange>)],
) -> Option<EntryId> {
    let lists = |runs: &[IdRange], id| {
        runs.get(runs.partition_point(|run| run.last < id)).is_some_and(|run| run.first <= id)
    };
    (job.ids.first.0..=job.ids.last.0).map(EntryId).find(|id| {
        let slots = quorum.write_set(*id);
        let has = |(slot, runs): &(u32, Vec<IdRange>)| slots.contains(*slot) && lists(runs, *id);
        slots.contains(job.slot) && !present.iter().any(has)
    })
}

#[cfg(test)]
mod tests;
