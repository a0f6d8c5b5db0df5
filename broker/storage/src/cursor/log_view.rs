//! [`Log`]: the view of a topic's ledgers that cursors need to step across ledger boundaries. The managed
//! ledger implements it.
//!
//! A *slot* is a position that holds an entry or will hold the next one. Entry ids are dense, so a ledger
//! with n entries has the slots 0..n. The position after a ledger's last entry stops being a slot once a
//! later ledger holds entries, and [`Log::settle`] then maps it to that ledger's start. Both forms bound the
//! same entries, so a stored floor needs no rewrite after a rollover.

pub use crate::span::Span;
use geminga_common::ids::{EntryId, LedgerId, Position};

/// A topic's entries as cursors see them.
pub trait Log {
    /// The first non-empty ledger with an id of at least `from`. Trimmed ledgers are omitted. In the open
    /// ledger, only durable entries count. For an id that is not listed in memory, the result has that id and
    /// [`Span::UNKNOWN`] entries.
    fn span_from(&self, from: LedgerId) -> Option<Span>;

    /// The position that the next entry will get. It is above every existing entry.
    fn end(&self) -> Position;

    /// The first position at or after `p` that holds an entry or will hold the next one. Positions at or
    /// above [`Log::end`] are returned unchanged.
    fn settle(&self, p: Position) -> Position {
        match self.span_from(p.ledger) {
            Some(span) if span.ledger > p.ledger => start_of(span),
            Some(span) if p.entry.0 < span.entries => p,
            Some(span) => self.span_from(span.ledger.next()).map_or(p, start_of),
            None => p,
        }
    }

    /// The position after the entry `p`, across ledger boundaries. `p` must hold an entry.
    fn next(&self, p: Position) -> Position {
        self.settle(Position::new(p.ledger, p.entry.next()))
    }

    /// Whether `p` holds an entry. Safe for any position that a client sends.
    fn holds(&self, p: Position) -> bool {
        self.span_from(p.ledger).is_some_and(|span| span.ledger == p.ledger && p.entry.0 < span.entries)
    }

    /// Whether it is known how many entries the ledger of `p` has.
    fn is_listed(&self, p: Position) -> bool {
        self.span_from(p.ledger).is_none_or(|span| span.entries != Span::UNKNOWN)
    }

    /// The number of entries in `from..to`.
    fn entries_between(&self, from: Position, to: Position) -> u64 {
        let mut entries = 0;
        let mut at = from;
        while at < to {
            let Some(span) = self.span_from(at.ledger) else { break };
            if span.ledger > at.ledger {
                at = start_of(span);
                continue;
            }
            let stop = if to.ledger == span.ledger { to.entry.0.min(span.entries) } else { span.entries };
            entries += stop.saturating_sub(at.entry.0);
            at = start_after(span);
        }
        entries
    }

    /// The position `entries` entries after `from`, at most [`Log::end`].
    fn skip(&self, from: Position, entries: u64) -> Position {
        let mut left = entries;
        let mut at = self.settle(from);
        while left > 0 {
            let Some(span) = self.span_from(at.ledger) else { break };
            if span.ledger > at.ledger {
                at = start_of(span);
                continue;
            }
            let here = span.entries.saturating_sub(at.entry.0);
            if left < here {
                return Position::new(at.ledger, EntryId(at.entry.0 + left));
            }
            left -= here;
            let after = Position::new(at.ledger, EntryId(at.entry.0 + here));
            at = self.settle(after);
            if at == after {
                break; // the last entry there is
            }
        }
        at
    }
}

fn start_of(span: Span) -> Position {
    Position::new(span.ledger, EntryId(0))
}

fn start_after(span: Span) -> Position {
    Position::new(span.ledger.next(), EntryId(0))
}
