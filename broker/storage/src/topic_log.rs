//! Implements the cursors' view of a topic, [`Log`], for [`ManagedLedger`] and for a stored [`State`].

use crate::cursor::{Log, Span};
use crate::managed_ledger::ManagedLedger;
use crate::managed_ledger::state::State;
use geminga_common::ids::{LedgerId, Position};

impl Log for ManagedLedger {
    fn span_from(&self, from: LedgerId) -> Option<Span> {
        self.entries_from(from).map(|(ledger, entries)| Span { ledger, entries })
    }

    fn end(&self) -> Position {
        self.end_position()
    }

    fn entries_between(&self, from: Position, to: Position) -> u64 {
        ManagedLedger::entries_between(self, from, to)
    }
}

impl Log for State {
    fn span_from(&self, from: LedgerId) -> Option<Span> {
        self.entries_from(from).map(|(ledger, entries)| Span { ledger, entries })
    }

    fn end(&self) -> Position {
        State::end(self)
    }

    fn entries_between(&self, from: Position, to: Position) -> u64 {
        self.rank(to).0.saturating_sub(self.rank(from).0)
    }
}
