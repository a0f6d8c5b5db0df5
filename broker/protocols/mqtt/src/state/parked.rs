//! Parked messages: queued messages that were copied into rows, so that the log around them can be deleted.
//!
//! Each partition has a boundary. A queued message below it is parked, [moved](super::segments) or dropped, and the shard does not hold
//! the log there. Backlogs and flights refer to a message by its position in either case, so order is not affected.
//!
//! While a parked message is queued, the shard holds the log exactly from the boundary. That is always the index of a
//! committed message, because the floor passes aborted ones by itself. A floor above the boundary therefore shows that
//! a policy or an administrator has dropped the older messages.

use super::backlog::{FETCH_INDEXES_MAX, Position, name_of};
use super::rows::{Changes, PARKED, ParkedRow, index_of};
use super::segments::Segments;
use crate::format::{self, Summary};
use crate::log::{Batch, Floor, Stored};
use bytes::Bytes;
use roaring::RoaringTreemap;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// No message is added from this size on.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// About the memory that a message and its row take beyond the entry.
const OVERHEAD: usize = 200;
/// The size at which a read is complete.
const READ_BYTES: usize = 256 << 10;
/// Messages are parked if they hold at least this many times their number in the log.
const SPARSENESS_MIN: u64 = 16;

/// The messages that must be parked before a partition's boundary can move to `until`.
pub(crate) struct Plan {
    pub(crate) partition: u32,
    indexes: RoaringTreemap,
    until: u64,
    /// Its first message is in an abandoned queue.
    pub(crate) is_overdue: bool,
}

impl Plan {
    /// The indexes to read next.
    pub(crate) fn wanted(&self) -> Vec<u64> {
        self.indexes.iter().take(FETCH_INDEXES_MAX).collect()
    }
}

#[derive(Default)]
pub(crate) struct Parked {
    entries: BTreeMap<Position, Bytes>,
    /// The other queued messages below the boundaries.
    pub(crate) segments: Segments,
    bytes: usize,
    pub(super) boundaries: Vec<u64>,
    /// The highest boundaries that plans can reach.
    planned: Vec<u64>,
    /// The latest messages that the shard has matched since it was loaded.
    latest: Vec<u64>,
}

fn raise(indexes: &mut Vec<u64>, partition: u32, index: u64) {
    if index > index_of(indexes, partition) {
        indexes.resize(indexes.len().max(partition as usize + 1), 0);
        indexes[partition as usize] = index;
    }
}

impl Parked {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.segments.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(crate) fn boundary(&self, partition: u32) -> u64 {
        index_of(&self.boundaries, partition)
    }

    pub(crate) fn record_latest(&mut self, (partition, index): Position) {
        raise(&mut self.latest, partition, index);
    }

    /// The highest valid boundaries.
    pub(crate) fn latest(&self) -> Vec<u64> {
        self.latest.clone()
    }

    /// The first index that a new subscription may add to a backlog. Earlier messages would not be parked.
    pub(super) fn first_unplanned(&self, partition: u32) -> u64 {
        self.boundary(partition).max(index_of(&self.planned, partition))
    }

    pub(super) fn indexes(&self, partition: u32) -> RoaringTreemap {
        self.entries.range((partition, 0)..(partition + 1, 0)).map(|((_, index), _)| *index).collect()
    }

    /// The room that a message takes, if it is parked.
    pub(super) fn size_of(&self, position: Position) -> Option<usize> {
        self.entries.get(&position).map(|entry| entry.len() + OVERHEAD)
    }

    pub(super) fn insert(&mut self, row: ParkedRow) {
        self.bytes += row.entry.len() + OVERHEAD;
        if let Some(old) = self.entries.insert((row.partition, row.index), row.entry) {
            self.bytes -= old.len() + OVERHEAD;
        }
    }

    fn remove(&mut self, position: Position, changes: &mut Changes) {
        if let Some(entry) = self.entries.remove(&position) {
            self.bytes -= entry.len() + OVERHEAD;
            changes.delete(PARKED, &name_of(position));
        }
    }

    pub(super) fn clear(&mut self, changes: &mut Changes) {
        let Self { entries, mut segments, .. } = std::mem::take(self);
        entries.into_keys().for_each(|at| changes.delete(PARKED, &name_of(at)));
        segments.clear(changes);
        self.segments = segments;
    }

