//! The unacknowledged messages of each FIFO key, in the order of their insertion.

use std::collections::{BTreeMap, HashMap, VecDeque};

#[derive(Default)]
pub(crate) struct Keys {
    pub(crate) by_index: BTreeMap<u64, u64>,
    by_key: HashMap<u64, VecDeque<u64>>,
}

impl Keys {
    pub(crate) fn insert(&mut self, index: u64, key: u64) {
        self.by_index.insert(index, key);
        self.by_key.entry(key).or_default().push_back(index);
    }

    /// All messages that have the same key as this one.
    pub(crate) fn run(&self, index: u64) -> Option<&VecDeque<u64>> {
        self.by_key.get(self.by_index.get(&index)?)
    }

    /// Whether an earlier message has the same key.
    pub(crate) fn is_behind(&self, index: u64) -> bool {
        self.run(index).is_some_and(|run| run.front() != Some(&index))
    }

    /// Returns the message that becomes the first of its key.
    pub(crate) fn remove(&mut self, index: u64) -> Option<u64> {
        let key = self.by_index.remove(&index)?;
        let run = self.by_key.get_mut(&key)?;
        let rank = run.iter().position(|other| *other == index)?;
        run.remove(rank);
        let first = run.front().copied();
        if first.is_none() {
            self.by_key.remove(&key);
        }
        first.filter(|_| rank == 0)
    }
}
