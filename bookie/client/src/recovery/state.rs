//! The recovery state machine for one ledger at one term (steps R2 to R6 in
//! `docs/internals/ledger-protocol.md`). It is pure; the parent module performs its effects.
//!
//! It starts once the driver has set the record to `Recovering` at a new term (R1). It ends with a closed
//! record to commit or with a [`Verdict`]. These rules keep it safe:
//! - Only responses from bookies fenced at this term count, so the old writer cannot later add an entry that
//!   they lack.
//! - Only responses from the last published ensemble decide where the ledger ends. Replacement bookies never
//!   do.
//! - One intact copy includes an entry in the ledger. Excluding it takes Qw−Qa+1 authoritative "not found"
//!   answers. With neither, the attempt aborts.
//! - Write-backs carry the *base* (the last entry known to be acknowledged) as their LAC and the highest LAFR
//!   (last add fully replicated) received, never this recovery's own progress. Otherwise a crash could leave
//!   an entry on one bookie, and the next recovery would treat it as acknowledged and not replicate it.
//!
//! If the only copy lost data and an operator accepted the loss (`Tail::loss_accepted`), absence cannot be
//! proved. The ledger then ends at the last entry that remains. Earlier gaps read as lost, and the entries
//! known to have been acknowledged are reported. If the ensemble has any other bookie, this rule does not
//! apply, and the missing entries count as unknown.
//!
//! A vacant slot counts as an authoritative "not found", because the record proves that the writer never
//! counted an ack from it in this fragment. An entry listed in a fence response is durable on that bookie and
//! counts as written back, so a single-copy ledger needs no write-backs.

use super::member::{EntryStatus, Member, Reply};
use crate::entry::Entry;
use crate::injected_bugs::{InjectedBug, active};
use crate::quorum::SlotSet;
use crate::record::{Fragment, LedgerAttributes, LedgerRecord, LedgerState, RepairRange, close_repair};
use crate::rpc::{AddError, BookieRef, ControlError, IdRange, ReadAnswer, Tail};
use geminga_common::ids::EntryId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum bytes of entries that recovery reads from a bookie, or writes back to one, in one request.
pub const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of failed bookies that one recovery attempt replaces.
const REPLACEMENTS_MAX: u32 = 8;

/// State of the phase in which recovery writes the entries that it found back to the bookies that lack them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Writing {
    ensemble: Vec<Option<BookieRef>>,
    generations: Vec<u32>,
    /// For each recovered entry, starting at `base_end`, the slots (ensemble positions) that have stored it.
    acked: Vec<SlotSet>,
    /// Number of unanswered adds that recovery has sent to each slot (ensemble position).
    outstanding: Vec<u32>,
    /// Slots (ensemble positions) to which recovery sends no more entries.
    given_up: SlotSet,
    replacements: u32,
}

/// The current phase of the recovery.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Deciding,
    Reading { slot: u32, first: EntryId },
    ReadingLast,
    Placing(SlotSet, Writing),
    Writing(Writing),
    Over,
}

/// Why a recovery attempt ended without closing the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Verdict {
    /// Too few answers to close the ledger safely. It stays `Recovering`.
    Undecided,
    /// Another recovery has a higher term, or the ledger is closed or deleted. Read the record again.
    Superseded,
}

/// Entries that recovery writes back to a bookie that lacks them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct WriteBack {
    /// The destination bookie's position in the ensemble.
    pub slot: u32,
    /// A counter that changes when the bookie in `slot` is replaced. It identifies late answers from the
    /// earlier bookie.
    pub generation: u32,
    /// The bookie to write to.
    pub to: BookieRef,
    /// The LAC to send: the last entry that was known to be acknowledged before this recovery.
    pub lac: Option<EntryId>,
    /// The LAFR (last add fully replicated) to send: the highest one in any fence response.
    pub lafr: Option<EntryId>,
    /// The entries in ascending id order.
    pub entries: Vec<Entry>,
}

