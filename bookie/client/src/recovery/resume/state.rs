//! Decides whether a new owner may continue an open ledger. It is pure, so the explorers run it too.

use crate::injected_bugs::{InjectedBug, active};
use crate::ownership::Ownership;
use crate::record::{LedgerRecord, LedgerState};
use crate::repair::plan::{Job, first_missing};
use crate::rpc::{BookieRef, ControlError, IdRange, LastEntry, LedgerEnd};
use geminga_common::ids::{EntryId, Term};

/// The outcome of an attempt to resume a ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// All members are fenced and end with this entry; `None` if the ledger is empty.
    Resume(Option<LastEntry>),
    /// The ledger must be recovered.
    Recover,
}

/// One attempt to resume a ledger. It ends with its first [`Verdict`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    record: LedgerRecord,
    term: Term,
    /// The answers to the fence, by slot.
    ends: Vec<Option<LedgerEnd>>,
}

impl State {
    /// Starts an attempt, unless the record rules it out. It must have been read after the bundle was acquired.
    #[must_use]
    pub fn start(record: LedgerRecord, owner: &Ownership) -> Option<Self> {
        // Within an epoch, the guard does not stop a late close or ensemble change of the ledger's creator.
        let is_later = record.attributes.owner_epoch < owner.epoch || active(InjectedBug::ResumeWithinEpoch);
        let is_filled = record.last_fragment().vacant().is_empty();
        let may_resume = record.resumable && record.state == LedgerState::Open && is_filled && is_later;
        let term = owner.resume_term().filter(|_| may_resume)?;
        Some(Self { ends: vec![None; record.quorum.ensemble() as usize], record, term })
    }

    /// The ledger's record.
    #[must_use]
    pub fn record(&self) -> &LedgerRecord {
        &self.record
    }

    /// The term of the fence, and of the resumed writer.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// The bookies to fence, with their slots.
    pub fn members(&self) -> impl Iterator<Item = (u32, &BookieRef)> {
        let slots = (0..).zip(&self.record.last_fragment().ensemble);
        slots.filter_map(|(slot, bookie)| Some((slot, bookie.as_ref()?)))
    }

    /// Handles a member's answer to the fence. Returns `None` while more answers are needed.
    pub fn on_end(&mut self, slot: u32, answer: Result<LedgerEnd, ControlError>) -> Option<Verdict> {
        let Some(end) = answer.ok().filter(|end| end.is_intact) else { return Some(Verdict::Recover) };
        self.ends[slot as usize] = Some(end);
        let unanswered = self.ends.iter().filter(|end| end.is_none()).count();
        (unanswered <= usize::from(active(InjectedBug::ResumeWithoutMember))).then(|| self.decide())
    }

    /// An entry that only some members have would get a second content, or stay short of copies.
    fn decide(&self) -> Verdict {
        let ends = || (0..).zip(&self.ends).filter_map(|(slot, end)| Some((slot, end.as_ref()?)));
        let last = ends().filter_map(|(_, end)| end.last).max_by_key(|last| last.id);
        let next = last.map_or(EntryId(0), |last| last.id.next());
        let fragment = self.record.last_fragment();
        let lafr = ends().filter_map(|(_, end)| end.lafr).max();
        let first = lafr.map_or(EntryId(0), EntryId::next).max(fragment.first);
        let is_complete = |(slot, end): (u32, &LedgerEnd)| {
            let job = |last| Job { fragment: 0, slot, ids: IdRange { first, last }, keep: None, copies: 0 };
            let missing =
                last.and_then(|last| first_missing(self.record.quorum, &job(last.id), &end.present));
            missing.is_none() && end.lac < Some(next)
        };
        if first <= next && ends().all(is_complete) { Verdict::Resume(last) } else { Verdict::Recover }
    }

    /// Returns the same state with slot `i` moved to `to[i]`, for the exhaustive explorer.
    #[cfg(test)]
    pub(crate) fn permuted(&self, to: &[u32]) -> Self {
        let mut next = Self { record: self.record.permuted(to), ..self.clone() };
        self.ends.iter().zip(to).for_each(|(end, slot)| next.ends[*slot as usize].clone_from(end));
        next
    }
}
