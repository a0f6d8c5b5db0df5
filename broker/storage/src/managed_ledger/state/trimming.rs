//! Decides which ledgers retention removes, and finds the positions at which limits of time and size cut a topic.

use super::{Segment, State};
use crate::managed_ledger::config::Retention;
use crate::managed_ledger::history::Wanted;
use geminga_common::ids::{EntryId, LedgerId, Position};

impl State {
    /// The closed ledgers that trimming may remove. A terminated topic keeps its last ledger, as in Pulsar.
    fn trimmable(&self) -> &[Segment] {
        &self.segments()[..self.segments().len().saturating_sub(usize::from(self.terminated))]
    }

    /// How many of the oldest ledgers in memory to trim, at most `max`. A ledger qualifies if it lies entirely
    /// below `floor` and retention does not keep it. `floor` is the lowest position that a cursor needs
    /// according to its *persisted* state. `None` means that there are no cursors, so everything counts as
    /// consumed.
    #[must_use]
    pub fn trim_choice(
        &self,
        floor: Option<Position>,
        retention: Retention,
        now_ms: u64,
        max: usize,
    ) -> usize {
        self.segments().iter().take(max).take_while(|it| self.may_trim(it, floor, retention, now_ms)).count()
    }

    pub(in crate::managed_ledger) fn may_trim(
        &self,
        segment: &Segment,
        floor: Option<Position>,
        retention: Retention,
        now_ms: u64,
    ) -> bool {
        let consumed = floor.is_none_or(|f| Position::new(segment.id(), segment.last()) < f);
        let old = retention.time_ms.is_some_and(|t| now_ms.saturating_sub(segment.closed_ms) >= t);
        let over =
            retention.size_bytes.is_some_and(|s| self.totals().1 - self.since_start(segment.after()).1 >= s);
        consumed && (old || over) && self.trimmable().last().is_some_and(|last| segment.id() <= last.id())
    }

    /// When the first closed ledger can be trimmed, in ms since 1970. Returns `None` if the passing of time
    /// alone will not make it trimmable. See [`Self::trim_choice`] for `floor`.
    #[must_use]
    pub fn next_trim_ms(&self, floor: Option<Position>, retention: Retention, now_ms: u64) -> Option<u64> {
        let first = self.trimmable().first()?;
        if self.trim_choice(floor, retention, now_ms, 1) > 0 {
            return Some(now_ms);
        }
        let consumed = floor.is_none_or(|f| Position::new(first.id(), first.last()) < f);
        retention.time_ms.filter(|_| consumed).map(|time| first.closed_ms.saturating_add(time))
    }

    /// The total bytes before the byte that is `bytes` before the end.
    pub(in crate::managed_ledger) fn byte_leaving(&self, bytes: u64) -> u64 {
        self.list.start().bytes + self.totals().1.saturating_sub(bytes)
    }

    /// The ledger of a result of [`Self::byte_leaving`], and the offset in it. In a gap, the ledger before that.
    pub(in crate::managed_ledger) fn locate_byte(&self, byte: u64) -> (LedgerId, u64) {
        let after = self.segments().partition_point(|segment| segment.before.bytes <= byte);
        match (self.open_with_entries().zip(byte.checked_sub(self.list.end().bytes)), after.checked_sub(1)) {
            (Some((open, offset)), _) => (open.id, offset),
            (None, Some(nth)) => (self.segments()[nth].id(), byte - self.segments()[nth].before.bytes),
            (None, None) => (self.first().ledger, 0),
        }
    }

    /// The timestamp of the first entry of the ledger that holds `at` or the next entry; in a gap, an earlier one.
    #[must_use]
    pub fn ledger_start_ms(&self, at: Position) -> Option<u64> {
        let ledger = self.clamp(at).ledger;
        let earlier = || self.list.gap(Wanted::Ledger(ledger)).map(|(before, _)| before);
        let closed = self.segment(ledger).or_else(earlier).map(|it| it.first_publish_ms);
        closed.or_else(|| self.open.as_ref()?.first_publish_ms)
    }

    /// The first position that is at most `bytes` from the end. Within a ledger, it is estimated from the
    /// mean entry size.
    #[must_use]
    pub fn position_leaving(&self, bytes: u64) -> Position {
        let (ledger, offset) = self.locate_byte(self.byte_leaving(bytes));
        let open = || self.open_with_entries().map(|open| (open.confirmed_bytes, open.confirmed));
        let Some((bytes, entries)) = self.segment(ledger).map(|s| (s.bytes(), s.entries())).or_else(open)
        else {
            return self.end();
        };
        let entry = (u128::from(offset.min(bytes)) * u128::from(entries)).div_ceil(u128::from(bytes.max(1)));
        let to = Position::new(ledger, EntryId(entry as u64));
        self.clamp(to)
    }
}
