//! Checks the invariants of `docs/internals/ledger-protocol.md` in the randomized explorer's model.

use super::{Caller, ENTRIES_MAX, LEDGER, World};
use crate::record::{Fragment, RepairRange};
use crate::writer::state as writer;
use geminga_common::ids::EntryId;

impl World {
    /// Returns the copies of an entry on the bookies and incarnations that its fragment names.
    pub(super) fn holders<'a>(
        &'a self,
        fragments: &'a [Fragment],
        id: EntryId,
    ) -> impl Iterator<Item = &'a crate::entry::Entry> {
        let fragment = fragments.iter().rfind(|f| f.first <= id).expect("the first fragment begins at 0");
        self.spec.write_order(id).filter_map(move |slot| {
            let bookie = fragment.ensemble[slot as usize].as_ref()?;
            self.stores.iter().find(|s| s.me() == bookie)?.entry(LEDGER, id)
        })
    }

    pub(super) fn observe_acks(&mut self, n: usize) {
        if *self.writers[n].state.status() == writer::Status::Failed(crate::ledgers::AppendError::Fenced) {
            self.coverage.fenced_writers += 1;
        }
        let state = &self.writers[n].state;
        if self.acked < state.lac() {
            self.coverage.acked_after_resuming += u64::from(n > 0);
            self.acknowledge(state.lac(), &state.record().fragments.clone());
        }
    }

    pub(super) fn acknowledge(&mut self, last: Option<EntryId>, fragments: &[Fragment]) {
        while self.acked < last {
            let id = self.acked.map_or(EntryId(0), EntryId::next);
            self.acked = Some(id);
            self.coverage.acked += 1;
            let copies = self.holders(fragments, id).count() as u32;
            if copies + self.wiped < self.spec.ack() {
                self.broken = Some(format!("I1: {id:?} acknowledged with {copies} copies"));
            }
            if self.closed.is_some_and(|(last, _)| Some(id) > last) {
                self.broken = Some(format!("I2: {id:?} acknowledged beyond the close"));
            }
        }
    }

    pub(super) fn check_closed(&mut self, by: Caller) {
        let Some((last, length)) = self.closed else { return };
        if last < self.acked {
            self.broken = Some(format!("I2: closed at {last:?}, acknowledged {:?}", self.acked));
        }
        let mut bytes = 0;
        for id in (0..last.map_or(0, |last| last.0 + 1)).map(EntryId) {
            let copies: Vec<_> = self.holders(&self.record.fragments, id).collect();
            if (copies.len() as u32) + self.wiped < self.spec.ack() {
                self.broken = Some(format!("I15: {id:?} closed with {} copies", copies.len()));
                return;
            }
            bytes += copies.first().map_or(0, |entry| entry.size() as u64);
            if !self.recorded_or_replicated(id, copies.len(), by) {
                self.broken = Some(format!("I15: {id:?} is below its write quorum and not in repair"));
                return;
            }
        }
        if bytes != length {
            self.broken = Some(format!("closed with {length} bytes, but there are {bytes}"));
        }
    }

    /// Checks invariant I15 of `docs/internals/ledger-protocol.md`: each bookie that should hold the entry
    /// has it, is listed for repair, or lost its data unnoticed by `by`, the process that closed the ledger.
    fn recorded_or_replicated(&self, id: EntryId, copies: usize, by: Caller) -> bool {
        let fragments = &self.record.fragments;
        let fragment = fragments.iter().rfind(|f| f.first <= id).expect("the first fragment begins at 0");
        copies as u32 == self.spec.write()
            || self.spec.write_order(id).all(|slot| {
                let bookie = fragment.ensemble[slot as usize].as_ref();
                let store = bookie.and_then(|b| self.stores.iter().find(|s| s.me() == b));
                let reported = matches!((by, bookie), (Caller::Writer(n), Some(b)) if self.writers[n].reported_lost.contains(b));
                let gone = bookie.is_some() && store.is_none() && !reported;
                let held = store.is_some_and(|s| s.entry(LEDGER, id).is_some());
                let listed =
                    |r: &RepairRange| r.slot == slot && r.first <= id && r.last.is_none_or(|last| id <= last);
                held || gone || self.record.repair.iter().any(listed)
            })
    }

    /// Checks the invariants that must hold after every step.
    pub(in crate::exploration) fn check(&self) -> Result<(), String> {
        if let Some(broken) = &self.broken {
            return Err(broken.clone());
        }
        for id in (0..ENTRIES_MAX).map(EntryId) {
            let mut contents = self.stores.iter().filter_map(|store| store.entry(LEDGER, id));
            if contents.next().is_some_and(|first| contents.any(|other| other.crc != first.crc)) {
                return Err(format!("I4: {id:?} has two contents"));
            }
        }
        if !self.record.fragments.is_sorted_by(|a, b| a.first < b.first) {
            return Err("I10: fragments out of order".into());
        }
        Ok(())
    }
}