/// An I/O action that the recovery state machine asks its caller to perform. Effects must be performed in
/// order.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Fence the ledger on one bookie at the record's term, then call `on_tail` with the response.
    Fence {
        /// The bookie's position in the ensemble.
        slot: u32,
        /// The bookie to fence.
        to: BookieRef,
        /// The lowest entry id that the bookie should report in its response.
        from: EntryId,
    },
    /// Read a range from one bookie, then call [`State::on_read`].
    Read {
        /// The bookie's position in the ensemble.
        slot: u32,
        /// The bookie to read from.
        to: BookieRef,
        /// First entry id to read.
        first: EntryId,
        /// Last entry id to read, inclusive.
        last: EntryId,
    },
    /// Read this entry, the ledger's last, from any bookie that stores it, then call [`State::on_last`].
    ReadLast(EntryId),
    /// Write recovered entries to a bookie that lacks them, then call [`State::on_added`].
    Add(WriteBack),
    /// Choose replacement bookies for these ensemble positions, excluding [`State::members`], then call
    /// [`State::on_replacements`].
    Place(SlotSet),
    /// Replace the ledger's `Recovering` metadata record with this closed one. The caller sets its `op_id`.
    Close(Box<LedgerRecord>),
    /// End the recovery attempt without closing the ledger, for this reason.
    Stop(Verdict),
}

/// The recovery state machine.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    record: LedgerRecord,
    members: Vec<Member>,
    known: BTreeMap<EntryId, Entry>,
    lac: Option<EntryId>,
    lafr: Option<EntryId>,
    attributes: Option<Arc<LedgerAttributes>>,
    patience_over: bool,
    deadline_over: bool,
    /// Recovery writes back the entries `base_end..end`. All earlier ones are known to be acknowledged.
    base_end: EntryId,
    end: EntryId,
    /// Set if the ledger is closed after an accepted loss: the lost entries that are known to have been
    /// acknowledged.
    lost: Option<Vec<IdRange>>,
    phase: Phase,
}

impl State {
    /// Starts recovery by fencing the last ensemble. `record` must be `Recovering` at this recovery's term.
    #[must_use]
    pub fn start(record: LedgerRecord, out: &mut Vec<Effect>) -> Self {
        let fragment = record.last_fragment().clone();
        let member = |bookie: &Option<BookieRef>| Member {
            bookie: bookie.clone(),
            reply: if bookie.is_some() { Reply::Waiting } else { Reply::Vacant },
            unreadable: BTreeSet::new(),
        };
        let from = if active(InjectedBug::RecoverFromBelow) { EntryId(0) } else { fragment.first };
        for (slot, to) in (0..).zip(&fragment.ensemble) {
            if let Some(to) = to.clone() {
                out.push(Effect::Fence { slot, to, from });
            }
        }
        Self {
            members: fragment.ensemble.iter().map(member).collect(),
            known: BTreeMap::new(),
            lac: None,
            lafr: None,
            attributes: None,
            patience_over: false,
            deadline_over: false,
            base_end: fragment.first,
            end: fragment.first,
            lost: None,
            phase: Phase::Deciding,
            record,
        }
    }

    /// Returns the metadata record of the ledger being recovered.
    #[must_use]
    pub fn record(&self) -> &LedgerRecord {
        &self.record
    }

    /// Returns the ledger's attributes (its topic or cursor log) from the first fence response that had any.
    #[must_use]
    pub fn attributes(&self) -> Option<&Arc<LedgerAttributes>> {
        self.attributes.as_ref()
    }

    /// Returns an entry that recovery has read.
    #[must_use]
    pub fn entry(&self, id: EntryId) -> Option<&Entry> {
        self.known.get(&id)
    }

    /// Returns the lost entries that are known to have been acknowledged. `None` unless the ledger is closed
    /// after an accepted loss.
    #[must_use]
    pub fn lost(&self) -> Option<&[IdRange]> {
        self.lost.as_deref()
    }

