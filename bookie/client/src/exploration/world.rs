//! The model of the randomized explorer: state machines and messages in flight.

mod invariants;

use crate::entry::{Header, Kind};
use crate::in_memory_bookies::store::Store;
use crate::ledgers::NewEntry;
use crate::quorum::{QuorumSpec, SlotSet};
use crate::record::{Fragment, LedgerRecord, LedgerState, OpId, RepairRange};
use crate::recovery::resume::state as resume;
use crate::recovery::state as recovery;
use crate::rpc::{
    Add, AddError, BookieRef, ControlError, LedgerEnd, Read, ReadAnswer, ReadClass, Skipped, Tail,
    UnknownReason,
};
use crate::test_values::{self, holds, owner};
use crate::writer::state as writer;
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId, MessageIndex, Term};
use geminga_common::metadata::{Compare, Revision};
use geminga_common::rng::Rng;
use std::sync::Arc;

const LEDGER: LedgerId = LedgerId(1);
const ENTRIES_MAX: u64 = 8;
const RECOVERIES_MAX: usize = 4;

/// The sender of a request: one of the ledger's writers or recoveries, identified by its index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Caller {
    Writer(usize),
    Recoverer(usize),
    /// An attempt to resume that closes the ledger.
    Resumer,
}

#[derive(Clone, Debug)]
struct AddTag {
    caller: Caller,
    slot: u32,
    generation: u32,
    /// The first and last entry id of the add; `None` for an add without entries (a liveness probe).
    ids: Option<(EntryId, EntryId)>,
}

#[derive(Clone, Debug)]
enum Msg {
    Add(AddTag, BookieRef, Add),
    Added(AddTag, Result<(), AddError>),
    Fence(usize, u32, BookieRef, Term, EntryId),
    Fenced(usize, u32, Result<Tail, ControlError>),
    FenceEnd(usize, u32, BookieRef, Term),
    Ended(usize, u32, Result<LedgerEnd, ControlError>),
    Read(usize, u32, BookieRef, Box<Read>),
    HasRead(usize, u32, EntryId, ReadAnswer),
    ReadLast(usize, EntryId),
    /// A write of the ledger's metadata record, conditional on this revision and this guard.
    Txn(Caller, Box<LedgerRecord>, Revision, Vec<Compare>),
    Settled(Caller, writer::ChangeOutcome),
}

/// The ledger's creator, or a later owner that has resumed it.
struct Writer {
    state: writer::State,
    epoch: u64,
    /// Bookies that reported a data loss to the writer while they were in its ensemble.
    reported_lost: Vec<BookieRef>,
}

impl Writer {
    fn record_reported_loss(&mut self, slot: u32, generation: u32) {
        let reported = self.state.slot(slot);
        if reported.generation == generation && *self.state.status() == writer::Status::Open {
            self.reported_lost.extend(reported.bookie.clone());
        }
    }
}

/// An attempt to resume the ledger.
struct Resumer {
    state: resume::State,
    revision: Revision,
    epoch: u64,
}

struct Recoverer {
    state: recovery::State,
    revision: Revision,
    epoch: u64,
    alive: bool,
}

/// Counts how often the random simulations reached each kind of event, to show that rare paths are tested.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage {
    pub(super) acked: u64,
    pub(super) fenced_writers: u64,
    pub(super) changes: u64,
    pub(super) closed_by_recovery: u64,
    pub(super) closed_by_writer: u64,
    pub(super) written_back: u64,
    pub(super) superseded: u64,
    pub(super) undecided: u64,
    pub(super) probed_out: u64,
    pub(super) resumed: u64,
    pub(super) not_resumed: u64,
    pub(super) ended: u64,
    pub(super) acked_after_resuming: u64,
}

impl Coverage {
    pub(super) fn add(&mut self, other: &Coverage) {
        self.acked += other.acked;
        self.fenced_writers += other.fenced_writers;
        self.changes += other.changes;
        self.closed_by_recovery += other.closed_by_recovery;
        self.closed_by_writer += other.closed_by_writer;
        self.written_back += other.written_back;
        self.superseded += other.superseded;
        self.undecided += other.undecided;
        self.probed_out += other.probed_out;
        self.resumed += other.resumed;
        self.ended += other.ended;
        self.not_resumed += other.not_resumed;
        self.acked_after_resuming += other.acked_after_resuming;
    }
}

