//! A writer, a recovery or an attempt to resume in the exhaustive model: the real state machine and its metadata
//! transaction in flight.
//!
//! If the model has a spare bookie, writers use it for the first slot. Otherwise a failed bookie leaves its slot vacant until the writer tries that bookie again
//! (a readmission).

use super::bookie::{Answer, LEDGER, Relevant, Request, a_bookie, the_spare};
use super::intern::{Interned, intern};
use super::world::{SLOTS, index_of};
use crate::entry::Entry;
use crate::ledgers::{AppendError, NewEntry};
use crate::record::LedgerRecord;
use crate::recovery::resume::state as resume;
use crate::recovery::state as recovery;
use crate::rpc::Add;
use crate::test_values::{self, owner};
use crate::writer::state::{self as writer, ChangeOutcome, Status};
use geminga_common::ids::EntryId;
use geminga_common::metadata::{Compare, Revision};

/// Identifies a caller of the bookies: 0 is the ledger's creator, and the others follow in the order of their
/// start.
pub(super) type CallerId = usize;
pub(super) const WRITER: CallerId = 0;
pub(super) const CALLERS: usize = 3;

#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(super) enum Machine {
    /// The writer or recovery has not started, or has finished.
    #[default]
    None,
    Writer(writer::State),
    /// A recovery, and the revision at which it set the record to `Recovering`.
    Recoverer(recovery::State, Revision),
    /// An attempt to resume the ledger, and the revision that it has read. It may become a writer.
    Resumer(resume::State, Revision),
}

#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Caller {
    pub(super) machine: Machine,
    /// The epoch at which the caller owns or owned the bundle.
    pub(super) epoch: u64,
    /// The one byte of each of its entries.
    pub(super) payload: u8,
    pub(super) has_spare: bool,
    /// Whether `txn` requires that the bundle is still at `epoch`.
    pub(super) is_guarded: bool,
    /// A write of the ledger's metadata record that is in flight, and the revision that it expects.
    pub(super) txn: Option<(Interned<LedgerRecord>, Revision)>,
    /// The outcome of a write of the ledger's metadata record, in flight back to the writer.
    pub(super) outcome: Option<ChangeOutcome>,
}

/// An event that changes the state of the modelled writer or of a modelled recovery.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Event {
    Appends,
    Closes,
    Readmits,
    /// A recovery starts: it has set the ledger's metadata record to `Recovering` at this revision.
    Recovers(Interned<LedgerRecord>, Revision),
    /// An attempt to resume starts, with the record that it has read.
    Resumes(Interned<LedgerRecord>, Revision),
    PatienceOver,
    Deadline,
    Answer(u32, Interned<Answer>),
    /// This request to the bookie with this index times out, but is still delivered later.
    RequestLate(u32, Interned<Request>),
    /// This response times out, but is still delivered later.
    AnswerLate(u32, Interned<Answer>),
    LastRead(Option<Interned<Entry>>),
    TxnCommitted(Revision),
    TxnLost(Interned<LedgerRecord>, Revision),
    OutcomeArrives,
}

/// The externally visible effects of one step of the writer or of a recovery.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) requests: Vec<(u32, Interned<Request>)>,
    pub(super) acked: Option<EntryId>,
    pub(super) read_last: Option<EntryId>,
}

impl Caller {
    pub(super) fn relevant_answers(&self) -> Relevant {
        match &self.machine {
            Machine::Recoverer(state, _) if !state.has_decided() => Relevant::All,
            Machine::Resumer(..) => Relevant::All,
            Machine::Recoverer(..) => Relevant::Adds,
            Machine::Writer(state) if *state.status() == Status::Open => Relevant::Adds,
            Machine::Writer(_) | Machine::None => Relevant::Nothing,
        }
    }

    /// Returns whether this writer or recovery can still acknowledge an entry or write the ledger's metadata
    /// record, which is at `revision`.
    pub(super) fn can_affect_outcome(&self, revision: Revision) -> bool {
        match self.machine {
            Machine::Writer(_) | Machine::Resumer(..) => true,
            Machine::Recoverer(_, over) => over == revision,
            Machine::None => self.txn.is_some_and(|(_, over)| over == revision),
        }
    }

