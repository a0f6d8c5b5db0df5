//! The append path: assigns entry ids, sends entries to their write sets and acknowledges them in order.

use super::{Effect, Pending, SlotAdd, State, Status};
use crate::entry::{Entry, Payload};
use crate::injected_bugs::{InjectedBug, active};
use crate::ledgers::{AppendError, NewEntry};
use crate::quorum::{AckSet, SlotSet};
use crate::rpc::AddError;
use crate::writer::invariants;
use geminga_common::ids::EntryId;

impl State {
    /// Assigns ids to the entries, sends them to their write sets and returns the first id.
    ///
    /// # Errors
    /// The writer has failed or is closing, or an entry is too large. No entry was accepted.
    pub fn append(&mut self, new: Vec<NewEntry>, out: &mut Vec<Effect>) -> Result<EntryId, AppendError> {
        match &self.status {
            Status::Open => {}
            Status::Failed(error) => return Err(error.clone()),
            Status::Closing => return Err(AppendError::Closed),
        }
        let limit = self.limits.entry_bytes_max;
        let size = |entry: &NewEntry| crate::entry::HEADER_LEN + entry.payload.len();
        if let Some(size) = new.iter().map(size).find(|size| *size > limit) {
            return Err(AppendError::TooLarge { size, limit });
        }
        let first = self.next;
        let mut entries = Vec::with_capacity(new.len());
        for NewEntry { mut header, payload } in new {
            header.bytes_before = self.bytes_sent;
            let entry = Entry::new(self.ledger, self.next, header, payload);
            self.bytes_sent += entry.size() as u64;
            self.next = self.next.next();
            self.pending.push_back(Pending { entry: entry.clone(), acked: AckSet::EMPTY });
            entries.push(entry);
        }
        if !entries.is_empty() {
            self.fan_out(first, entries, out);
        }
        invariants::check(self);
        Ok(first)
    }

    /// Handles a bookie's response to an add.
    pub fn on_added(
        &mut self,
        slot: u32,
        generation: u32,
        (first, last): (EntryId, EntryId),
        result: Result<(), AddError>,
        out: &mut Vec<Effect>,
    ) {
        if self.status == Status::Closing || matches!(self.status, Status::Failed(_)) {
            return;
        }
        let stale = self.slots[slot as usize].generation != generation;
        match result {
            Ok(()) if stale => {}
            Ok(()) => {
                self.slots[slot as usize].has_attributes = true;
                self.acknowledge(slot, first, last);
                self.complete(out);
            }
            // Fencing applies to the whole ledger, so the writer stops even if this bookie was already
            // replaced.
            Err(AddError::StaleTerm(_) | AddError::Sealed(_) | AddError::Tombstoned) => {
                self.fail(AppendError::Fenced);
            }
            // Someone else wrote this id at our term: stop, and let recovery decide from what is stored.
            Err(AddError::Conflict(_)) => self.fail(AppendError::Fenced),
            Err(AddError::TooLarge { size, limit, .. }) => self.fail(AppendError::TooLarge { size, limit }),
            Err(_) if stale => {}
            Err(error) => {
                self.disk_full |= error == AddError::DiskFull;
                if error == AddError::WrongIncarnation {
                    self.lost.insert(slot);
                }
                self.failed.insert(slot);
                self.change_ensemble(out);
            }
        }
        invariants::check(self);
    }

    /// Handles the result of a probe (an empty add) sent to a bookie that may have failed.
    ///
    /// An unreachable bookie never fails the writer here. It is removed from the ensemble only if the ledger
    /// stays writable without it and may have another fragment. Otherwise the next append detects the
    /// failure.
    pub fn on_probed(
        &mut self,
        slot: u32,
        generation: u32,
        result: Result<(), AddError>,
        out: &mut Vec<Effect>,
    ) {
        let holder = self.slots[slot as usize].generation == generation;
        match result {
            Err(AddError::StaleTerm(_) | AddError::Sealed(_) | AddError::Tombstoned) => {
                self.fail(AppendError::Fenced);
            }
            Ok(()) if holder => self.slots[slot as usize].has_attributes = true,
            Err(AddError::WrongIncarnation | AddError::Failed | AddError::Unknown(_))
                if holder && self.status == Status::Open =>
            {
                let without = self.vacant().or(self.failed).or([slot].into_iter().collect());
                let fragments = self.record.fragments.len() + usize::from(self.change.is_some());
                if self.quorum.writable_without(without) && fragments < self.limits.fragments_max {
                    if result == Err(AddError::WrongIncarnation) {
                        self.lost.insert(slot);
                    }
                    self.failed.insert(slot);
                    self.change_ensemble(out);
                }
            }
            // Nothing to do: the bookie is alive or has left the ensemble, or the writer has stopped.
            Ok(()) | Err(_) => {}
        }
        invariants::check(self);
    }

