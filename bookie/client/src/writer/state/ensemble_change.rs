//! Ensemble changes: planning, committing and applying them, and recording the entries that then need repair.

use super::{Change, ChangeOutcome, Effect, Pending, Slot, State, Status};
use crate::injected_bugs::{InjectedBug, active};
use crate::ledgers::AppendError;
use crate::quorum::SlotSet;
use crate::record::{Fragment, LedgerRecord, LedgerState, RepairRange};
use crate::rpc::BookieRef;
use crate::writer::invariants;
use geminga_common::metadata::Revision;

impl State {
    /// Plans an ensemble change with the bookies chosen for [`Effect::Place`]. `found` has a replacement for
    /// each requested slot (ensemble position) that could be filled.
    pub fn on_replacements(&mut self, found: &[(u32, BookieRef)], out: &mut Vec<Effect>) {
        let Some(Change::Placing(slots)) = self.change else { return };
        if self.status != Status::Open {
            self.change = None;
            return;
        }
        let mut ensemble: Vec<Option<BookieRef>> = self.slots.iter().map(|s| s.bookie.clone()).collect();
        for slot in slots.iter() {
            let bookie = found.iter().find(|(at, _)| *at == slot).map(|(_, bookie)| bookie.clone());
            ensemble[slot as usize] = bookie;
        }
        let planned = Fragment { first: self.acked_end, ensemble };
        let replaced: SlotSet = slots
            .iter()
            .filter(|s| planned.ensemble[*s as usize] != self.slots[*s as usize].bookie)
            .collect();
        let fragments = self.fragments_with(planned.clone());
        if !self.quorum.writable_without(planned.vacant()) || fragments.len() > self.limits.fragments_max {
            self.change = None;
            let full = self.disk_full;
            self.fail(if full { AppendError::DiskFull } else { AppendError::NotEnoughBookies });
            return;
        }
        if replaced.is_empty() {
            // The writer tried to fill empty ensemble positions and found no bookie.
            self.change = None;
            self.change_ensemble(out);
            self.complete(out);
            return;
        }
        let mut repair = self.repair_with(planned.vacant());
        let worse = self.failed.or(self.vacant());
        if active(InjectedBug::SlowOwesNothing) && replaced.minus(worse) == replaced {
            repair.retain(|range| self.record.repair.contains(range));
        }
        let record =
            LedgerRecord { fragments: fragments.clone(), repair: repair.clone(), ..self.record.clone() };
        self.change = Some(Change::Committing { fragments, repair, replaced });
        out.push(Effect::Commit(Box::new(record)));
    }

    /// Handles the outcome of the metadata write that commits an ensemble change ([`Effect::Commit`]).
    pub fn on_change(&mut self, outcome: ChangeOutcome, out: &mut Vec<Effect>) {
        let Some(Change::Committing { fragments, repair, replaced }) = self.change.take() else { return };
        if self.status == Status::Closing {
            return;
        }
        match outcome {
            ChangeOutcome::Committed(revision) => self.adopt(fragments, repair, replaced, revision, out),
            ChangeOutcome::Lost(Some((record, revision)))
                if revision != self.revision && self.may_rebase(&record) =>
            {
                self.record.fragments = record.fragments;
                self.record.repair = record.repair;
                self.revision = revision;
                // Retry the ensemble change only for failed and missing bookies. A slow bookie stays until
                // the next check for slow bookies.
                let again = self.failed.or(replaced.and(self.vacant()));
                if self.status == Status::Open && !again.is_empty() {
                    self.place(again, out);
                } else {
                    self.complete(out);
                }
            }
            ChangeOutcome::Lost(_) => self.fail(AppendError::Fenced),
        }
        invariants::check(self);
    }

