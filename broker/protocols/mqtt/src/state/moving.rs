//! Chooses the messages to move to [segments](super::segments), and those that a compaction of the segments keeps.

use super::backlog::{FETCH_INDEXES_MAX, Position};
use super::groups::filter_of;
use super::offline::queues;
use super::rows::SegmentRow;
use super::shard::ShardState;
use super::trie::Trie;
use crate::log::Stored;
use roaring::RoaringTreemap;
use std::ops::Range;

/// The messages of a partition that queues need. Below the planned boundary that set only shrinks, so a copy stays valid
/// without the shard's lock.
pub(crate) struct Needs {
    listed: RoaringTreemap,
    /// The filters of the queues that have an overflow range, each with that range.
    filters: Trie<Range<u64>>,
    /// Sorted by their starts.
    overflows: Vec<Range<u64>>,
}

impl Needs {
    /// Also writes a checkpoint, so that no recovery brings back a queue that needs other messages.
    pub(crate) fn of(state: &mut ShardState, partition: u32) -> Self {
        state.checkpoint();
        let sessions = state.sessions.by_key.values().filter_map(|session| {
            let range = session.backlog.overflow(partition)?;
            let queueing = session.subscriptions.all().iter().filter(|it| it.qos > 0 && !it.is_shared());
            Some((range, queueing.map(|subscription| &*subscription.filter).collect()))
        });
        let groups = state.groups.by_key.values();
        let groups = groups
            .filter_map(|group| Some((group.backlog.overflow(partition)?, vec![filter_of(&group.name)])));
        let mut needs =
            Self { listed: state.queued(partition), filters: Trie::default(), overflows: Vec::new() };
        for (key, (range, filters)) in (0..).zip(sessions.chain(groups)) {
            filters.into_iter().for_each(|filter| needs.filters.insert(filter, key, range.clone()));
            needs.overflows.push(range);
        }
        needs.overflows.sort_by_key(|range| range.start);
        needs
    }

    pub(crate) fn contains(&self, stored: &Stored) -> bool {
        let is_match = || {
            let mut found = Vec::new();
            self.filters.find(&stored.message.topic, &mut found);
            found.iter().any(|(_, range)| range.contains(&stored.index))
        };
        self.listed.contains(stored.index) || (stored.message.qos > 0 && is_match())
    }

    /// The next indexes of a range that must be read. Empty if there are none.
    pub(crate) fn candidates(&self, range: Range<u64>) -> Vec<u64> {
        let overflow = self.overflows.iter().find(|overflow| overflow.end > range.start);
        let overflow =
            overflow.map_or(range.end..range.end, |overflow| overflow.start.max(range.start)..overflow.end);
        let passed = range.start.checked_sub(1).map_or(0, |last| self.listed.rank(last));
        let listed =
            (passed..).map_while(|nth| self.listed.select(nth)).take_while(|index| *index < overflow.start);
        listed
            .chain(overflow.clone())
            .take_while(|index| *index < range.end)
            .take(FETCH_INDEXES_MAX)
            .collect()
    }
}

/// Whether a queue holds too much of the log.
pub(crate) fn is_due(state: &ShardState) -> bool {
    queues(state).any(|(_, backlog)| backlog.must_move)
}

/// Where the log's first overflow range for a connected client starts. Moving messages beyond it would free nothing.
pub(crate) fn first_in_use(state: &ShardState, partition: u32) -> Option<u64> {
    let connected = queues(state).filter(|(_, backlog)| backlog.is_connected());
    connected.filter_map(|(_, backlog)| Some(backlog.overflow(partition)?.start)).min()
}

/// Starts to move a partition's queued messages below a committed one. Returns the boundary from which they are in the log.
pub(crate) fn begin(state: &mut ShardState, until: Position) -> (u64, Needs) {
    state.parked.plan_move(until);
    (state.parked.boundary(until.0), Needs::of(state, until.0))
}

/// Adds a durable segment, if any, and moves the boundary to the committed message `until`.
pub(crate) fn advance(state: &mut ShardState, segment: Option<SegmentRow>, until: Position) {
    if let Some(segment) = segment {
        state.progress.added_bytes += segment.bytes;
        state.parked.segments.insert(segment, &mut state.changes);
    }
    state.parked.finish_move(until);
}

/// One old segment keeps all later ones in storage, and one message its whole segment. So they are written again once they may
/// have doubled, and have grown by `bytes_min`.
pub(crate) fn needs_compaction(state: &ShardState, bytes_min: u64) -> bool {
    !state.parked.segments.is_empty()
        && state.progress.added_bytes > state.progress.compacted_bytes.max(bytes_min)
}

pub(crate) fn finish_compaction(state: &mut ShardState) {
    state.progress.compacted_bytes = state.parked.segments.bytes();
    state.progress.added_bytes = 0;
}
