//! The sequence ids that were sent before lower ones. A producer that batches by key sends the batch 1, 4 before 2, 3.

use std::collections::BTreeMap;

/// The most ids of one producer. Clients collect at most 1 000 messages by default. A forgotten id can be stored twice.
const IDS_MAX: usize = 4096;

/// Maps each id to the number of its entry, counted by producer. The number tells whether the id is durable yet.
#[derive(Clone, Default)]
pub(super) struct EarlyIds(BTreeMap<i64, u64>);

impl EarlyIds {
    pub(super) fn contains(&self, id: i64) -> bool {
        self.0.contains_key(&id)
    }

    /// Adds the ascending ids of an entry.
    pub(super) fn add(&mut self, entry: u64, ids: impl DoubleEndedIterator<Item = i64>) {
        for id in ids.rev().take(IDS_MAX) {
            self.0.entry(id).or_insert(entry);
            if self.0.len() > IDS_MAX {
                self.0.pop_first();
            }
        }
    }

    pub(super) fn forget_up_to(&mut self, id: Option<i64>) {
        while let Some(lowest) = self.0.first_entry().filter(|lowest| Some(*lowest.key()) <= id) {
            lowest.remove();
        }
    }

    /// Forgets the ids of all later entries.
    pub(super) fn roll_back_to(&mut self, entry: u64) {
        self.0.retain(|_, number| *number <= entry);
    }

    /// The ids of the entries up to `entry`, each as its distance from the one before.
    pub(super) fn encode(&self, entry: u64) -> Vec<i64> {
        let mut previous = 0;
        let ids = self.0.iter().filter(|(_, number)| **number <= entry);
        ids.map(|(id, _)| id.wrapping_sub(std::mem::replace(&mut previous, *id))).collect()
    }

    /// All ids belong to entry 0.
    pub(super) fn decode(distances: &[i64]) -> Self {
        let mut ids = Self::default();
        let mut id = 0_i64;
        for distance in distances {
            id = id.wrapping_add(*distance);
            ids.0.insert(id, 0);
        }
        ids
    }
}