    pub(super) fn permuted(&self, to: &[u32]) -> Self {
        let machine = match &self.machine {
            Machine::None => Machine::None,
            Machine::Writer(state) => Machine::Writer(state.permuted(to)),
            Machine::Recoverer(state, over) => Machine::Recoverer(state.permuted(to), *over),
            Machine::Resumer(state, over) => Machine::Resumer(state.permuted(to), *over),
        };
        let mut outcome = self.outcome.clone();
        if let Some(ChangeOutcome::Lost(Some((record, _)))) = &mut outcome {
            **record = record.permuted(to);
        }
        Self {
            machine,
            txn: self.txn.map(|(record, over)| (intern(record.permuted(to)), over)),
            outcome,
            ..*self
        }
    }

    pub(super) fn after(&self, event: Event) -> (Self, Effects) {
        let mut next = self.clone();
        let mut seen = Effects::default();
        match (event, self.machine.clone()) {
            (Event::RequestLate(slot, request), _) => {
                return self.after(Event::Answer(slot, intern(request.late())));
            }
            (Event::AnswerLate(slot, answer), _) => {
                return self.after(Event::Answer(slot, intern(answer.late())));
            }
            (Event::TxnCommitted(at), _) => {
                (next.txn, next.outcome) = (None, Some(ChangeOutcome::Committed(at)))
            }
            (Event::TxnLost(record, at), _) => {
                let theirs = Some((Box::new(LedgerRecord::clone(&record)), at));
                next.txn = None;
                next.outcome = Some(ChangeOutcome::Lost(theirs));
            }
            (Event::Recovers(record, over), _) => {
                let mut out = Vec::new();
                let state = recovery::State::start(LedgerRecord::clone(&record), &mut out);
                seen = next.recovery_effects(state, over, out);
            }
            (Event::Resumes(record, over), _) => {
                let state = resume::State::start(LedgerRecord::clone(&record), &owner(self.epoch));
                let state = state.expect("the step is enabled only if the record allows it");
                let fence = intern(Request::FenceEnd(state.term()));
                seen.requests.extend(state.members().map(|(slot, to)| (index_of(slot, to), fence)));
                next.machine = Machine::Resumer(state, over);
            }
            (_, Machine::Resumer(state, over)) => seen = next.step_resumer(state, over, event),
            (_, Machine::Writer(mut state)) => {
                let out = next.step_writer(&mut state, event);
                seen = next.writer_effects(state, out);
            }
            (_, Machine::Recoverer(mut state, over)) => {
                let out = step_recoverer(&mut state, event);
                seen = next.recovery_effects(state, over, out);
            }
            (_, Machine::None) => {}
        }
        if next.machine == Machine::None {
            next.outcome = None;
        }
        (next, seen)
    }

    fn step_resumer(&mut self, mut state: resume::State, over: Revision, event: Event) -> Effects {
        let Event::Answer(index, answer) = event else { panic!("{event:?} is not for a resumer") };
        let Answer::Ended(result) = Answer::clone(&answer) else { panic!("a resumer only fences") };
        self.machine = match state.on_end(index % SLOTS, result) {
            None => Machine::Resumer(state, over),
            Some(resume::Verdict::Recover) => Machine::None,
            Some(resume::Verdict::End(last)) => {
                self.machine = Machine::None;
                self.commit(state.closed(last), over, &owner(self.epoch).guard);
                // Readers get these entries before the close commits.
                return Effects { acked: last.map(|last| last.id), ..Effects::default() };
            }
            Some(resume::Verdict::Resume(last)) => {
                let record = state.record().clone();
                let limits = writer::Limits::default();
                let resumed = writer::State::resumed(record, over, limits, state.term(), last);
                return self.writer_effects(resumed, Vec::new());
            }
        };
        Effects::default()
    }

    fn step_writer(&mut self, state: &mut writer::State, event: Event) -> Vec<writer::Effect> {
        let mut out = Vec::new();
        match event {
            Event::Appends => drop(state.append(vec![an_entry(self.payload)], &mut out).expect("it is open")),
            Event::Closes => {
                out.push(writer::Effect::Commit(Box::new(state.close().expect("it is not fenced"))))
            }
            Event::Readmits => state.on_readmit(&mut out),
            Event::OutcomeArrives => {
                state.on_change(self.outcome.take().expect("it was on its way"), &mut out)
            }
            Event::Answer(index, answer) => match Answer::clone(&answer) {
                Answer::Added { generation, ids, result } => {
                    state.on_added(index % SLOTS, generation, ids, result, &mut out)
                }
                Answer::Fenced(_) | Answer::Ended(_) => panic!("a writer fences nobody"),
            },
            _ => panic!("{event:?} is not for a writer"),
        }
        out
    }

