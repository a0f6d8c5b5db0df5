//! The model checker's global state, one ledger with a 3/3/2 quorum, and the transitions from each state.

use super::bookie::{self, Bookie, LEDGER, Relevant, Request, a_bookie, the_spare};
use super::intern::{Interned, PERMUTATIONS, Table, intern};
use super::invariants::{self, CheckResult};
use super::ledger_client::{CALLERS, Caller, CallerId, Effects, Event, Machine, WRITER};
use crate::quorum::QuorumSpec;
use crate::record::{Fragment, LedgerRecord, LedgerState, OpId};
use crate::recovery::resume::state as resume;
use crate::rpc::BookieRef;
use crate::test_values::{self, holds, owner};
use crate::writer::state as writer;
use geminga_common::ids::{EntryId, Term};
use geminga_common::metadata::Revision;
use std::sync::Arc;

pub(super) const SLOTS: u32 = 3;
/// One for each slot, and the spare.
pub(super) const BOOKIES: u32 = SLOTS + 1;

/// Returns the index of the bookie that an ensemble names in `slot`.
pub(super) fn index_of(slot: u32, bookie: &BookieRef) -> u32 {
    if *bookie == the_spare() { SLOTS } else { slot }
}

/// The most events of each kind that may happen in one execution of the model.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    pub(super) entries: u8,
    /// Number of recoveries that may start. With `resumers`, two at most.
    pub(super) recoverers: u8,
    pub(super) resumers: u8,
    /// Number of times that the bundle gets a new owner. Earlier owners stay alive.
    pub(super) takeovers: u8,
    pub(super) has_spare: bool,
    pub(super) crashes: u8,
    /// Number of bookie calls that may time out. A call that times out may still take effect.
    pub(super) faults: u8,
    pub(super) readmissions: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Caller(CallerId, Event),
    OwnerChanges,
    RecoveryStarts { epoch: u64 },
    ResumingStarts { epoch: u64 },
    TxnArrives(CallerId),
    Serves { slot: u32, request: (CallerId, Interned<Request>) },
    Syncs(u32),
    Crashes(u32),
}

#[derive(Clone, Copy)]
pub(super) struct State {
    left: Bounds,
    pub(super) bookies: [Interned<Bookie>; BOOKIES as usize],
    callers: [Interned<Caller>; CALLERS],
    pub(super) record: Interned<LedgerRecord>,
    revision: Revision,
    epoch: u64,
    pub(super) acked: Option<EntryId>,
}

impl State {
    fn new(left: Bounds) -> Self {
        let record = LedgerRecord {
            id: LEDGER,
            term: Term(1),
            state: LedgerState::Open,
            quorum: QuorumSpec::new(SLOTS, SLOTS, 2).expect("a quorum"),
            fragments: vec![Fragment { first: EntryId(0), ensemble: vec![Some(a_bookie()); SLOTS as usize] }],
            repair: Vec::new(),
            attributes: Arc::new(test_values::attributes()),
            op_id: OpId(0),
            resumable: left.resumers > 0,
        };
        let revision = Revision(1);
        let machine =
            Machine::Writer(writer::State::new(record.clone(), revision, writer::Limits::default()));
        let mut callers = [intern(Caller::default()); CALLERS];
        callers[WRITER] =
            intern(Caller { machine, epoch: 1, has_spare: left.has_spare, ..Caller::default() });
        Self {
            left,
            bookies: [intern(Bookie::new()); _],
            callers,
            record: intern(record),
            revision,
            epoch: 1,
            acked: None,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.record.state, LedgerState::Closed { .. })
    }

    /// Returns a hash that is equal for all states that differ only in the order of the bookies in the
    /// ensemble.
    pub(super) fn fingerprint(&self) -> u64 {
        if self.left.has_spare {
            // Only these two orders keep the first slot in place.
            return self.fingerprint_under(0).min(self.fingerprint_under(1));
        }
        let sorting = (0..PERMUTATIONS.len()).filter(|n| self.bookies_under(*n).is_sorted());
        sorting.map(|n| self.fingerprint_under(n)).reduce(u64::min).expect("one order is the sorted one")
    }