pub(super) struct World {
    spec: QuorumSpec,
    stores: Vec<Store>,
    record: LedgerRecord,
    revision: Revision,
    /// The bundle's current epoch.
    epoch: u64,
    writers: Vec<Writer>,
    /// The writer to which the next events happen.
    selected: usize,
    /// `None` once an attempt has ended.
    resumers: Vec<Option<Resumer>>,
    recoverers: Vec<Recoverer>,
    net: Vec<Msg>,
    acked: Option<EntryId>,
    closed: Option<(Option<EntryId>, u64)>,
    wiped: u32,
    broken: Option<String>,
    pub(super) coverage: Coverage,
}

impl World {
    pub(super) fn new(spec: QuorumSpec, bookies: usize) -> Self {
        let stores: Vec<Store> = (0..bookies)
            .map(|i| {
                let id = BookieId::new(&format!("b{i}")).expect("a plain name");
                Store::new(BookieRef { id, incarnation: Incarnation(1) })
            })
            .collect();
        let ensemble = stores.iter().take(spec.ensemble() as usize).map(|s| Some(s.me().clone())).collect();
        let record = LedgerRecord {
            id: LEDGER,
            term: Term(1),
            state: LedgerState::Open,
            quorum: spec,
            fragments: vec![Fragment { first: EntryId(0), ensemble }],
            repair: Vec::<RepairRange>::new(),
            attributes: Arc::new(test_values::attributes()),
            op_id: OpId(0),
            resumable: true,
        };
        let state = writer::State::new(record.clone(), Revision(1), writer::Limits::default());
        Self {
            spec,
            stores,
            epoch: 1,
            writers: vec![Writer { state, epoch: 1, reported_lost: Vec::new() }],
            selected: 0,
            resumers: Vec::new(),
            record,
            revision: Revision(1),
            recoverers: Vec::new(),
            net: Vec::new(),
            acked: None,
            closed: None,
            wiped: 0,
            broken: None,
            coverage: Coverage::default(),
        }
    }

    // The methods below are the events from which a random simulation chooses.

    /// Gives the bundle to a new owner. The earlier ones stay alive.
    pub(super) fn change_owner(&mut self) {
        self.epoch += 1;
    }

    /// Drops all adds in flight without an answer, as when their senders crash.
    pub(super) fn drop_adds(&mut self) {
        self.net.retain(|message| !matches!(message, Msg::Add(AddTag { caller: Caller::Writer(_), .. }, ..)));
    }

    /// Returns the current epoch, or sometimes that of an owner that does not know that it has lost the bundle.
    pub(super) fn some_epoch(&self, rng: &mut Rng) -> u64 {
        if rng.below(3) == 0 { 1 + rng.below(self.epoch) } else { self.epoch }
    }

    pub(super) fn select_writer(&mut self, rng: &mut Rng) {
        self.selected = rng.below(self.writers.len() as u64) as usize;
    }

    pub(super) fn start_resuming(&mut self, epoch: u64) {
        let Some(state) = resume::State::start(self.record.clone(), &owner(epoch)) else { return };
        let n = self.resumers.len();
        self.net.extend(state.members().map(|(slot, to)| Msg::FenceEnd(n, slot, to.clone(), state.term())));
        self.resumers.push(Some(Resumer { state, revision: self.revision, epoch }));
    }

    pub(super) fn append(&mut self, count: u64) {
        let n = self.selected;
        let next = self.writers[n].state.last_sent().map_or(0, |id| id.0 + 1);
        let entry = |i: u64| NewEntry {
            header: Header {
                kind: Kind::Messages,
                messages: 1,
                first_index: MessageIndex(next + i),
                timestamp_ms: 0,
                bytes_before: 0,
            },
            payload: format!("entry {} of writer {n}", next + i).into_bytes().into(),
        };
        if next + count > ENTRIES_MAX {
            return;
        }
        let mut out = Vec::new();
        // A failed or closing writer rejects the append, which is a valid outcome.
        let _ = self.writers[n].state.append((0..count).map(entry).collect(), &mut out);
        self.writer_effects(n, out);
    }

    pub(super) fn start_recovery(&mut self) {
        self.start_recovery_at(self.epoch);
    }

    pub(super) fn start_recovery_at(&mut self, epoch: u64) {
        if self.recoverers.len() < RECOVERIES_MAX {
            self.recover(epoch);
        }
    }

