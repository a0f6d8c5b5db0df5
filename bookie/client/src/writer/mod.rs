//! The single writer of an open ledger. [`state`] makes the decisions and [`LedgerWriter`] performs the I/O.
//!
//! The topic's task owns the writer and passes events to it, so the writer never blocks. With one copy, an
//! append costs one `Add` and one callback. An ensemble change needs a metadata transaction, which runs in
//! the client's task group and reports its outcome as an event.

pub mod invariants;
pub mod state;
#[cfg(test)]
mod tests;

use crate::entry::Entry;
use crate::grpc::health::Load;
use crate::ledgers::client::{Inner, replace_record};
use crate::ledgers::{
    AppendError, ClosePlan, LedgerView, NewEntry, Progress, ReplicationStatus, Writer, WriterEvent,
    WriterEvents,
};
use crate::ownership::Ownership;
use crate::placement::{Scope, without_full_bookies};
use crate::record::{LedgerRecord, LedgerState, OpId};
use crate::registry::suspects::{Suspect, Suspicion};
use crate::repair::former_holders;
use crate::rpc::{Add, AddError, BookieRef};
use geminga_common::ids::{EntryId, LedgerId};
use geminga_common::metadata::Txn;
use geminga_common::retry::{Backoff, Retries};
use geminga_common::tasks::OnFailure;
use state::{ChangeOutcome, Effect, Pace, SlotAdd, State, Status};
use std::sync::Arc;
use std::time::Duration;

/// Delay before failed bookies may rejoin the ensemble and the writer tries to fill its empty positions. It
/// doubles each time, because a bookie that rejoins and fails again costs two metadata writes.
const READMIT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(64));
/// Target size of one add, in bytes. Larger batches are split, because a bookie closes the stream on an
/// oversized message, and because its journal can write the first part while the rest is in transit.
const ADD_BYTES: usize = 512 << 10;

/// An input to the writer from a completed call or a timer.
#[derive(Debug)]
pub(crate) enum EventKind {
    /// A bookie answered an add.
    Added { slot: u32, generation: u32, first: EntryId, last: EntryId, result: Result<(), AddError> },
    /// A bookie answered a probe (an add without entries).
    Probed { slot: u32, generation: u32, result: Result<(), AddError> },
    /// An ensemble change was committed or lost a race.
    Changed(ChangeOutcome),
    /// The retry timer fired: failed bookies may rejoin the ensemble, and the writer tries to fill empty
    /// positions.
    Readmit,
    /// The progress of a ledger on object storage has changed.
    Wake,
}

/// The writer of an open ledger. It performs the bookie calls and metadata writes that the writer state
/// machine requests.
pub struct LedgerWriter {
    state: State,
    client: Arc<Inner>,
    owner: Ownership,
    events: WriterEvents,
    effects: Vec<Effect>,
    readmit_due: bool,
    readmit_retries: Retries,
    /// The error that triggered the next ensemble change, for logging.
    why: Option<AddError>,
    /// The value of [`crate::placement::Placement::slow_generation`] at the last check for slow members.
    slow_generation: u64,
    /// The most severe suspected failure of a bookie in any fragment. It is not written to the ledger's
    /// record, because repair also learns it from the bookie registry.
    suspicion: Option<Suspicion>,
    /// Whether any fragment has a bookie that is being drained.
    on_draining: bool,
}

impl LedgerWriter {
    pub(crate) fn new(state: State, client: Arc<Inner>, owner: Ownership, events: WriterEvents) -> Self {
        let mut writer = Self {
            state,
            client,
            owner,
            events,
            effects: Vec::new(),
            readmit_due: false,
            readmit_retries: READMIT_BACKOFF.start(),
            why: None,
            slow_generation: 0,
            suspicion: None,
            on_draining: false,
        };
        writer.check_draining();
        writer.arm_readmission();
        writer
    }

    fn run_effects(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        while !effects.is_empty() {
            for effect in effects.drain(..) {
                match effect {
                    Effect::Send(add) => self.send(add),
                    Effect::Place(slots) => {
                        let members: Vec<BookieRef> = self.state.members().cloned().collect();
                        let staying = self.state.staying(slots);
                        let placement = &*self.client.placement;
                        let record = self.state.record();
                        let found =
                            placement.place(Scope::of(record), slots.len() as usize, &staying, &members);
                        let enough = (record.quorum.ack() as usize).saturating_sub(staying.len());
                        let found = without_full_bookies(placement, record.attributes.kind, enough, found);
                        let found: Vec<_> = slots.iter().zip(found).collect();
                        self.state.on_replacements(&found, &mut self.effects);
                    }
                    Effect::Commit(record) => self.commit(*record),
                }
            }
            // Continue with the effects that this loop iteration produced. Both buffers keep their
            // allocations.
            std::mem::swap(&mut effects, &mut self.effects);
        }
        self.effects = effects;
        self.arm_readmission();
    }

    /// Checks for bookies that are being drained. A new ensemble needs this too, because the drain may have
    /// begun while it was being committed.
    fn check_draining(&mut self) {
        let mut members = self.state.record().fragments.iter().flat_map(|f| f.ensemble.iter().flatten());
        self.on_draining = members.any(|bookie| self.client.placement.is_draining(bookie));
    }