    /// Returns the hash of this state with the ensemble reordered by the nth of the [`PERMUTATIONS`].
    pub(super) fn fingerprint_under(&self, n: usize) -> u64 {
        let Bounds { entries, recoverers, resumers, takeovers, crashes, faults, readmissions, .. } =
            self.left;
        let acked = self.acked.map_or(0, |id| id.0 as u8 + 1);
        let revision = self.revision.0 as u8;
        let owners = recoverers | resumers << 2 | takeovers << 4 | (self.epoch as u8) << 6;
        let counts = u64::from_le_bytes([entries, owners, crashes, faults, readmissions, acked, revision, 1]);
        let record = self.record.numbers(LedgerRecord::permuted)[n];
        let [a, b, c] = self.bookies_under(n);
        let [writer, first, second] = self.callers;
        let pair = |caller: Interned<Caller>, bookie| {
            u64::from(caller.numbers(Caller::permuted)[n]) << 32 | u64::from(bookie)
        };
        let spare = u64::from(self.bookies[SLOTS as usize].number());
        let words = [pair(writer, a), pair(first, b), pair(second, c), spare << 32 | u64::from(record)];
        words.iter().fold(scramble(counts), |print, word| scramble(print ^ word))
    }

    fn bookies_under(&self, n: usize) -> [u32; SLOTS as usize] {
        let mut numbers = [0; _];
        self.bookies
            .iter()
            .zip(PERMUTATIONS[n])
            .for_each(|(bookie, to)| numbers[to as usize] = bookie.number());
        numbers
    }

    /// Calls `may` for each enabled transition. A message in flight may be delayed forever, which models its
    /// loss.
    pub(super) fn steps(&self, mut may: impl FnMut(Step)) {
        if self.may_open() {
            self.steps_of_owners(&mut may);
        }
        for (caller_id, caller) in self.callers.iter().enumerate() {
            if caller.txn.is_some() {
                may(Step::TxnArrives(caller_id));
            }
            self.events_of(caller, |event| may(Step::Caller(caller_id, event)));
        }
        for (slot, bookie) in (0..).zip(&self.bookies) {
            if bookie.is_unsynced() {
                may(Step::Syncs(slot));
                if self.left.crashes > 0 {
                    may(Step::Crashes(slot));
                }
            }
            for of_one in bookie.requests.chunk_by(|a, b| a.0 == b.0) {
                may(Step::Serves { slot, request: of_one[0] });
            }
            let may_be_late = |caller_id: CallerId| {
                self.left.faults > 0 && self.callers[caller_id].relevant_answers() != Relevant::Nothing
            };
            for &(caller_id, request) in
                bookie.requests.iter().filter(|(caller_id, _)| may_be_late(*caller_id))
            {
                may(Step::Caller(caller_id, Event::RequestLate(slot, request)));
            }
            for &(caller_id, answer) in &bookie.answers {
                may(Step::Caller(caller_id, Event::Answer(slot, answer)));
                if may_be_late(caller_id) {
                    may(Step::Caller(caller_id, Event::AnswerLate(slot, answer)));
                }
            }
        }
    }

    fn may_open(&self) -> bool {
        self.left.recoverers + self.left.resumers > 0 && !self.is_closed()
    }

    /// The current owner and every earlier one may open the topic.
    fn steps_of_owners(&self, mut may: impl FnMut(Step)) {
        if self.left.takeovers > 0 {
            may(Step::OwnerChanges);
        }
        for epoch in 1..=self.epoch {
            if self.left.recoverers > 0
                && (epoch == self.epoch || holds(owner(epoch).recovery_guard(), self.epoch))
            {
                may(Step::RecoveryStarts { epoch });
            }
            if self.left.resumers > 0
                && resume::State::start(LedgerRecord::clone(&self.record), &owner(epoch)).is_some()
            {
                may(Step::ResumingStarts { epoch });
            }
        }
    }

    fn events_of(&self, caller: &Caller, mut may: impl FnMut(Event)) {
        let mut when = |possible: bool, event| possible.then(|| may(event));
        match &caller.machine {
            Machine::Writer(writer) => {
                let open = *writer.status() == writer::Status::Open;
                let settled = !writer.changing();
                let drained = writer.lac() == writer.last_sent() && self.acked.is_some();
                when(open && self.left.entries > 0, Event::Appends);
                when(settled && (drained || !open), Event::Closes);
                when(
                    open && settled && self.left.readmissions > 0 && !writer.vacant().is_empty(),
                    Event::Readmits,
                );
                when(caller.outcome.is_some(), Event::OutcomeArrives);
            }
            Machine::Recoverer(recoverer, _) => {
                when(recoverer.awaits_slow_bookies(), Event::PatienceOver);
                when(self.left.faults > 0, Event::Deadline);
            }
            Machine::Resumer(..) | Machine::None => {}
        }
    }
}