    fn recover(&mut self, epoch: u64) {
        if self.closed.is_some() || !holds(owner(epoch).recovery_guard(), self.epoch) {
            return;
        }
        let state = LedgerState::Recovering;
        let term = owner(epoch).recovery_term(self.record.term);
        self.record =
            LedgerRecord { state, term, op_id: OpId(u64::MAX), resumable: false, ..self.record.clone() };
        self.revision = Revision(self.revision.0 + 1);
        let mut out = Vec::new();
        let state = recovery::State::start(self.record.clone(), &mut out);
        self.recoverers.push(Recoverer { state, revision: self.revision, epoch, alive: true });
        self.recovery_effects(self.recoverers.len() - 1, out);
    }

    pub(super) fn crash_recovery(&mut self, rng: &mut Rng) {
        let n = rng.below(self.recoverers.len() as u64) as usize;
        if let Some(recoverer) = self.recoverers.get_mut(n) {
            recoverer.alive = false;
        }
    }

    pub(super) fn crash_all_recoveries(&mut self) {
        self.recoverers.iter_mut().for_each(|r| r.alive = false);
    }

    pub(super) fn patience_over(&mut self, rng: &mut Rng) {
        let n = rng.below(self.recoverers.len() as u64) as usize;
        self.with_recoverer(n, |state, out| state.on_slow_bookie_timeout(out));
    }

    pub(super) fn patience_over_all(&mut self) {
        for n in 0..self.recoverers.len() {
            self.with_recoverer(n, |state, out| state.on_slow_bookie_timeout(out));
        }
    }

    pub(super) fn deadline(&mut self, rng: &mut Rng) {
        let n = rng.below(self.recoverers.len() as u64) as usize;
        self.with_recoverer(n, |state, out| state.on_deadline(out));
    }

    /// Erases a random bookie's data. Fewer than an ack quorum are erased: the protocol tolerates no more.
    pub(super) fn wipe(&mut self, rng: &mut Rng) {
        if self.wiped + 1 < self.spec.ack() {
            self.wipe_bookie(rng.below(self.stores.len() as u64) as usize);
        }
    }

    pub(super) fn wipe_bookie(&mut self, n: usize) {
        self.wiped += 1;
        self.stores[n].wipe(true);
    }

    pub(super) fn close(&mut self) {
        let Writer { state, epoch, .. } = &mut self.writers[self.selected];
        if state.changing() || *state.status() == writer::Status::Closing {
            return;
        }
        if let Ok(record) = state.close() {
            let caller = Caller::Writer(self.selected);
            self.net.push(Msg::Txn(caller, Box::new(record), state.revision(), owner(*epoch).guard));
        }
    }

    pub(super) fn readmit(&mut self) {
        let mut out = Vec::new();
        self.writers[self.selected].state.on_readmit(&mut out);
        self.writer_effects(self.selected, out);
    }

    /// Sends an empty add (a liveness probe) to a random bookie of the ensemble, whether or not it has
    /// failed.
    pub(super) fn probe(&mut self, rng: &mut Rng) {
        let slot = rng.below(u64::from(self.spec.ensemble())) as u32;
        let caller = Caller::Writer(self.selected);
        let state = &self.writers[self.selected].state;
        let Some(to) = state.slot(slot).bookie.clone() else { return };
        if *state.status() == writer::Status::Open {
            let generation = state.slot(slot).generation;
            let term = state.term();
            let lac = state.lac();
            let lafr = state.lafr();
            let add = Add { ledger: LEDGER, term, lac, lafr, attributes: None, entries: vec![] };
            self.net.push(Msg::Add(AddTag { caller, slot, generation, ids: None }, to, add));
        }
    }

    /// Drops a request or response. The caller sees an unknown outcome.
    pub(super) fn lose(&mut self, rng: &mut Rng) {
        if self.net.is_empty() {
            return;
        }
        let index = rng.below(self.net.len() as u64) as usize;
        let lost = match &self.net[index] {
            Msg::Add(tag, ..) | Msg::Added(tag, _) => Msg::Added(tag.clone(), Err(AddError::Unknown("lost"))),
            Msg::Fence(n, slot, ..) | Msg::Fenced(n, slot, _) => {
                Msg::Fenced(*n, *slot, Err(ControlError::Unknown("lost")))
            }
            Msg::FenceEnd(n, slot, ..) | Msg::Ended(n, slot, _) => {
                Msg::Ended(*n, *slot, Err(ControlError::Unknown("lost")))
            }
            Msg::Read(n, slot, _, read) => {
                Msg::HasRead(*n, *slot, read.first, ReadAnswer::Unknown(UnknownReason::Unreachable))
            }
            // Transactions are retried until their outcome is known, so they are never dropped.
            _ => return,
        };
        let index = self.first_of_its_pipeline(index);
        self.net.remove(index);
        self.net.push(lost);
    }