    /// Decides which bookies to wait for. Without a backlog, that costs one atomic load.
    fn update_pace(&mut self) {
        let mut pace = Pace::default();
        if let Some(health) = self.client.rpc.measured_health()
            && (health.any_backlogged() || self.state.lag_limit_is_near())
        {
            let now = tokio::time::Instant::now();
            for slot in self.state.record().quorum.all().iter() {
                let load = self.state.slot(slot).bookie.as_ref().map(|bookie| health.load(&bookie.id, now));
                if matches!(load, Some(Load::Normal | Load::Backlogged)) {
                    pace.healthy.insert(slot);
                }
                if load == Some(Load::Backlogged) {
                    pace.backlogged.insert(slot);
                }
            }
        }
        self.state.set_pace(pace);
    }

    /// Replaces at most one slow ensemble member, if placement offers a better bookie.
    fn replace_slow_member(&mut self) {
        let generation = self.client.placement.slow_generation();
        if generation == self.slow_generation || self.state.changing() || *self.state.status() != Status::Open
        {
            return;
        }
        self.slow_generation = generation;
        let members: Vec<BookieRef> = self.state.members().cloned().collect();
        for slot in 0..self.state.record().quorum.ensemble() {
            let Some(bookie) = self.state.slot(slot).bookie.clone() else { continue };
            let staying = self.state.staying([slot].into_iter().collect());
            let ledger = Scope::of(self.state.record());
            if let Some(by) = self.client.placement.replacement_for_slow(ledger, &bookie, &staying, &members)
                && self.state.on_slow(slot, by.clone(), &mut self.effects)
            {
                let ledger = self.state.ledger();
                tracing::info!(%ledger, slow = %bookie, %by, "replacing a slow bookie in an open ledger");
                return;
            }
        }
    }

    fn send(&self, add: SlotAdd) {
        if add.entries.len() == 1 || add.entries.iter().map(Entry::size).sum::<usize>() <= ADD_BYTES {
            return self.send_piece(add);
        }
        let SlotAdd { slot, generation, .. } = add;
        let send = |entries: Vec<Entry>| {
            if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
                let first = first.id;
                let last = last.id;
                self.send_piece(SlotAdd { slot, generation, first, last, entries });
            }
        };
        let mut piece = Vec::new();
        let mut bytes = 0;
        for entry in add.entries {
            if bytes + entry.size() > ADD_BYTES {
                send(std::mem::take(&mut piece));
                bytes = 0;
            }
            bytes += entry.size();
            piece.push(entry);
        }
        send(piece);
    }

    fn send_piece(&self, add: SlotAdd) {
        let SlotAdd { slot, generation, first, last, entries } = add;
        let to = self.state.slot(slot);
        let Some(bookie) = &to.bookie else { return };
        let ledger = self.state.ledger();
        let events = self.events.clone();
        let add = Add {
            ledger,
            term: self.state.term(),
            lac: self.state.lac(),
            lafr: self.state.lafr(),
            attributes: (!to.has_attributes).then(|| self.state.record().attributes.clone()),
            entries,
        };
        let done = Box::new(move |result: Result<(), AddError>| {
            if let Err(AddError::Conflict(entry)) = &result {
                tracing::error!(
                    %ledger, %entry, slot,
                    "bookie already has this entry with different content; the writer stops"
                );
            }
            events(WriterEvent { ledger, kind: EventKind::Added { slot, generation, first, last, result } });
        });
        self.client.rpc.add(bookie, add, done);
    }

    /// Sends an empty add to check that the slot's bookie is reachable and has the same incarnation.
    fn send_probe(&self, slot: u32, bookie: &BookieRef) {
        let generation = self.state.slot(slot).generation;
        let has_attributes = self.state.slot(slot).has_attributes;
        let ledger = self.state.ledger();
        let events = self.events.clone();
        let add = Add {
            ledger,
            term: self.state.term(),
            lac: self.state.lac(),
            lafr: self.state.lafr(),
            attributes: (!has_attributes).then(|| self.state.record().attributes.clone()),
            entries: Vec::new(),
        };
        let done = Box::new(move |result| {
            events(WriterEvent { ledger, kind: EventKind::Probed { slot, generation, result } });
        });
        self.client.rpc.add(bookie, add, done);
    }

    /// Remembers the first error from a current ensemble member, for the ensemble change log line.
    fn remember_error(&mut self, slot: u32, generation: u32, result: &Result<(), AddError>) {
        if let Err(error) = result
            && self.state.slot(slot).generation == generation
        {
            self.why.get_or_insert_with(|| error.clone());
        }
    }

    fn commit(&mut self, mut record: LedgerRecord) {
        record.op_id = self.client.op_id();
        let client = self.client.clone();
        let events = self.events.clone();
        let ledger = self.state.ledger();
        let over = self.state.revision();
        let before = &self.state.record().fragments;
        let ops = former_holders::holder_updates(&client.keys, ledger, before, &record.fragments);
        let with = Txn { compares: self.owner.change_guard().to_vec(), ops };
        let why = self
            .why
            .take()
            .map_or("a bookie is slow, or a vacant slot can be filled".into(), |e| e.to_string());
        tracing::warn!(%ledger, fragments = record.fragments.len(), %why, "changing the ensemble");
        self.client.tasks.spawn("ensemble-change", OnFailure::Log, async move {
            let stop = client.tasks.token();
            let outcome = tokio::select! {
                () = stop.cancelled() => return,
                outcome = replace_record(&client, &record, over, &with) => outcome,
            };
            events(WriterEvent { ledger, kind: EventKind::Changed(outcome) });
        });
    }

    fn arm_readmission(&mut self) {
        if self.readmit_due || !self.state.awaits_readmission() {
            return;
        }
        self.readmit_due = true;
        let after = self.readmit_retries.next_delay();
        let events = self.events.clone();
        let ledger = self.state.ledger();
        let stop = self.client.tasks.token();
        self.client.tasks.spawn("readmission", OnFailure::Log, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(after) => {
                    events(WriterEvent { ledger, kind: EventKind::Readmit });
                }
            }
        });
    }
}