/// The SplitMix64 finalizer: a bijection in which every output bit depends on every input bit.
fn scramble(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

/// Memoized bookie transitions.
#[derive(Default)]
struct Bookies(Table<(u32, bookie::Event), Interned<Bookie>>);

impl Bookies {
    fn apply(&mut self, bookie: &mut Interned<Bookie>, event: bookie::Event) {
        let key = (bookie.number(), event);
        *bookie = match self.0.get(&key) {
            Some(known) => *known,
            None => *self.0.entry(key).or_insert(intern(bookie.after(event))),
        };
    }
}

/// Computes the model's state transitions. The writer, recovery and bookie models are pure, so their
/// transitions are memoized. A test must therefore not inject or remove a bug while a `World` exists.
pub(super) struct World {
    pub(super) start: State,
    /// Whether to drop the parts of a state that cannot affect the outcome, so that fewer states are
    /// explored. Only the test that shows this reduction to be sound turns it off.
    pub(super) reduces: bool,
    /// Whether writes of the ledger's metadata record check its revision. An injected bug can turn this off.
    compares: bool,
    nobody: Interned<Caller>,
    bookies: Bookies,
    callers: Table<(u32, Event), (Interned<Caller>, Effects)>,
}

impl World {
    pub(super) fn new(bounds: Bounds) -> Self {
        assert!(
            usize::from(bounds.recoverers + bounds.resumers) < CALLERS,
            "two recoverers and resumers at most"
        );
        assert!(bounds.takeovers < 3, "the fingerprint has two bits for the epoch");
        let start = State::new(bounds);
        let compares = !start.record.replacing(String::new(), start.revision).compares.is_empty();
        Self {
            start,
            reduces: true,
            compares,
            nobody: intern(Caller::default()),
            bookies: Default::default(),
            callers: Default::default(),
        }
    }

    /// Applies a step. The error names the invariant that it violates.
    pub(super) fn after(&mut self, before: &State, step: Step) -> Result<State, String> {
        let mut state = *before;
        let mut at = |slot: u32, event| self.bookies.apply(&mut state.bookies[slot as usize], event);
        match step {
            Step::Serves { slot, request: (caller_id, _) } => at(slot, bookie::Event::Serves(caller_id)),
            Step::Syncs(slot) => at(slot, bookie::Event::Syncs),
            Step::Crashes(slot) => {
                at(slot, bookie::Event::Crashes);
                state.left.crashes -= 1;
            }
            Step::Caller(caller_id, event) => {
                match event {
                    Event::Answer(slot, answer) => at(slot, bookie::Event::Answered(caller_id, answer)),
                    Event::Appends => state.left.entries -= 1,
                    Event::Readmits => state.left.readmissions -= 1,
                    Event::Deadline | Event::RequestLate(..) | Event::AnswerLate(..) => {
                        state.left.faults -= 1
                    }
                    _ => {}
                }
                self.apply(&mut state, caller_id, event)?;
            }
            Step::OwnerChanges => {
                (state.epoch, state.left.takeovers) = (state.epoch + 1, state.left.takeovers - 1)
            }
            Step::RecoveryStarts { epoch } => self.start_recovery(&mut state, epoch)?,
            Step::ResumingStarts { epoch } => {
                state.left.resumers -= 1;
                let caller_id = self.new_caller(&mut state, epoch);
                let event = Event::Resumes(state.record, state.revision);
                self.apply(&mut state, caller_id, event)?;
            }
            Step::TxnArrives(caller_id) => self.transact(&mut state, caller_id)?,
        }
        if self.reduces {
            self.reduce(before, &mut state);
        }
        // With one writer, each id is sent with one content.
        if self.start.left.resumers > 0 && matches!(step, Step::Serves { .. } | Step::Syncs(_)) {
            invariants::check_contents(&state, self.start.left.entries)?;
        }
        Ok(state)
    }

    fn apply(&mut self, state: &mut State, caller_id: CallerId, event: Event) -> CheckResult {
        let caller = state.callers[caller_id];
        let (next, effects) = self.callers.entry((caller.number(), event)).or_insert_with(|| {
            let (next, effects) = caller.after(event);
            (intern(next), effects)
        });
        state.callers[caller_id] = *next;
        for &(slot, request) in &effects.requests {
            self.bookies.apply(&mut state.bookies[slot as usize], bookie::Event::Sent(caller_id, request));
        }
        if effects.acked > state.acked {
            state.acked = effects.acked;
            invariants::check_acks(state)?;
        }
        let Some(id) = effects.read_last else { return Ok(()) };
        let holder = invariants::holders(state, id).iter().next();
        let entry =
            holder.and_then(|_| state.bookies.iter().find_map(|it| it.durable.entry(LEDGER, id)).cloned());
        self.apply(state, caller_id, Event::LastRead(entry.map(intern)))
    }

    /// Adds the recoverer or resumer that has just been taken from the bounds.
    fn new_caller(&self, state: &mut State, epoch: u64) -> CallerId {
        let [all, left] = [self.start.left, state.left].map(|it| it.recoverers + it.resumers);
        let payload = all - left;
        let has_spare = state.left.has_spare;
        state.callers[usize::from(payload)] =
            intern(Caller { epoch, payload, has_spare, ..Caller::default() });
        payload.into()
    }

    fn start_recovery(&mut self, state: &mut State, epoch: u64) -> CheckResult {
        state.left.recoverers -= 1;
        let caller_id = self.new_caller(state, epoch);
        let before = LedgerRecord::clone(&state.record);
        let term = owner(epoch).recovery_term(before.term);
        state.record =
            intern(LedgerRecord { state: LedgerState::Recovering, term, resumable: false, ..before });
        state.revision.0 += 1;
        self.apply(state, caller_id, Event::Recovers(state.record, state.revision))
    }

    fn transact(&mut self, state: &mut State, caller_id: CallerId) -> CheckResult {
        let caller = state.callers[caller_id];
        let (record, over) = caller.txn.expect("it was on its way");
        if (self.compares && over != state.revision) || (caller.is_guarded && caller.epoch != state.epoch) {
            return self.apply(state, caller_id, Event::TxnLost(state.record, state.revision));
        }
        let before = std::mem::replace(&mut state.record, record);
        state.revision.0 += 1;
        invariants::check_record(&before, state)?;
        self.apply(state, caller_id, Event::TxnCommitted(state.revision))
    }

    /// Removes the parts of the state that can no longer affect the outcome, so that equivalent states merge.
    fn reduce(&mut self, before: &State, state: &mut State) {
        let can_affect_outcome =
            state.callers.map(|caller| !self.compares || caller.can_affect_outcome(state.revision));
        if !can_affect_outcome.contains(&true) && !state.may_open() {
            state.left = Bounds::default();
            state.bookies = self.start.bookies;
            state.callers = [self.nobody; _];
            return;
        }
        for (caller, can_affect_outcome) in state.callers.iter_mut().zip(can_affect_outcome) {
            // Remove a superseded recovery from the model only after it has written entries back to bookies.
            if !can_affect_outcome && caller.relevant_answers() != Relevant::All {
                *caller = self.nobody;
            }
        }
        let [heard, hearing] =
            [before, state].map(|state| state.callers.map(|caller| caller.relevant_answers()));
        let has_writer =
            |caller: &Interned<Caller>| matches!(caller.machine, Machine::Writer(_) | Machine::Resumer(..));
        if hearing[WRITER] == Relevant::Nothing
            && state.left.resumers == 0
            && !state.callers[1..].iter().any(has_writer)
        {
            state.left.entries = 0;
            state.left.readmissions = 0;
        }
        // An unsynced write differs from a synced one only if its bookie crashes. So sync a bookie at once if
        // more bookies are unsynced than crashes remain. A crash of that bookie is still explored, on the
        // path where the others sync first.
        let too_many =
            state.bookies.iter().filter(|bookie| bookie.is_unsynced()).count() > state.left.crashes.into();
        for (bookie, was) in state.bookies.iter_mut().zip(before.bookies) {
            if too_many && bookie.is_unsynced() && !was.is_unsynced() {
                self.bookies.apply(bookie, bookie::Event::Syncs);
            }
            if *bookie != was || hearing != heard {
                self.bookies.apply(bookie, bookie::Event::Forgets(hearing));
            }
        }
    }
}