    pub(super) fn deliver(&mut self, rng: &mut Rng) {
        if !self.net.is_empty() {
            let index = rng.below(self.net.len() as u64) as usize;
            self.deliver_at(self.first_of_its_pipeline(index));
        }
    }

    /// Returns the index of the message to deliver in place of the one at `index`. For an add, that is the
    /// oldest add from the same sender to the same bookie, because such adds keep their order.
    fn first_of_its_pipeline(&self, index: usize) -> usize {
        let Msg::Add(tag, to, _) = &self.net[index] else { return index };
        let same = |m: &Msg| matches!(m, Msg::Add(t, b, _) if t.caller == tag.caller && b == to);
        self.net.iter().position(same).unwrap_or(index)
    }

    fn deliver_where(&mut self, wanted: impl Fn(&Msg) -> bool) {
        while let Some(index) = self.net.iter().position(&wanted) {
            self.deliver_at(index);
        }
    }

    pub(super) fn deliver_adds_to(&mut self, n: usize) {
        let id = self.stores[n].me().id.clone();
        self.deliver_where(|m| matches!(m, Msg::Add(_, to, _) if to.id == id));
    }

    pub(super) fn deliver_fences_to(&mut self, n: usize) {
        let id = self.stores[n].me().id.clone();
        self.deliver_where(|m| matches!(m, Msg::Fence(_, _, to, ..) if to.id == id));
        self.deliver_where(|m| matches!(m, Msg::Fenced(..)));
    }

    pub(super) fn deliver_answers(&mut self) {
        self.deliver_where(|m| matches!(m, Msg::Added(..)));
    }

    pub(super) fn deliver_from_recoverers(&mut self) {
        self.deliver_where(|m| {
            matches!(
                m,
                Msg::Txn(Caller::Recoverer(_), ..)
                    | Msg::Settled(Caller::Recoverer(_), _)
                    | Msg::ReadLast(..)
            )
        });
    }

    pub(super) fn deliver_everything(&mut self) {
        self.deliver_where(|_| true);
    }

    pub(super) fn deliver_all_but_adds(&mut self) {
        self.deliver_where(|m| !matches!(m, Msg::Add(..)));
    }

    /// Stops injecting faults and delivers all messages. The ledger must then close (invariant I20 of
    /// `docs/internals/ledger-protocol.md`).
    pub(super) fn settle(&mut self, rng: &mut Rng) -> Result<(), String> {
        for _ in 0..6 {
            for _ in 0..10_000 {
                if self.net.is_empty() {
                    break;
                }
                self.deliver(rng);
                self.check()?;
            }
            self.patience_over_all();
            self.check()?;
            if self.net.is_empty() && self.closed.is_some() {
                return self.check();
            }
            if self.net.is_empty() {
                self.recover(self.epoch);
            }
        }
        Err("I20: the ledger does not close although every bookie answers".into())
    }

    // The methods below deliver messages and perform the actions that the writer and recoveries request.

    fn store_of(&mut self, to: &BookieRef) -> &mut Store {
        self.stores.iter_mut().find(|s| s.me().id == to.id).expect("only known bookies are placed")
    }