    /// Starts replacing the slow bookie in `slot` with `by`, and returns whether it did. It does not start
    /// during another ensemble change, or if it would use the last allowed fragment, which is reserved for
    /// failures. The caller supplies the replacement, so the slot is never left without a bookie.
    pub fn on_slow(&mut self, slot: u32, by: BookieRef, out: &mut Vec<Effect>) -> bool {
        let room = self.record.fragments.len() + 1 < self.limits.fragments_max;
        let held = self.slots[slot as usize].bookie.is_some() && !self.members().any(|member| *member == by);
        if self.status != Status::Open || self.change.is_some() || !room || !held {
            return false;
        }
        self.change = Some(Change::Placing([slot].into_iter().collect()));
        self.on_replacements(&[(slot, by)], out);
        invariants::check(self);
        true
    }

    /// Lets failed bookies rejoin the ensemble, and tries to fill the positions that have no bookie.
    pub fn on_readmit(&mut self, out: &mut Vec<Effect>) {
        if self.status != Status::Open || self.change.is_some() {
            return;
        }
        // Do this even if the ensemble is complete: an excluded bookie may be the only spare at the next
        // failure.
        self.excluded.clear();
        let vacant = self.vacant();
        let room = self.record.fragments.len() < self.limits.fragments_max;
        if !vacant.is_empty() && room {
            self.place(vacant, out);
        }
    }

    pub(super) fn change_ensemble(&mut self, out: &mut Vec<Effect>) {
        if self.change.is_none() && !self.failed.is_empty() {
            self.place(self.failed, out);
        }
    }

    fn place(&mut self, slots: SlotSet, out: &mut Vec<Effect>) {
        self.change = Some(Change::Placing(slots));
        out.push(Effect::Place(slots));
    }

    /// Returns the fragments with `planned` appended. It replaces the last fragment if that has no
    /// acknowledged entries.
    fn fragments_with(&self, planned: Fragment) -> Vec<Fragment> {
        let mut fragments = self.record.fragments.clone();
        if self.record.last_fragment().first == planned.first {
            fragments.pop();
        }
        fragments.push(planned);
        fragments
    }

    /// Returns the ledger's ranges to repair once an ensemble change ends the current fragment at the LAC.
    /// Adds the acknowledged entries that each slot (ensemble position) lacks, ends the open-ended ranges of
    /// slots that get a bookie again, and starts one for each slot that is left without a bookie.
    pub(super) fn repair_with(&self, vacant: SlotSet) -> Vec<RepairRange> {
        let mut repair = self.record.repair.clone();
        repair.retain_mut(|range| {
            if range.last.is_none() && !vacant.contains(range.slot) {
                range.last = self.lac();
            }
            range.last.is_none_or(|last| range.first <= last)
                && (range.last.is_some() || vacant.contains(range.slot))
        });
        repair.extend(&self.unrecorded_losses);
        for slot in self.quorum.all().iter() {
            let lagging = |p: &&Pending| {
                p.entry.id < self.acked_end
                    && !p.acked.contains(slot)
                    && self.quorum.write_set(p.entry.id).contains(slot)
                    && self.slots[slot as usize].bookie.is_some()
            };
            let mut missing = self.pending.iter().filter(lagging).map(|p| p.entry.id);
            if self.lost.contains(slot) {
                let unrecorded = |range: &RepairRange| !repair.contains(range);
                let lost: Vec<RepairRange> = self.lost_ranges(slot).into_iter().filter(unrecorded).collect();
                repair.extend(lost);
            } else if let Some(first) = missing.next() {
                repair.push(RepairRange { first, last: Some(missing.last().unwrap_or(first)), slot });
            }
            let growing = repair.iter().any(|range| range.slot == slot && range.last.is_none());
            if vacant.contains(slot) && !growing {
                repair.push(RepairRange { first: self.acked_end, last: None, slot });
            }
        }
        repair
    }

