//! The links or sessions that have work.

use std::collections::{BTreeSet, VecDeque};

#[derive(Default)]
pub(super) struct RoundRobin<K> {
    order: VecDeque<K>,
    members: BTreeSet<K>,
}

impl<K: Ord + Copy> RoundRobin<K> {
    pub(super) fn add(&mut self, key: K) {
        if self.members.insert(key) {
            self.order.push_back(key);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Keeps those for which `work` returns true. The next call starts with another, so none can keep the socket.
    pub(super) fn visit(&mut self, mut work: impl FnMut(K) -> bool) {
        self.order.retain(|key| work(*key) || !self.members.remove(key));
        self.order.rotate_left(self.order.len().min(1));
    }
}