    /// Returns whether the recovery attempt has ended, with a closed record to commit or with a failure.
    #[must_use]
    pub fn over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Returns the bookies that placement must exclude: the fenced ensemble and its current replacements.
    pub fn members(&self) -> impl Iterator<Item = &BookieRef> {
        let working = match &self.phase {
            Phase::Placing(_, writing) | Phase::Writing(writing) => &writing.ensemble[..],
            _ => &[],
        };
        self.members.iter().filter_map(|m| m.bookie.as_ref()).chain(working.iter().flatten())
    }

    /// Returns the bookies that stay in the ensemble when the slots in `leaving` are replaced.
    #[must_use]
    pub fn staying(&self, leaving: SlotSet) -> Vec<BookieRef> {
        let working = match &self.phase {
            Phase::Placing(_, writing) | Phase::Writing(writing) => &writing.ensemble[..],
            _ => &[],
        };
        let staying = (0_u32..).zip(working).filter(|(slot, _)| !leaving.contains(*slot));
        staying.filter_map(|(_, bookie)| bookie.clone()).collect()
    }

    /// Handles a bookie's response to the fence request.
    pub fn on_tail(&mut self, slot: u32, result: Result<Tail, ControlError>, out: &mut Vec<Effect>) {
        if !matches!(self.phase, Phase::Deciding | Phase::Reading { .. }) {
            return;
        }
        match result {
            Ok(tail) => {
                self.lac = self.lac.max(tail.lac);
                self.lafr = self.lafr.max(tail.lafr);
                self.attributes = self.attributes.take().or(tail.attributes);
                let present = tail.present;
                let doubtful = tail.doubtful;
                let loss_accepted = tail.loss_accepted;
                debug_assert!(
                    [&present, &doubtful].iter().all(|runs| runs.is_sorted_by(|a, b| a.last < b.first))
                );
                self.members[slot as usize].reply = Reply::Fenced { present, doubtful, loss_accepted };
                self.keep_valid_entries(slot, tail.entries);
            }
            Err(ControlError::StaleTerm(_) | ControlError::Tombstoned) => {
                return self.stop(Verdict::Superseded, out);
            }
            Err(_) => self.members[slot as usize].reply = Reply::Unknown,
        }
        self.decide(out);
    }

    /// Handles a bookie's response to a read.
    pub fn on_read(&mut self, slot: u32, first: EntryId, answer: ReadAnswer, out: &mut Vec<Effect>) {
        if self.phase != (Phase::Reading { slot, first }) {
            return;
        }
        self.phase = Phase::Deciding;
        if let ReadAnswer::Found(entries) = answer {
            self.keep_valid_entries(slot, entries);
        }
        if !self.known.contains_key(&first) {
            // The bookie listed the entry but cannot return it, so it counts as unknown, not absent.
            self.members[slot as usize].unreadable.insert(first);
        }
        self.decide(out);
    }

    /// Handles the result of reading the ledger's last entry ([`Effect::ReadLast`]); `None` if the read
    /// failed.
    pub fn on_last(&mut self, entry: Option<Entry>, out: &mut Vec<Effect>) {
        if self.phase != Phase::ReadingLast {
            return;
        }
        match entry {
            Some(entry) if Some(entry.id) == self.end.previous() => {
                self.known.insert(entry.id, entry);
                self.write_back(out);
            }
            _ => self.stop(Verdict::Undecided, out),
        }
    }

    /// Stops waiting for slow bookies. From now on, recovery proceeds as soon as enough bookies are fenced.
    pub fn on_slow_bookie_timeout(&mut self, out: &mut Vec<Effect>) {
        self.patience_over = true;
        self.decide(out);
    }

    /// Handles the recovery attempt's deadline. Aborts if the last entry is still unknown. Otherwise leaves
    /// the copies that bookies have not confirmed to repair, provided that every entry has an ack quorum.
    pub fn on_deadline(&mut self, out: &mut Vec<Effect>) {
        self.patience_over = true;
        self.deadline_over = true;
        match &mut self.phase {
            Phase::Deciding => self.decide(out),
            Phase::Writing(writing) => {
                for slot in 0..writing.outstanding.len() {
                    if writing.outstanding[slot] > 0 {
                        writing.outstanding[slot] = 0;
                        writing.generations[slot] += 1;
                        writing.given_up.insert(slot as u32);
                    }
                }
                self.finish(out);
            }
            Phase::Reading { .. } | Phase::ReadingLast => self.stop(Verdict::Undecided, out),
            Phase::Placing(..) | Phase::Over => {}
        }
    }

