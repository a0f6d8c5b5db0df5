//! Estimates the number of messages in a backlog without a read. Cursors count entries, and a batch is one entry.

use geminga_broker_storage::cursor::{AckState, Log};
use geminga_common::ids::{EntryId, Position};

/// A number of messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MessageEstimate {
    /// The number.
    pub messages: u64,
    /// If false, it assumes batches of the mean size, or ignores a filter.
    pub is_exact: bool,
}

impl MessageEstimate {
    /// `messages_from` counts from a position to the end of the log, and is exact for the start of a ledger.
    pub fn of_backlog(
        acks: &AckState,
        log: &impl Log,
        is_filtered: bool,
        messages_from: impl Fn(Position) -> u64,
    ) -> Self {
        let backlog = acks.backlog(log);
        let floor = log.settle(acks.floor());
        if backlog == 0 {
            return Self { messages: 0, is_exact: true };
        }
        let batches = acks.acked().batches.range(floor..).filter_map(|(at, _)| acks.unacked_in_batch(*at));
        let (whole, in_batches) =
            batches.fold((backlog, 0), |(whole, sum), left| (whole.saturating_sub(1), sum + u64::from(left)));
        let entries = log.entries_between(floor, log.end());
        let in_whole = u128::from(whole) * u128::from(messages_from(floor)) / u128::from(entries);
        let is_unbatched = messages_from(Position::new(floor.ledger, EntryId(0))) == floor.entry.0 + entries;
        let is_whole_ledgers = floor.entry.0 == 0 && whole == entries;
        Self {
            messages: in_whole as u64 + in_batches,
            is_exact: !is_filtered && (is_unbatched || is_whole_ledgers),
        }
    }
}