    /// Sends each entry to all bookies of its write quorum.
    fn fan_out(&self, first: EntryId, mut entries: Vec<Entry>, out: &mut Vec<Effect>) {
        let last = entries[entries.len() - 1].id;
        let striped = self.quorum.ensemble() > self.quorum.write();
        let targets = self.quorum.all().minus(self.vacant());
        let final_target = targets.iter().last();
        for slot in targets.iter() {
            let of_slot: Vec<Entry> = if striped {
                entries.iter().filter(|e| self.quorum.write_set(e.id).contains(slot)).cloned().collect()
            } else if Some(slot) == final_target {
                std::mem::take(&mut entries)
            } else {
                entries.clone()
            };
            if !of_slot.is_empty() {
                let generation = self.slots[slot as usize].generation;
                out.push(Effect::Send(SlotAdd { slot, generation, first, last, entries: of_slot }));
            }
        }
    }

    fn acknowledge(&mut self, slot: u32, first: EntryId, last: EntryId) {
        let base = self.full_end.0;
        let from = first.0.max(base);
        for id in from..=last.0.min(self.next.0.saturating_sub(1)) {
            if self.quorum.write_set(EntryId(id)).contains(slot) {
                self.pending[(id - base) as usize].acked.insert(slot);
            }
        }
    }

    /// Advances the LAC and the LAFR (last add fully replicated) as far as the acks allow, then replaces
    /// bookies that lag by more than `lag_bytes_max`.
    pub(super) fn complete(&mut self, out: &mut Vec<Effect>) {
        let vacant = if active(InjectedBug::WindowFromLafr) { SlotSet::EMPTY } else { self.vacant() };
        self.release_replicated(vacant);
        while self.change.is_none()
            && let Some(head) = self.pending.get((self.acked_end.0 - self.full_end.0) as usize)
            && head.acked.len() >= self.quorum.ack()
            && !self.must_wait(head.entry.size(), vacant)
        {
            self.bytes_acked += head.entry.size() as u64;
            self.bytes_lagging += head.entry.size();
            self.acked_end = self.acked_end.next();
            self.release_replicated(vacant);
        }
        if self.bytes_lagging > self.limits.lag_bytes_max
            && self.change.is_none()
            && !active(InjectedBug::LagUnbounded)
        {
            self.failed = self.failed.or(self.lagging(vacant));
            self.change_ensemble(out);
        }
    }

    /// The slots that lack the oldest pending entry.
    fn lagging(&self, vacant: SlotSet) -> SlotSet {
        let lacking =
            |oldest: &Pending| self.quorum.write_set(oldest.entry.id).minus(vacant).minus(oldest.acked);
        self.pending.front().map_or(SlotSet::EMPTY, lacking)
    }

    /// Drops the acknowledged entries that are fully replicated, which advances the LAFR.
    fn release_replicated(&mut self, vacant: SlotSet) {
        while self.full_end < self.acked_end
            && self.lagging(vacant).is_empty()
            && let Some(oldest) = self.pending.pop_front()
        {
            self.bytes_lagging -= oldest.entry.size();
            self.full_end = self.full_end.next();
        }
    }

    /// Whether the next complete entry, of `size` bytes, must wait for a lagging bookie; see [`super::Pace`].
    fn must_wait(&self, size: usize, vacant: SlotSet) -> bool {
        if self.pace.healthy.is_empty() {
            return false;
        }
        let lagging = self.lagging(vacant);
        let at_limit = self.bytes_lagging + size > self.limits.lag_bytes_max;
        let all_healthy = !lagging.is_empty() && lagging.minus(self.pace.healthy).is_empty();
        all_healthy && (at_limit || !lagging.and(self.pace.backlogged).is_empty())
    }

    pub(super) fn resend(&self, slot: u32, out: &mut Vec<Effect>) {
        let entries: Vec<Entry> = self
            .pending
            .iter()
            .filter(|p| self.quorum.write_set(p.entry.id).contains(slot))
            .map(|p| match active(InjectedBug::ResendDrained) {
                true => Entry { payload: Payload::default(), ..p.entry.clone() },
                false => p.entry.clone(),
            })
            .collect();
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            let first = first.id;
            let last = last.id;
            let generation = self.slots[slot as usize].generation;
            out.push(Effect::Send(SlotAdd { slot, generation, first, last, entries }));
        }
    }
}