    /// Handles the replacement bookies chosen for [`Effect::Place`], each with its position in the ensemble.
    pub fn on_replacements(&mut self, found: &[(u32, BookieRef)], out: &mut Vec<Effect>) {
        let Phase::Placing(slots, mut writing) = self.phase.clone() else { return };
        for slot in slots.iter() {
            let at = slot as usize;
            let Some((_, bookie)) = found.iter().find(|(asked, _)| *asked == slot) else {
                writing.given_up.insert(slot);
                continue;
            };
            writing.ensemble[at] = Some(bookie.clone());
            writing.generations[at] += 1;
            writing.replacements += 1;
            writing.acked.iter_mut().for_each(|acked| acked.remove(slot));
            writing.given_up.remove(slot);
            self.send_missing(&mut writing, slot, out);
        }
        self.phase = Phase::Writing(writing);
        self.finish(out);
    }

    /// Handles a bookie's response to a write-back of the entries `first..=last`.
    pub fn on_added(
        &mut self,
        slot: u32,
        generation: u32,
        (first, last): (EntryId, EntryId),
        result: Result<(), AddError>,
        out: &mut Vec<Effect>,
    ) {
        let base = self.base_end.0;
        let record = &self.record;
        let placing = matches!(self.phase, Phase::Placing(..));
        let (Phase::Writing(writing) | Phase::Placing(_, writing)) = &mut self.phase else { return };
        let at = slot as usize;
        if writing.generations[at] != generation || writing.given_up.contains(slot) {
            return;
        }
        match result {
            Ok(()) => {
                writing.outstanding[at] -= 1;
                for id in (first.0..=last.0).filter(|id| record.quorum.write_set(EntryId(*id)).contains(slot))
                {
                    writing.acked[(id - base) as usize].insert(slot);
                }
            }
            Err(AddError::StaleTerm(_) | AddError::Sealed(_) | AddError::Tombstoned) => {
                return self.stop(Verdict::Superseded, out);
            }
            // Two different entries have the same id, so closing the ledger is unsafe.
            Err(AddError::Conflict(_)) => return self.stop(Verdict::Undecided, out),
            Err(_) => {
                writing.outstanding[at] = 0;
                writing.generations[at] += 1;
                // The caller picks replacement bookies synchronously, so `placing` should never be true here.
                if placing || writing.replacements >= REPLACEMENTS_MAX {
                    writing.given_up.insert(slot);
                } else {
                    let slots: SlotSet = [slot].into_iter().collect();
                    self.phase = Phase::Placing(slots, writing.clone());
                    return out.push(Effect::Place(slots));
                }
            }
        }
        self.finish(out);
    }

    fn stop(&mut self, verdict: Verdict, out: &mut Vec<Effect>) {
        if self.phase != Phase::Over {
            self.phase = Phase::Over;
            out.push(Effect::Stop(verdict));
        }
    }

    /// Keeps the entries of the last fragment that have a valid checksum and belong on the bookie in `slot`.
    fn keep_valid_entries(&mut self, slot: u32, entries: Vec<Entry>) {
        for entry in entries {
            let belongs = self.record.quorum.write_set(entry.id).contains(slot);
            if belongs && entry.id >= self.record.last_fragment().first && entry.verify(self.record.id) {
                self.known.entry(entry.id).or_insert(entry);
            }
        }
    }