    fn writer_effects(&mut self, mut state: writer::State, mut out: Vec<writer::Effect>) -> Effects {
        let mut seen = Effects::default();
        while !out.is_empty() {
            match out.remove(0) {
                writer::Effect::Send(writer::SlotAdd { slot, generation, entries, .. }) => {
                    let term = state.term();
                    let lac = state.lac();
                    let lafr = state.lafr();
                    let add = Add { ledger: LEDGER, term, lac, lafr, attributes: None, entries };
                    let to = state.slot(slot).bookie.as_ref().expect("a vacant slot gets no entries");
                    seen.requests.push((index_of(slot, to), intern(Request::Add { generation, add })));
                }
                writer::Effect::Place(slots) => {
                    let is_free = self.has_spare && !state.members().any(|member| *member == the_spare());
                    let spare = (is_free && slots.contains(0)).then(|| (0, the_spare()));
                    let vacant = slots.and(state.vacant()).iter().map(|slot| (slot, a_bookie()));
                    let found: Vec<_> = spare.into_iter().chain(vacant).collect();
                    state.on_replacements(&found, &mut out);
                }
                writer::Effect::Commit(record) => {
                    let owner = owner(self.epoch);
                    let guard = if record.closed().is_some() { &owner.guard } else { owner.change_guard() };
                    self.commit(*record, state.revision(), guard);
                }
            }
        }
        seen.acked = state.lac();
        let over = matches!(state.status(), Status::Closing | Status::Failed(AppendError::Fenced));
        self.machine = if over { Machine::None } else { Machine::Writer(state) };
        seen
    }

    fn recovery_effects(
        &mut self,
        mut state: recovery::State,
        over: Revision,
        mut out: Vec<recovery::Effect>,
    ) -> Effects {
        let term = state.record().term;
        let mut seen = Effects::default();
        while !out.is_empty() {
            match out.remove(0) {
                recovery::Effect::Fence { slot, from, to } => {
                    seen.requests.push((index_of(slot, &to), intern(Request::Fence { term, from })));
                }
                recovery::Effect::Add(recovery::WriteBack { slot, generation, lac, lafr, entries, to }) => {
                    let add = Add { ledger: LEDGER, term, lac, lafr, attributes: None, entries };
                    seen.requests.push((index_of(slot, &to), intern(Request::Add { generation, add })));
                }
                recovery::Effect::Place(_) => state.on_replacements(&[], &mut out),
                recovery::Effect::ReadLast(id) => seen.read_last = Some(id),
                recovery::Effect::Close(record) => {
                    self.commit(*record, over, owner(self.epoch).recovery_guard())
                }
                recovery::Effect::Read { .. } => panic!("entries are small: the tail was to bring them"),
                recovery::Effect::Stop(_) => {}
            }
        }
        let silent = seen.requests.is_empty();
        assert!(
            silent || self.relevant_answers() != Relevant::Adds,
            "the reduction assumes that a recovery sends nothing after its write-backs"
        );
        self.machine = if state.over() { Machine::None } else { Machine::Recoverer(state, over) };
        seen
    }

    fn commit(&mut self, record: LedgerRecord, over: Revision, guard: &[Compare]) {
        self.is_guarded = !guard.is_empty();
        let before = self.txn.replace((intern(record), over));
        assert!(before.is_none() && self.outcome.is_none(), "one transaction at a time");
    }
}

fn step_recoverer(state: &mut recovery::State, event: Event) -> Vec<recovery::Effect> {
    let mut out = Vec::new();
    match event {
        Event::PatienceOver => state.on_slow_bookie_timeout(&mut out),
        Event::Deadline => state.on_deadline(&mut out),
        Event::LastRead(entry) => state.on_last(entry.as_deref().cloned(), &mut out),
        Event::Answer(index, answer) => match Answer::clone(&answer) {
            Answer::Added { generation, ids, result } => {
                state.on_added(index % SLOTS, generation, ids, result, &mut out)
            }
            Answer::Fenced(result) => state.on_tail(index % SLOTS, result, &mut out),
            Answer::Ended(_) => panic!("a recoverer asks for tails"),
        },
        _ => panic!("{event:?} is not for a recoverer"),
    }
    out
}

fn an_entry(payload: u8) -> NewEntry {
    NewEntry { header: test_values::HEADER, payload: vec![payload].into() }
}
