//! The entries of a topic that belong to aborted transactions. They are remembered until their ledger is deleted.

use geminga_broker_storage::cursor::Holes;
use geminga_broker_storage::cursor::transactions::{ABORTED_BLOCK, Change, Key, Value, aborted_blocks};
use geminga_common::ids::{EntryId, LedgerId, Position};

#[derive(Default)]
pub(super) struct Aborted {
    pub(super) entries: Holes,
    /// Earlier ledgers are deleted and forgotten. A read that was in flight may still return their entries.
    first_known: LedgerId,
}

impl Aborted {
    pub(super) fn hides(&self, position: Position) -> bool {
        self.entries.contains(position) || position.ledger < self.first_known
    }

    pub(super) fn add(&mut self, new: &Holes, changes: &mut Vec<Change>) {
        self.entries.merge(new);
        for first in new.ledgers().flat_map(aborted_blocks) {
            let block = self.entries.slice(first.ledger, first.entry.0..first.entry.0 + ABORTED_BLOCK);
            changes.push((Key::Aborted(first), Some(Value::Aborted(block))));
        }
    }

    /// Forgets the ledgers before `first`.
    pub(super) fn trim(&mut self, first: LedgerId, changes: &mut Vec<Change>) {
        if self.entries.first().is_some_and(|position| position.ledger < first) {
            let deleted = self.entries.ledgers().take_while(|(ledger, _)| *ledger < first);
            changes.extend(deleted.flat_map(aborted_blocks).map(|block| (Key::Aborted(block), None)));
            self.entries.remove_below(Position::new(first, EntryId(0)));
            self.first_known = first;
        }
    }
}

/// The changes that store these as a topic's only aborted entries in their ledgers.
pub fn stored(entries: &Holes) -> Vec<Change> {
    let mut changes = Vec::new();
    Aborted::default().add(entries, &mut changes);
    changes
}
