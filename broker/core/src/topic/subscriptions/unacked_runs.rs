//! Describes a backlog as runs of entries, so that its messages can be counted without reading all of them.

use super::admin::not_found;
use super::subscription::Subscription;
use super::table::Subscriptions;
use crate::error::TopicError;
use crate::message_estimate::MessageEstimate;
use crate::topic::state::TopicState;
use geminga_bookie_client::entry::Header;
use geminga_broker_storage::cursor::{AckState, Log};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeMap, BTreeSet};

/// The most runs, and the most partly acknowledged batches, in one answer.
const RUNS_MAX: usize = 1000;

/// Selects the oldest part of a backlog. The default selects all of it.
#[derive(Clone, Copy, Debug, Default)]
pub struct BacklogRange {
    /// The first message that is not selected: its entry, and its index in the batch.
    pub before: Option<(Position, u32)>,
    /// The most entries to select.
    pub entries: Option<u64>,
}

/// The unacknowledged entries in a [`BacklogRange`].
#[derive(Clone, Debug, Default)]
pub struct UnackedRuns {
    /// The first and last entry of each run of consecutive entries, ascending.
    pub runs: Vec<(Position, Position)>,
    /// The number of entries in the runs.
    pub entries: u64,
    /// The partly acknowledged batches in the runs, each with its number of unacknowledged messages.
    pub partly_acked: Vec<(Position, u32)>,
    /// The unacknowledged messages that precede the end of the range within its batch. No run includes them.
    pub in_last_batch: u32,
    /// Whether the list stops before the end of the range, because the backlog is too fragmented.
    pub is_cut: bool,
    /// Whether the subscription has a filter, which may reject some of the messages.
    pub is_filtered: bool,
}

fn is_filtered(sub: &Subscription) -> bool {
    sub.filtering.as_ref().is_some_and(|it| it.drops_messages())
}

pub(super) fn estimate(sub: &Subscription, topic: &TopicState) -> MessageEstimate {
    let log = &topic.log;
    MessageEstimate::of_backlog(&sub.acks, log, is_filtered(sub), |from| {
        log.messages_between(from, log.end())
    })
}

pub(in crate::topic) fn list(
    subs: &Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    range: BacklogRange,
) -> Result<UnackedRuns, TopicError> {
    let sub = subs.get(name).ok_or_else(|| not_found(name))?;
    Ok(UnackedRuns {
        is_filtered: is_filtered(sub),
        ..UnackedRuns::of(&sub.acks, &topic.log, |at| topic.log.previous_position(at), range)
    })
}

impl UnackedRuns {
    /// The entries whose headers [`Self::messages`] needs.
    #[must_use]
    pub fn entries_to_read(&self) -> BTreeSet<Position> {
        let ends = self.runs.iter().flat_map(|(first, last)| [*first, *last]);
        ends.chain(self.partly_acked.iter().map(|(at, _)| *at)).collect()
    }

    /// The number of unacknowledged messages, without regard to a filter.
    #[must_use]
    pub fn messages(&self, headers: &BTreeMap<Position, Header>) -> u64 {
        let between = |first: &Position, last: &Position| {
            let end = headers[last].first_index.0 + u64::from(headers[last].messages);
            end.saturating_sub(headers[first].first_index.0)
        };
        let acked = self.partly_acked.iter().map(|(at, left)| between(at, at).saturating_sub((*left).into()));
        let in_runs: u64 = self.runs.iter().map(|(first, last)| between(first, last)).sum();
        in_runs.saturating_sub(acked.sum()) + u64::from(self.in_last_batch)
    }

    pub(crate) fn of(
        acks: &AckState,
        log: &impl Log,
        previous: impl Fn(Position) -> Option<Position>,
        range: BacklogRange,
    ) -> Self {
        let (end, index) = range.before.unwrap_or((log.end(), 0));
        let mut found = UnackedRuns::default();
        let mut from = acks.floor();
        let limit = range.entries.unwrap_or(u64::MAX);
        while let Some(run) = acks.next_unacked_run(from, end, limit - found.entries, log) {
            let mut run_last = run.last();
            let mut entries = run.entries;
            // The rest is one run, and the ledgers within it need not be in memory.
            if range.entries.is_none()
                && acks.last_touched() < Some(run.first)
                && let Some(last) = previous(end)
            {
                run_last = last;
                entries = log.entries_between(run.first, end);
            } else if !log.is_listed(run.first) {
                return Self { is_cut: true, ..found };
            }
            let batches = acks.acked().batches.range(run.first..=run.last());
            let batches: Vec<_> = batches
                .take(RUNS_MAX + 1)
                .filter_map(|(at, _)| Some((*at, acks.unacked_in_batch(*at)?)))
                .collect();
            if found.runs.len() == RUNS_MAX || found.partly_acked.len() + batches.len() > RUNS_MAX {
                return Self { is_cut: true, ..found };
            }
            match found.runs.last_mut() {
                // Message indexes continue across ledgers, so a run can too.
                Some((_, last)) if acks.acked_entries_between(*last, run.first, log) == 0 => *last = run_last,
                _ => found.runs.push((run.first, run_last)),
            }
            found.partly_acked.extend(batches);
            found.entries += entries;
            from = log.next(run_last);
        }
        if found.entries < limit && acks.next_unacked(end, log) == Some(end) {
            let unacked = |word: (usize, &u64)| {
                let bits = index.saturating_sub(word.0 as u32 * 64);
                (word.1 & 1_u64.checked_shl(bits).map_or(u64::MAX, |bit| bit - 1)).count_ones()
            };
            found.in_last_batch =
                acks.remaining(end).map_or(index, |set| set.iter().enumerate().map(unacked).sum());
        }
        found
    }
}