    /// Checks that enough bookies are fenced, then searches for the ledger's last entry, starting after the
    /// last one known to be acknowledged (steps R2 to R4 in `docs/internals/ledger-protocol.md`).
    fn decide(&mut self, out: &mut Vec<Effect>) {
        if self.phase != Phase::Deciding {
            return;
        }
        let silent = |reply: fn(&Reply) -> bool| -> SlotSet {
            (0..).zip(&self.members).filter(|(_, m)| reply(&m.reply)).map(|(slot, _)| slot).collect()
        };
        let waiting = silent(|reply| *reply == Reply::Waiting);
        let unknown = silent(|reply| matches!(reply, Reply::Waiting | Reply::Unknown));
        let exhausted = waiting.is_empty() || self.deadline_over;
        if !(waiting.is_empty() || self.patience_over && !active(InjectedBug::WaitForAll)) {
            return;
        }
        if !self.record.quorum.covered(unknown) {
            if exhausted {
                self.stop(Verdict::Undecided, out);
            }
            return;
        }
        if let Some(end) = self.end_after_accepted_loss() {
            return self.close_after_accepted_loss(end, out);
        }
        let known = self.lac.map_or(EntryId(0), EntryId::next);
        let floor = self.record.last_fragment().first;
        self.base_end = if active(InjectedBug::RecoverFromBelow) { known } else { known.max(floor) };
        let mut id = self.base_end;
        loop {
            if self.known.contains_key(&id) {
                id = id.next();
                continue;
            }
            let slots: Vec<u32> = self.record.quorum.write_order(id).collect();
            let status_of = |slot: &u32| self.members[*slot as usize].status_of(id);
            if let Some(slot) = slots.iter().copied().find(|slot| status_of(slot) == EntryStatus::Present) {
                let member = &self.members[slot as usize];
                let Some(to) = member.bookie.clone() else { return };
                let last = member.run_end(id);
                self.phase = Phase::Reading { slot, first: id };
                return out.push(Effect::Read { slot, to, first: id, last });
            }
            let absent = slots.iter().filter(|slot| status_of(slot) == EntryStatus::Absent).count() as u32;
            if absent >= self.record.quorum.negative() {
                break;
            }
            if exhausted {
                self.stop(Verdict::Undecided, out);
            }
            return;
        }
        self.end = id;
        self.read_last(out);
    }

    fn read_last(&mut self, out: &mut Vec<Effect>) {
        match self.end.previous() {
            Some(last) if !self.known.contains_key(&last) => {
                self.phase = Phase::ReadingLast;
                out.push(Effect::ReadLast(last));
            }
            _ => self.write_back(out),
        }
    }

    /// Returns the exclusive end of the ledger if its only copy has an accepted loss: just after the last
    /// entry that remains. Any acknowledged entries beyond that are lost.
    fn end_after_accepted_loss(&self) -> Option<EntryId> {
        let mut end = self.record.last_fragment().first;
        let mut lacking = false;
        for member in &self.members {
            match &member.reply {
                Reply::Vacant => {}
                Reply::Fenced { present, loss_accepted: true, .. } => {
                    lacking = true;
                    end = present.last().map_or(end, |run| end.max(run.last.next()));
                }
                // This bookie may still have a copy, so the special case for a lost only copy does not apply.
                _ => return None,
            }
        }
        lacking.then_some(end)
    }

    fn close_after_accepted_loss(&mut self, end: EntryId, out: &mut Vec<Effect>) {
        let runs = |of: fn(&Reply) -> &[IdRange]| self.members.iter().flat_map(move |m| of(&m.reply));
        let doubtful = runs(|reply| match reply {
            Reply::Fenced { doubtful, .. } => doubtful,
            _ => &[],
        });
        if doubtful.clone().any(|run| run.last >= end) {
            // The operator accepted only missing data. Corrupt data may still be restored.
            return self.stop(Verdict::Undecided, out);
        }
        let present = runs(|reply| match reply {
            Reply::Fenced { present, .. } => present,
            _ => &[],
        });
        let mut there: Vec<IdRange> = present.chain(doubtful).copied().collect();
        there.sort();
        let mut lost = Vec::new();
        let mut next = self.record.last_fragment().first;
        for run in there {
            if let Some(last) = run.first.previous().filter(|last| next <= *last) {
                lost.push(IdRange { first: next, last });
            }
            next = next.max(run.last.next());
        }
        if let Some(last) = self.lac.max(self.lafr).filter(|last| next <= *last) {
            lost.push(IdRange { first: next, last });
        }
        self.lost = Some(lost);
        self.base_end = end;
        self.end = end;
        self.read_last(out);
    }