    /// Returns the ranges to repair if this slot's bookie has lost its data: the acknowledged entries of
    /// every fragment that contains the bookie, in any slot. A bookie that left and rejoined has also lost
    /// its earlier entries.
    fn lost_ranges(&self, slot: u32) -> Vec<RepairRange> {
        let Some(holder) = &self.slots[slot as usize].bookie else { return Vec::new() };
        let fragments = &self.record.fragments;
        let mut ranges: Vec<RepairRange> = Vec::new();
        for (at, fragment) in fragments.iter().enumerate() {
            let end = fragments.get(at + 1).map_or(self.acked_end, |next| next.first);
            let held = fragment.ensemble.iter().zip(0..).find(|(member, _)| member.as_ref() == Some(holder));
            let Some((_, slot)) = held.filter(|_| fragment.first < end) else { continue };
            match ranges.last_mut() {
                Some(before) if before.slot == slot && before.last == fragment.first.previous() => {
                    before.last = end.previous();
                }
                _ => ranges.push(RepairRange { first: fragment.first, last: end.previous(), slot }),
            }
        }
        ranges
    }

    /// Returns the ranges that the `leaving` bookies lost and that `recorded` lacks, because the loss was
    /// reported while their removal was being committed. Comparing ranges for equality is enough: the record
    /// and the LAC have not changed since the change was planned.
    fn lost_during_commit(&self, leaving: SlotSet, recorded: &[RepairRange]) -> Vec<RepairRange> {
        let lost = self.lost.and(leaving);
        let ranges = lost.iter().flat_map(|slot| self.lost_ranges(slot));
        ranges.filter(|range| !recorded.contains(range)).collect()
    }

    /// Returns whether the writer can continue after another process changed the ledger's record to `other`.
    /// It can if only repair ranges or the bookies of earlier fragments changed.
    fn may_rebase(&self, other: &LedgerRecord) -> bool {
        let firsts = |r: &LedgerRecord| r.fragments.iter().map(|f| f.first).collect::<Vec<_>>();
        other.state == LedgerState::Open
            && other.term == self.record.term
            && firsts(other) == firsts(&self.record)
            && other.last_fragment() == self.record.last_fragment()
    }

    /// Applies a committed ensemble change. Discards acks above the LAC from replaced bookies, and leaves
    /// missing copies at or below the LAC to repair.
    fn adopt(
        &mut self,
        fragments: Vec<Fragment>,
        repair: Vec<RepairRange>,
        replaced: SlotSet,
        revision: Revision,
        out: &mut Vec<Effect>,
    ) {
        // The committed record covers the data losses known when it was planned. Remember the losses that
        // leaving bookies reported since then, before their slots are overwritten.
        self.unrecorded_losses = self.lost_during_commit(replaced, &repair);
        if active(InjectedBug::LateLossForgotten) {
            self.unrecorded_losses.clear();
        }
        self.record.fragments = fragments;
        self.record.repair = repair;
        self.revision = revision;
        let ensemble = self.record.last_fragment().ensemble.clone();
        for slot in replaced.iter() {
            let generation = self.slots[slot as usize].generation + 1;
            self.excluded.extend(self.slots[slot as usize].bookie.take());
            self.slots[slot as usize] =
                Slot { bookie: ensemble[slot as usize].clone(), generation, has_attributes: false };
        }
        let void = if active(InjectedBug::SlowKeepsAcks) { replaced.and(self.failed) } else { replaced };
        self.failed = self.failed.minus(replaced);
        self.lost = self.lost.minus(replaced);
        self.disk_full &= !(self.failed.is_empty() && self.vacant().is_empty());
        while self.full_end < self.acked_end {
            self.pending.pop_front();
            self.full_end = self.full_end.next();
        }
        self.bytes_lagging = 0;
        for pending in &mut self.pending {
            pending.acked = pending.acked.minus(void);
        }
        if self.status != Status::Open {
            return;
        }
        for slot in replaced.minus(self.vacant()).iter() {
            self.resend(slot, out);
        }
        self.change_ensemble(out);
        self.complete(out);
    }
}