    /// Removes the messages that would have been dropped if they were still in the log.
    pub(crate) fn apply_floor(&mut self, partition: u32, floor: Floor, changes: &mut Changes) {
        let boundary = self.boundary(partition);
        self.segments.retain(partition, changes, |segment| {
            floor.index <= boundary && segment.newest_ms >= floor.time_ms
        });
        let is_expired =
            |entry: &Bytes| Summary::of(entry).is_some_and(|it| it.message.time_ms < floor.time_ms);
        let dropped: Vec<_> = self
            .entries
            .range((partition, 0)..(partition, boundary.max(floor.index)))
            .take_while(|(_, entry)| floor.index > boundary || is_expired(entry))
            .map(|(position, _)| *position)
            .collect();
        dropped.into_iter().for_each(|position| self.remove(position, changes));
    }

    /// Removes the messages that are not `queued`, and chooses those to park among the indexes `floor..until`.
    /// Dense messages stay in the log, unless the first is in an abandoned queue.
    pub(super) fn plan(
        &mut self,
        partition: u32,
        mut queued: RoaringTreemap,
        abandoned: &RoaringTreemap,
        Range { start: floor, end: mut until }: Range<u64>,
        overflow_from: Option<u64>,
        changes: &mut Changes,
    ) -> Plan {
        (self.indexes(partition) - &queued).iter().for_each(|index| self.remove((partition, index), changes));
        queued.remove_range(..floor.max(self.boundary(partition)));
        if let Some(from) = overflow_from.filter(|from| *from < until) {
            // An overflow range can start at an aborted message.
            queued.remove_range(from..);
            until = queued.max().unwrap_or(0);
        }
        queued.remove_range(until..);
        let is_overdue = queued.min().is_some_and(|first| abandoned.contains(first));
        if let Some(first) = queued.min().filter(|first| until - first < queued.len() * SPARSENESS_MIN)
            && !is_overdue
        {
            queued = RoaringTreemap::new();
            until = first;
        }
        raise(&mut self.planned, partition, until);
        Plan { partition, indexes: queued, until, is_overdue }
    }

    /// Parks the result of reading [`Plan::wanted`], as far as there is room.
    pub(crate) fn fill(&mut self, plan: &mut Plan, batch: &Batch, changes: &mut Changes) {
        for stored in &batch.messages {
            if self.is_full() {
                plan.indexes.remove_range(..stored.index);
                return;
            }
            let row = ParkedRow {
                partition: plan.partition,
                index: stored.index,
                entry: format::encode(&stored.message),
            };
            changes.put(PARKED, &name_of((row.partition, row.index)), &row);
            self.insert(row);
        }
        plan.indexes.remove_range(..batch.next);
    }

    /// Moves the boundary as far as a plan was carried out. The next checkpoint stores it.
    pub(crate) fn finish(&mut self, plan: &Plan) {
        raise(&mut self.boundaries, plan.partition, plan.indexes.min().unwrap_or(plan.until));
    }

    /// Keeps new subscriptions from adding messages below an index, because the queued ones are about to be moved.
    pub(super) fn plan_move(&mut self, (partition, until): Position) {
        raise(&mut self.planned, partition, until);
    }

    /// Moves a boundary to a committed message, after the queued ones before it were moved.
    pub(crate) fn finish_move(&mut self, (partition, until): Position) {
        raise(&mut self.boundaries, partition, until);
    }

    /// Like [`Self::read`], up to the index `last` of a segment with these messages.
    pub(crate) fn read_with(
        &self,
        partition: u32,
        indexes: &[u64],
        last: u64,
        moved: &[Arc<Stored>],
    ) -> Batch {
        let mut batch = self.read(partition, &indexes[..indexes.partition_point(|index| *index <= last)]);
        let is_wanted = |stored: &&Arc<Stored>| indexes.binary_search(&stored.index).is_ok();
        let from = moved.partition_point(|stored| Some(&stored.index) < indexes.first());
        let wanted = moved[from..].iter().take_while(|stored| stored.index < batch.next).filter(is_wanted);
        batch.messages.extend(Vec::from_iter(wanted.cloned()));
        batch.messages.sort_by_key(|stored| stored.index);
        batch.messages.dedup_by_key(|stored| stored.index);
        batch
    }

    /// Reads some of the ascending indexes that are below the boundary.
    pub(crate) fn read(&self, partition: u32, indexes: &[u64]) -> Batch {
        let mut batch = Batch { messages: Vec::new(), next: 0 };
        let mut bytes = 0;
        for &index in indexes {
            if index >= self.boundary(partition) || bytes >= READ_BYTES {
                break;
            }
            if let Some(message) = self.entries.get(&(partition, index)).and_then(format::decode) {
                bytes += message.size();
                batch.messages.push(Arc::new(Stored { index, message }));
            }
            batch.next = index + 1;
        }
        batch
    }
}