    /// Writes each recovered entry to the bookies that lack it (step R5 in
    /// `docs/internals/ledger-protocol.md`).
    fn write_back(&mut self, out: &mut Vec<Effect>) {
        let ensemble: Vec<Option<BookieRef>> = self.members.iter().map(|m| m.bookie.clone()).collect();
        let quorum = self.record.quorum;
        let holders = |id: u64| -> SlotSet {
            let has =
                |slot: &u32| self.members[*slot as usize].status_of(EntryId(id)) == EntryStatus::Present;
            quorum.write_order(EntryId(id)).filter(has).collect()
        };
        let mut writing = Writing {
            generations: vec![0; ensemble.len()],
            acked: (self.base_end.0..self.end.0).map(holders).collect(),
            outstanding: vec![0; ensemble.len()],
            given_up: SlotSet::EMPTY,
            replacements: 0,
            ensemble,
        };
        let broken = |m: &Member| !matches!(m.reply, Reply::Fenced { .. });
        let replace: SlotSet =
            (0..).zip(&self.members).filter(|(_, m)| broken(m)).map(|(slot, _)| slot).collect();
        for slot in quorum.all().minus(replace).iter() {
            self.send_missing(&mut writing, slot, out);
        }
        if self.base_end < self.end && !replace.is_empty() {
            self.phase = Phase::Placing(replace, writing);
            return out.push(Effect::Place(replace));
        }
        self.phase = Phase::Writing(writing);
        self.finish(out);
    }

    /// Sends the bookie in `slot` the recovered entries that it lacks, in batches.
    fn send_missing(&self, writing: &mut Writing, slot: u32, out: &mut Vec<Effect>) {
        let Some(to) = writing.ensemble[slot as usize].clone() else { return };
        let mut batch: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut flush = |batch: &mut Vec<Entry>, outstanding: &mut u32| {
            if !batch.is_empty() {
                *outstanding += 1;
                out.push(Effect::Add(WriteBack {
                    slot,
                    generation: writing.generations[slot as usize],
                    to: to.clone(),
                    lac: if active(InjectedBug::ProgressAsLac) {
                        batch.last().map(|entry| entry.id)
                    } else {
                        self.base_end.previous()
                    },
                    lafr: self.lafr,
                    entries: std::mem::take(batch),
                }));
            }
        };
        let outstanding = &mut writing.outstanding[slot as usize];
        for (acked, id) in writing.acked.iter().zip(self.base_end.0..).map(|(acked, id)| (acked, EntryId(id)))
        {
            let Some(entry) = self.known.get(&id) else { continue };
            if acked.contains(slot) || !self.record.quorum.write_set(id).contains(slot) {
                continue;
            }
            if bytes + entry.size() > BATCH_BYTES {
                flush(&mut batch, outstanding);
                bytes = 0;
            }
            bytes += entry.size();
            batch.push(entry.clone());
        }
        flush(&mut batch, outstanding);
    }

    /// Builds the closed ledger record once all adds of recovered entries are answered (step R6 in
    /// `docs/internals/ledger-protocol.md`).
    fn finish(&mut self, out: &mut Vec<Effect>) {
        let Phase::Writing(writing) = &self.phase else { return };
        if writing.outstanding.iter().any(|n| *n > 0) {
            return;
        }
        if writing.acked.iter().any(|acked| acked.len() < self.record.quorum.ack()) {
            return self.stop(Verdict::Undecided, out);
        }
        let last = self.end.previous();
        let length = match last {
            None => 0,
            Some(last) => {
                let entry = &self.known[&last];
                entry.header.bytes_before + entry.size() as u64
            }
        };
        let mut fragments = self.record.fragments.clone();
        if writing.ensemble != self.record.last_fragment().ensemble {
            if self.record.last_fragment().first == self.base_end {
                fragments.pop();
            }
            fragments.push(Fragment { first: self.base_end, ensemble: writing.ensemble.clone() });
        }
        let repair = self.repair(writing);
        let state = LedgerState::Closed { last, length };
        let record = LedgerRecord { state, fragments, repair, ..self.record.clone() };
        self.phase = Phase::Over;
        out.push(Effect::Close(Box::new(record)));
    }