    fn deliver_at(&mut self, index: usize) {
        match self.net.remove(index) {
            Msg::Add(tag, to, add) => {
                let result = self.store_of(&to).add(&to, add);
                self.net.push(Msg::Added(tag, result));
            }
            Msg::Added(AddTag { caller: Caller::Writer(n), slot, generation, ids, .. }, result) => {
                let writer = &mut self.writers[n];
                let mut out = Vec::new();
                if result == Err(AddError::WrongIncarnation) && ids.is_some() {
                    writer.record_reported_loss(slot, generation);
                }
                match ids {
                    Some(ids) => writer.state.on_added(slot, generation, ids, result, &mut out),
                    None => {
                        let before = writer.state.changing();
                        writer.state.on_probed(slot, generation, result, &mut out);
                        self.coverage.probed_out += u64::from(!before && writer.state.changing());
                    }
                }
                self.writer_effects(n, out);
            }
            Msg::FenceEnd(n, slot, to, term) => {
                let result = self.store_of(&to).fence_end(&to, LEDGER, term);
                self.net.push(Msg::Ended(n, slot, result));
            }
            Msg::Ended(n, slot, result) => self.on_end(n, slot, result),
            Msg::Added(AddTag { caller: Caller::Recoverer(n), slot, generation, ids }, result) => {
                let ids = ids.expect("recoverers add entries");
                self.with_recoverer(n, |state, out| state.on_added(slot, generation, ids, result, out));
            }
            Msg::Fence(n, slot, to, term, from) => {
                let result = self.store_of(&to).fence_tail(&to, LEDGER, term, from);
                self.net.push(Msg::Fenced(n, slot, result));
            }
            Msg::Fenced(n, slot, result) => {
                self.with_recoverer(n, |state, out| state.on_tail(slot, result, out));
            }
            Msg::Read(n, slot, to, read) => {
                let answer = self.store_of(&to).read(&to, *read);
                self.net.push(Msg::HasRead(n, slot, read.first, answer));
            }
            Msg::HasRead(n, slot, first, answer) => {
                self.with_recoverer(n, |state, out| state.on_read(slot, first, answer, out));
            }
            Msg::ReadLast(n, id) => {
                let entry = self.holders(&self.record.fragments, id).next().cloned();
                self.with_recoverer(n, |state, out| state.on_last(entry, out));
            }
            Msg::Txn(caller, record, over, guard) => self.txn(caller, *record, over, &guard),
            Msg::Settled(Caller::Writer(n), outcome) => {
                let mut out = Vec::new();
                self.writers[n].state.on_change(outcome, &mut out);
                self.writer_effects(n, out);
            }
            Msg::Settled(..) | Msg::Added(AddTag { caller: Caller::Resumer, .. }, _) => {}
        }
    }

    fn on_end(&mut self, n: usize, slot: u32, result: Result<LedgerEnd, ControlError>) {
        let Some(verdict) = self.resumers[n].as_mut().and_then(|it| it.state.on_end(slot, result)) else {
            return;
        };
        let Resumer { state, revision, epoch } = self.resumers[n].take().expect("it has just answered");
        let last = match verdict {
            resume::Verdict::Resume(last) => last,
            resume::Verdict::End(last) => {
                self.coverage.ended += 1;
                // Readers get these entries before the close commits.
                self.acknowledge(last.map(|last| last.id), &state.record().fragments);
                let closed = Box::new(state.closed(last));
                return self.net.push(Msg::Txn(Caller::Resumer, closed, revision, owner(epoch).guard));
            }
            resume::Verdict::Recover => return self.coverage.not_resumed += 1,
        };
        let record = state.record().clone();
        let limits = writer::Limits::default();
        let state = writer::State::resumed(record, revision, limits, state.term(), last);
        self.selected = self.writers.len();
        self.writers.push(Writer { state, epoch, reported_lost: Vec::new() });
        self.coverage.resumed += 1;
        self.observe_acks(self.selected);
    }

    fn txn(&mut self, caller: Caller, record: LedgerRecord, over: Revision, guard: &[Compare]) {
        let outcome = if over == self.revision && holds(guard, self.epoch) {
            if self.closed.is_some() {
                self.broken = Some("I3: a closed ledger was written over".into());
            }
            self.revision = Revision(self.revision.0 + 1);
            self.record = record;
            self.coverage.changes += u64::from(self.record.state == LedgerState::Open);
            if let LedgerState::Closed { last, length } = self.record.state {
                self.closed = Some((last, length));
                match caller {
                    Caller::Writer(_) => self.coverage.closed_by_writer += 1,
                    Caller::Recoverer(_) => self.coverage.closed_by_recovery += 1,
                    Caller::Resumer => {}
                }
                self.check_closed(caller);
            }
            writer::ChangeOutcome::Committed(self.revision)
        } else {
            writer::ChangeOutcome::Lost(Some((Box::new(self.record.clone()), self.revision)))
        };
        self.net.push(Msg::Settled(caller, outcome));
    }

    fn writer_effects(&mut self, n: usize, mut effects: Vec<writer::Effect>) {
        while !effects.is_empty() {
            let mut more = Vec::new();
            for effect in effects {
                match effect {
                    writer::Effect::Send(add) => self.send(n, add),
                    writer::Effect::Place(slots) => {
                        let members: Vec<BookieRef> = self.writers[n].state.members().cloned().collect();
                        let found = self.place(slots, &members);
                        self.writers[n].state.on_replacements(&found, &mut more);
                    }
                    writer::Effect::Commit(record) => {
                        let Writer { state, epoch, .. } = &self.writers[n];
                        let guard = owner(*epoch).change_guard().to_vec();
                        self.net.push(Msg::Txn(Caller::Writer(n), record, state.revision(), guard));
                    }
                }
            }
            effects = more;
        }
        self.observe_acks(n);
    }

