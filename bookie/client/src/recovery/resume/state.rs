//! Decides whether a new owner may continue an open ledger, or close it without a recovery. It is pure, so the
//! explorers run it too.

use crate::injected_bugs::{InjectedBug, active};
use crate::ownership::Ownership;
use crate::quorum::SlotSet;
use crate::record::{LedgerRecord, LedgerState, RepairRange, close_repair};
use crate::recovery::member::range_containing;
use crate::repair::plan::{Job, first_missing};
use crate::rpc::{BookieRef, ControlError, IdRange, LastEntry, LedgerEnd};
use geminga_common::ids::{EntryId, Term};

/// The outcome of an attempt to resume a ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// All members are fenced and end with this entry; `None` if the ledger is empty.
    Resume(Option<LastEntry>),
    /// The ledger ends with this entry, but takes no more. Commit [`State::closed`] under the guard.
    End(Option<LastEntry>),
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
    /// The slots whose fence has neither succeeded nor failed.
    waiting: SlotSet,
}

impl State {
    /// Starts an attempt, unless the record rules it out. It must have been read after the bundle was acquired.
    #[must_use]
    pub fn start(record: LedgerRecord, owner: &Ownership) -> Option<Self> {
        // Within an epoch, the guard does not stop a late close or ensemble change of the ledger's creator.
        let is_later = record.attributes.owner_epoch < owner.epoch || active(InjectedBug::ResumeWithinEpoch);
        // A single copy cannot show that its end is lost.
        let is_replicated = record.resumable || record.quorum.write() > 1;
        let term =
            owner.resume_term().filter(|_| record.state == LedgerState::Open && is_later && is_replicated)?;
        let waiting = record.quorum.all().minus(record.last_fragment().vacant());
        Some(Self { ends: vec![None; record.quorum.ensemble() as usize], waiting, record, term })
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
        match answer {
            Ok(end) if end.is_intact => self.ends[slot as usize] = Some(end),
            Ok(_) | Err(ControlError::StaleTerm(_) | ControlError::Tombstoned) => {
                return Some(Verdict::Recover);
            }
            Err(_) => {}
        }
        self.waiting.remove(slot);
        (self.waiting.len() <= u32::from(active(InjectedBug::ResumeWithoutMember))).then(|| self.decide())
    }

    /// Decides with the answers so far, as if the other fences had failed.
    #[must_use]
    pub fn decide(&self) -> Verdict {
        let last = self.answers().filter_map(|(_, end)| end.last).max_by_key(|last| last.id);
        let next = last.map_or(EntryId(0), |last| last.id.next());
        if self.first_above(|end| end.lac.max(end.lafr)) > next {
            Verdict::Recover
        } else if self.may_resume(last) {
            Verdict::Resume(last)
        } else if self.may_end_before(next) {
            Verdict::End(last)
        } else {
            Verdict::Recover
        }
    }

    /// The closed record after [`Verdict::End`]. It lists for repair all copies that no answer has shown.
    #[must_use]
    pub fn closed(&self, last: Option<LastEntry>) -> LedgerRecord {
        let mut repair = self.record.repair.clone();
        for (slot, _) in self.members() {
            repair.extend(self.first_missing(slot, last).map(|first| RepairRange {
                first,
                last: None,
                slot,
            }));
        }
        let length = last.map_or(0, |last| last.ledger_bytes());
        let last = last.map(|last| last.id);
        LedgerRecord {
            state: LedgerState::Closed { last, length },
            term: self.term,
            repair: close_repair(&repair, last),
            resumable: false,
            ..self.record.clone()
        }
    }

    /// An entry that only some members have would get a second content, or stay short of copies.
    fn may_resume(&self, last: Option<LastEntry>) -> bool {
        let unanswered = self.ends.len() - self.answers().count();
        self.record.resumable
            && unanswered <= usize::from(active(InjectedBug::ResumeWithoutMember))
            && self.answers().all(|(slot, _)| self.first_missing(slot, last).is_none())
    }

    /// Whether no writer can get `next` acknowledged, and every recovery would keep the entries before it.
    fn may_end_before(&self, next: EntryId) -> bool {
        let quorum = self.record.quorum;
        let unknown = self.members().map(|(slot, _)| slot).filter(|slot| self.ends[*slot as usize].is_none());
        let is_fenced = quorum.covered(unknown.collect()) || active(InjectedBug::EndWithoutCoverage);
        // The fence does not stop a writer that has resumed in this epoch. It would have raised the term of all original
        // members, and of every bookie that has an entry.
        let is_first = self.record.resumable || next > EntryId(0) || active(InjectedBug::EndOnNewMembers);
        let has_quorum = |id| {
            let holders =
                quorum.write_order(id).filter(|slot| range_containing(self.present(*slot), id).is_some());
            holders.count() as u32 >= quorum.ack() || active(InjectedBug::EndBelowQuorum)
        };
        is_fenced && is_first && (self.first_above(|end| end.lac).0..next.0).map(EntryId).all(has_quorum)
    }

    fn answers(&self) -> impl Iterator<Item = (u32, &LedgerEnd)> {
        (0..).zip(&self.ends).filter_map(|(slot, end)| Some((slot, end.as_ref()?)))
    }

    fn present(&self, slot: u32) -> &[IdRange] {
        self.ends[slot as usize].as_ref().map_or(&[], |end| &end.present)
    }

    /// The first entry of the last fragment that is above the `mark` of every answer.
    fn first_above(&self, mark: fn(&LedgerEnd) -> Option<EntryId>) -> EntryId {
        let above = self.answers().filter_map(|(_, end)| mark(end)).map(EntryId::next);
        above.fold(self.record.last_fragment().first, EntryId::max)
    }

    /// The first entry between the LAFR and `last` that `slot` must hold, but is not known to.
    fn first_missing(&self, slot: u32, last: Option<LastEntry>) -> Option<EntryId> {
        let ids = IdRange { first: self.first_above(|end| end.lafr), last: last?.id };
        let job = Job { fragment: 0, slot, ids, keep: None, copies: 0 };
        first_missing(self.record.quorum, &job, self.present(slot))
    }

    /// Returns the same state with slot `i` moved to `to[i]`, for the exhaustive explorer.
    #[cfg(test)]
    pub(crate) fn permuted(&self, to: &[u32]) -> Self {
        let mut next = Self { record: self.record.permuted(to), ..self.clone() };
        self.ends.iter().zip(to).for_each(|(end, slot)| next.ends[*slot as usize].clone_from(end));
        next.waiting = self.waiting.iter().map(|slot| to[slot as usize]).collect();
        next
    }
}