    /// Returns the ranges that may be under-replicated: those already recorded, those that the writer had not
    /// fully replicated, and those that were not written back.
    fn repair(&self, writing: &Writing) -> Vec<RepairRange> {
        let quorum = self.record.quorum;
        let mut repair = self.record.repair.clone();
        for range in repair.iter_mut().filter(|range| range.last.is_none()) {
            // If recovery filled an empty ensemble position, the new bookie lacks only entries before
            // `base_end`.
            if writing.ensemble[range.slot as usize].is_some() {
                range.last = Some(self.base_end.previous().unwrap_or(EntryId(0)));
            }
        }
        let filled = |range: &RepairRange| range.last.is_some_and(|_| self.base_end <= range.first);
        repair.retain(|range| !filled(range));
        // The ensemble change that began this fragment recorded all earlier missing copies.
        let full_end = self.record.last_fragment().first.max(self.lafr.map_or(EntryId(0), EntryId::next));
        for (slot, member) in (0..).zip(&self.members) {
            // The LAFR on the bookies trails the writer's, so check what the fence response lists.
            let unconfirmed =
                |id| quorum.write_set(id).contains(slot) && member.status_of(id) != EntryStatus::Present;
            let may_lag = quorum.ack() < quorum.write() && member.bookie.is_some();
            if may_lag && (full_end.0..self.base_end.0).map(EntryId).any(unconfirmed) {
                repair.push(RepairRange { first: full_end, last: self.base_end.previous(), slot });
            }
            let missing = |(acked, id): (&SlotSet, u64)| {
                let id = EntryId(id);
                (quorum.write_set(id).contains(slot) && !acked.contains(slot)).then_some(id)
            };
            let mut missing = writing.acked.iter().zip(self.base_end.0..).filter_map(missing);
            if let Some(first) = missing.next() {
                repair.push(RepairRange { first, last: Some(missing.last().unwrap_or(first)), slot });
            }
        }
        close_repair(&repair, self.end.previous())
    }
}

#[cfg(test)]
impl State {
    /// Returns whether [`State::on_slow_bookie_timeout`] could change the state.
    pub(crate) fn awaits_slow_bookies(&self) -> bool {
        self.phase == Phase::Deciding && !self.patience_over
    }

    /// Returns whether recovery has determined the last entry and sent the recovered entries to the bookies.
    pub(crate) fn has_decided(&self) -> bool {
        matches!(self.phase, Phase::Writing(_))
    }

    /// Returns this state with ensemble position `i` moved to `to[i]`, for the model checker in
    /// `exploration`.
    pub(crate) fn permuted(&self, to: &[u32]) -> Self {
        let set = |slots: SlotSet| -> SlotSet { slots.iter().map(|s| to[s as usize]).collect() };
        let writing = |w: &Writing| {
            let mut next = w.clone();
            for (at, slot) in to.iter().map(|slot| *slot as usize).enumerate() {
                next.ensemble[slot].clone_from(&w.ensemble[at]);
                next.generations[slot] = w.generations[at];
                next.outstanding[slot] = w.outstanding[at];
            }
            next.acked.iter_mut().for_each(|acked| *acked = set(*acked));
            next.given_up = set(w.given_up);
            next
        };
        let mut next = self.clone();
        for (at, slot) in to.iter().enumerate() {
            next.members[*slot as usize] = self.members[at].clone();
        }
        next.record = self.record.permuted(to);
        next.phase = match &self.phase {
            Phase::Reading { slot, first } => Phase::Reading { slot: to[*slot as usize], first: *first },
            Phase::Placing(slots, w) => Phase::Placing(set(*slots), writing(w)),
            Phase::Writing(w) => Phase::Writing(writing(w)),
            other => other.clone(),
        };
        next
    }
}
