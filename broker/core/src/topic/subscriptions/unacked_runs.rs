//! Describes a backlog as runs of entries, so that its messages can be counted without reading all of them.

use super::admin::not_found;
use super::table::Subscriptions;
use crate::error::TopicError;
use crate::topic::state::TopicState;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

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
}

pub(in crate::topic) fn list(
    subs: &Subscriptions,
    topic: &TopicState,
    name: &SubscriptionName,
    range: BacklogRange,
) -> Result<UnackedRuns, TopicError> {
    let (acks, log) = (&subs.get(name).ok_or_else(|| not_found(name))?.acks, &topic.log);
    let (end, index) = range.before.unwrap_or((log.end(), 0));
    let (mut found, mut from, limit) =
        (UnackedRuns::default(), acks.floor(), range.entries.unwrap_or(u64::MAX));
    while let Some(run) = acks.next_unacked_run(from, end, limit - found.entries, log) {
        let batches = acks.acked().batches.range(run.first..=run.last());
        let batches: Vec<_> = batches
            .take(RUNS_MAX + 1)
            .filter_map(|(at, _)| Some((*at, acks.unacked_in_batch(*at)?)))
            .collect();
        if found.runs.len() == RUNS_MAX || found.partly_acked.len() + batches.len() > RUNS_MAX {
            return Ok(UnackedRuns { is_cut: true, ..found });
        }
        match found.runs.last_mut() {
            // Message indexes continue across ledgers, so a run can too.
            Some((_, last)) if acks.acked_entries_between(*last, run.first, log) == 0 => *last = run.last(),
            _ => found.runs.push((run.first, run.last())),
        }
        found.partly_acked.extend(batches);
        found.entries += run.entries;
        from = log.next(run.last());
    }
    if found.entries < limit && acks.next_unacked(end, log) == Some(end) {
        let unacked = |word: (usize, &u64)| {
            let bits = index.saturating_sub(word.0 as u32 * 64);
            (word.1 & 1_u64.checked_shl(bits).map_or(u64::MAX, |bit| bit - 1)).count_ones()
        };
        found.in_last_batch =
            acks.remaining(end).map_or(index, |set| set.iter().enumerate().map(unacked).sum());
    }
    Ok(found)
}
