//! Reorders the ensemble in a writer's state, for the model checker in `exploration`, which merges states
//! that differ only in that order.

use super::{Change, State};
use crate::quorum::SlotSet;
use crate::record::LedgerRecord;

impl State {
    /// Returns the same state with ensemble position `i` moved to `to[i]`.
    pub(crate) fn permuted(&self, to: &[u32]) -> Self {
        let set = |slots: SlotSet| -> SlotSet { slots.iter().map(|s| to[s as usize]).collect() };
        let mut next = self.clone();
        for (at, slot) in self.slots.iter().enumerate() {
            next.slots[to[at] as usize] = slot.clone();
        }
        next.pending.iter_mut().for_each(|p| p.acked = set(p.acked));
        next.failed = set(self.failed);
        next.lost = set(self.lost);
        next.unrecorded_losses.iter_mut().for_each(|range| range.slot = to[range.slot as usize]);
        next.record = self.record.permuted(to);
        next.change = self.change.clone().map(|change| match change {
            Change::Placing(slots) => Change::Placing(set(slots)),
            Change::Committing { fragments, repair, replaced } => {
                let planned = LedgerRecord { fragments, repair, ..self.record.clone() }.permuted(to);
                let LedgerRecord { fragments, repair, .. } = planned;
                Change::Committing { fragments, repair, replaced: set(replaced) }
            }
        });
        next
    }
}
