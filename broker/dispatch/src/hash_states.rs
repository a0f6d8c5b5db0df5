//! Key_Shared state for each hash slot: which consumer holds unacknowledged entries, how many it holds, and
//! how many entries wait.
//!
//! At most one consumer holds entries of a hash, so one holder and one count are enough to implement PIP-379:
//! a hash is *draining* while its holder is not its owner. No list of moved hashes is built when a consumer
//! joins, and a hash that returns to its previous owner is unblocked immediately. Pages of 256 hashes are
//! allocated on first use, up to 1 MiB in total.

use crate::consumers::Slot;

const PAGE: usize = 256;

#[derive(Clone, Copy, Default)]
pub(crate) struct HashState {
    /// The consumer that has the unacknowledged entries with this hash. Meaningless if `outstanding` is 0.
    pub(crate) holder: Slot,
    /// Number of entries with this hash that are delivered and not acknowledged.
    pub(crate) outstanding: u32,
    /// Entries with this hash that wait to be read again and sent (the replay set).
    pub(crate) waiting: u32,
    /// How often an entry had to wait because the hash's previous owner still had unacknowledged entries;
    /// reset when it has none left.
    pub(crate) blocked_attempts: u32,
}

pub(crate) struct HashStates {
    pages: Vec<Option<Box<[HashState; PAGE]>>>,
}

impl HashStates {
    pub(crate) fn new() -> Self {
        Self { pages: Vec::new() }
    }

    pub(crate) fn get(&self, hash: u16) -> HashState {
        let page = usize::from(hash) / PAGE;
        let at = usize::from(hash) % PAGE;
        self.pages.get(page).and_then(Option::as_ref).map_or_else(HashState::default, |states| states[at])
    }

    pub(crate) fn at(&mut self, hash: u16) -> &mut HashState {
        let page = usize::from(hash) / PAGE;
        let at = usize::from(hash) % PAGE;
        if self.pages.len() <= page {
            self.pages.resize_with(page + 1, || None);
        }
        &mut self.pages[page].get_or_insert_with(|| Box::new([HashState::default(); PAGE]))[at]
    }

    /// Every key hash that has delivered, unacknowledged entries, with its state.
    pub(crate) fn outstanding(&self) -> impl Iterator<Item = (u16, HashState)> + '_ {
        self.pages
            .iter()
            .enumerate()
            .filter_map(|(page, states)| states.as_ref().map(|states| (page, states)))
            .flat_map(|(page, states)| {
                states.iter().enumerate().map(move |(at, state)| ((page * PAGE + at) as u16, *state))
            })
            .filter(|(_, state)| state.outstanding > 0)
    }
}