impl Writer for LedgerWriter {
    fn ledger(&self) -> LedgerId {
        self.state.ledger()
    }

    fn class(&self) -> crate::ledgers::StorageClass {
        crate::ledgers::StorageClass::Bookkeeper
    }

    fn view(&self) -> LedgerView {
        self.state.record().view()
    }

    fn append(&mut self, entries: Vec<NewEntry>) -> Result<EntryId, AppendError> {
        let first = self.state.append(entries, &mut self.effects)?;
        self.run_effects();
        Ok(first)
    }

    fn on_event(&mut self, event: WriterEvent) -> Progress {
        if event.ledger == self.state.ledger() {
            self.update_pace();
            match event.kind {
                EventKind::Added { slot, generation, first, last, result } => {
                    self.remember_error(slot, generation, &result);
                    self.state.on_added(slot, generation, (first, last), result, &mut self.effects);
                }
                EventKind::Probed { slot, generation, result } => {
                    self.remember_error(slot, generation, &result);
                    self.state.on_probed(slot, generation, result, &mut self.effects);
                }
                EventKind::Changed(outcome) => {
                    self.state.on_change(outcome, &mut self.effects);
                    self.check_draining();
                }
                EventKind::Wake => {}
                EventKind::Readmit => {
                    self.readmit_due = false;
                    self.state.on_readmit(&mut self.effects);
                }
            }
            self.replace_slow_member();
            self.run_effects();
            if !self.state.changing() {
                // No ensemble change is under way, so forget the last bookie error: it must not be logged as
                // the cause of a later change.
                self.why = None;
            }
        }
        self.progress()
    }

    fn progress(&self) -> Progress {
        Progress {
            lac: self.state.lac(),
            lafr: self.state.lafr(),
            last_sent: self.state.last_sent(),
            changing: self.state.changing(),
            copies: match (self.state.copies(), self.suspicion) {
                _ if self.on_draining => ReplicationStatus::RepairDue,
                (_, Some(Suspicion::Damaged)) | (ReplicationStatus::Full, Some(Suspicion::Lost)) => {
                    ReplicationStatus::RepairDue
                }
                (copies, _) => copies,
            },
            failed: match self.state.status() {
                Status::Failed(error) => Some(error.clone()),
                Status::Open | Status::Closing => None,
            },
        }
    }

    fn probe(&mut self, suspects: &[Suspect]) {
        if *self.state.status() != Status::Open {
            return;
        }
        self.check_draining();
        let against = |bookie: &BookieRef| suspects.iter().filter(|s| s.is(bookie)).map(|s| s.why).max();
        let named = former_holders::members(&self.state.record().fragments);
        self.suspicion = self.suspicion.max(named.iter().filter_map(against).max());
        for slot in 0..self.state.record().quorum.ensemble() {
            if let Some(bookie) = self.state.slot(slot).bookie.as_ref().filter(|b| against(b).is_some()) {
                self.send_probe(slot, bookie);
            }
        }
    }

    fn plan_close(&mut self) -> Result<ClosePlan, AppendError> {
        Ok(self.client.plan_close(self.state.close()?, self.state.revision()))
    }
}

/// Builds the initial metadata record of a new ledger. Each ensemble position without a bookie is recorded
/// for repair from entry 0 on.
pub(crate) fn open_record(plan: &crate::ledgers::CreatePlan, op_id: OpId) -> LedgerRecord {
    let repair = plan.fragment.vacant().iter().map(|slot| crate::record::RepairRange {
        first: EntryId(0),
        last: None,
        slot,
    });
    LedgerRecord {
        id: plan.id,
        term: geminga_common::ids::Term(1),
        state: LedgerState::Open,
        quorum: plan.quorum,
        fragments: vec![plan.fragment.clone()],
        repair: repair.collect(),
        attributes: plan.attributes.clone(),
        op_id,
        resumable: plan.resumable.is_some(),
    }
}