    fn send(&mut self, n: usize, add: writer::SlotAdd) {
        let writer::SlotAdd { slot, generation, first, last, entries } = add;
        let state = &self.writers[n].state;
        let Some(to) = state.slot(slot).bookie.clone() else { return };
        let term = state.term();
        let lac = state.lac();
        let lafr = state.lafr();
        let add = Add { ledger: LEDGER, term, lac, lafr, attributes: None, entries };
        self.net.push(Msg::Add(
            AddTag { caller: Caller::Writer(n), slot, generation, ids: Some((first, last)) },
            to,
            add,
        ));
    }

    fn place(&self, slots: SlotSet, members: &[BookieRef]) -> Vec<(u32, BookieRef)> {
        let free = self.stores.iter().map(Store::me).filter(|b| !members.contains(b));
        slots.iter().zip(free.cloned()).collect()
    }

    fn with_recoverer(
        &mut self,
        n: usize,
        event: impl FnOnce(&mut recovery::State, &mut Vec<recovery::Effect>),
    ) {
        let Some(recoverer) = self.recoverers.get_mut(n).filter(|r| r.alive) else { return };
        let mut out = Vec::new();
        event(&mut recoverer.state, &mut out);
        self.recovery_effects(n, out);
    }

    fn recovery_effects(&mut self, n: usize, mut effects: Vec<recovery::Effect>) {
        while !effects.is_empty() {
            let mut more = Vec::new();
            for effect in effects {
                match effect {
                    recovery::Effect::Fence { slot, to, from } => {
                        let term = self.recoverers[n].state.record().term;
                        self.net.push(Msg::Fence(n, slot, to, term, from));
                    }
                    recovery::Effect::Read { slot, to, first, last } => {
                        let bytes_max = 1 << 20;
                        let class = ReadClass::Tail;
                        let read =
                            Read { ledger: LEDGER, first, last, bytes_max, class, skipped: Skipped::NONE };
                        self.net.push(Msg::Read(n, slot, to, Box::new(read)));
                    }
                    recovery::Effect::ReadLast(id) => self.net.push(Msg::ReadLast(n, id)),
                    recovery::Effect::Add(back) => self.send_back(n, back),
                    recovery::Effect::Place(slots) => {
                        let state = &self.recoverers[n].state;
                        let members: Vec<BookieRef> = state.members().cloned().collect();
                        let found = self.place(slots, &members);
                        self.recoverers[n].state.on_replacements(&found, &mut more);
                    }
                    recovery::Effect::Close(record) => {
                        let Recoverer { revision, epoch, .. } = self.recoverers[n];
                        let guard = owner(epoch).recovery_guard().to_vec();
                        self.net.push(Msg::Txn(Caller::Recoverer(n), record, revision, guard));
                    }
                    recovery::Effect::Stop(recovery::Verdict::Undecided) => self.coverage.undecided += 1,
                    recovery::Effect::Stop(recovery::Verdict::Superseded) => self.coverage.superseded += 1,
                }
            }
            effects = more;
        }
    }

    fn send_back(&mut self, n: usize, back: recovery::WriteBack) {
        self.coverage.written_back += 1;
        let ids = (back.entries[0].id, back.entries[back.entries.len() - 1].id);
        let tag = AddTag {
            caller: Caller::Recoverer(n),
            slot: back.slot,
            generation: back.generation,
            ids: Some(ids),
        };
        let add = Add {
            ledger: LEDGER,
            term: self.recoverers[n].state.record().term,
            lac: back.lac,
            lafr: back.lafr,
            attributes: None,
            entries: back.entries,
        };
        self.net.push(Msg::Add(tag, back.to, add));
    }

    pub(super) fn acked(&self) -> Option<EntryId> {
        self.acked
    }

    pub(super) fn closed_at(&self) -> Option<Option<EntryId>> {
        self.closed.map(|(last, _)| last)
    }

    pub(super) fn fragments(&self) -> Vec<Fragment> {
        self.record.fragments.clone()
    }

    /// Returns the state that a replay of the same seed must reproduce.
    pub(super) fn digest(&self) -> String {
        let writers: Vec<_> = self.writers.iter().map(|writer| &writer.state).collect();
        format!("{:?} {:?} {writers:?} {:?}", self.record, self.stores, self.coverage)
    }
}
