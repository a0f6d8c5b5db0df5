//! The messages that wait for a session or a shared subscription.
//!
//! A partition's messages are in three consecutive tiers: loaded in memory, listed in a bitmap of indexes, and in
//! an overflow range of the log that must be matched again. The state is therefore bounded, but the backlog is not.

use super::rows::{BacklogRow, PartitionRow, index_of};
use crate::log::{Batch, Floor, Stored};
use crate::packet::encode::Envelope;
use roaring::RoaringTreemap;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// New messages are kept in memory up to this size.
const LOADED_BYTES_MAX: usize = 256 << 10;
/// New messages are listed in the bitmaps up to this number.
const LISTED_MAX: u64 = 4096;
pub(super) const FETCH_INDEXES_MAX: usize = 1024;
/// The most indexes that the reads of all partitions together ask for.
const FETCH_TOTAL_MAX: usize = 4096;

/// A partition and an index.
pub(crate) type Position = (u32, u64);
/// A partition with ascending indexes to read.
pub(crate) type Wanted = (u32, Vec<u64>);
/// A read with its result.
pub(crate) type Fetched = (Wanted, Batch);

/// The name of the row for a position.
pub(super) fn name_of((partition, index): Position) -> String {
    format!("{partition}/{index}")
}

pub(super) struct Loaded {
    pub(super) partition: u32,
    pub(super) stored: Arc<Stored>,
    pub(super) envelope: Envelope,
}

impl Loaded {
    pub(super) fn position(&self) -> Position {
        (self.partition, self.stored.index)
    }
}

#[derive(Default)]
struct Partition {
    listed: RoaringTreemap,
    overflow_from: Option<u64>,
    /// The matches in the overflow range, for statistics only.
    overflow_count: u64,
    /// The index after the last match. It makes the replay after a recovery idempotent.
    end: u64,
    /// The index after the last message that has left the backlog.
    sent: u64,
}

impl Partition {
    fn unloaded(&self) -> impl Iterator<Item = u64> {
        self.listed.iter().chain(self.overflow_from.unwrap_or(self.end)..self.end)
    }

    fn first_unloaded(&self) -> Option<u64> {
        self.listed.min().or(self.overflow_from)
    }

    fn skip_overflow_to(&mut self, index: u64) {
        self.overflow_from = self.overflow_from.map(|from| from.max(index)).filter(|from| *from < self.end);
        if self.overflow_from.is_none() {
            self.overflow_count = 0;
        }
    }
}

/// The answered part of a partition's read.
struct Run {
    number: u32,
    /// The messages in it that match and are not loaded yet.
    matches: VecDeque<Loaded>,
    end: u64,
}

#[derive(Default)]
pub(super) struct Backlog {
    partitions: Vec<Partition>,
    loaded: VecDeque<Loaded>,
    loaded_bytes: usize,
    /// While a client is connected, the first indexes that it may receive with QoS 0.
    live_from: Option<Vec<u64>>,
    /// The size and the number of the messages that were offered and not sent. They give the average size.
    sized_bytes: u64,
    sized_messages: u64,
    /// It is offline and holds too much of the log, but its own messages are within the limit.
    pub(super) must_move: bool,
    /// Its clients have been offline for so long that it may no longer hold the log.
    pub(super) is_abandoned: bool,
    /// It is abandoned because it has exceeded the limit in bytes. That lasts until a client connects.
    pub(super) is_oversized: bool,
    /// Messages were dropped since it was abandoned, so no further ones are listed.
    pub(super) is_full: bool,
}

/// The run whose first message is loaded next. `heads` has the first index of each partition that may still be loaded.
fn next_run(runs: &[Run], heads: &[u64]) -> Option<usize> {
    let fronts =
        || runs.iter().enumerate().filter_map(|(nth, run)| Some((nth, &run.matches.front()?.stored.message)));
    let head = |partition: usize| heads.get(partition).copied().unwrap_or(u64::MAX);
    let ready = fronts().filter(|(_, message)| message.after.unreached(head).next().is_none());
    // Only in a restored log can all messages wait for each other. `shard::fronts` has the reason.
    let break_cycle = || {
        let is_cycle = fronts().count() == heads.iter().filter(|head| **head != u64::MAX).count();
        fronts().filter(|_| is_cycle).min_by_key(|(_, message)| message.time_ms)
    };
    ready.min_by_key(|(_, message)| message.time_ms).or_else(break_cycle).map(|(nth, _)| nth)
}

impl Backlog {
    fn partition(&mut self, partition: u32) -> &mut Partition {
        let at = partition as usize;
        if at >= self.partitions.len() {
            self.partitions.resize_with(at + 1, Partition::default);
        }
        &mut self.partitions[at]
    }

    pub(super) fn connect(&mut self, live_from: Vec<u64>) {
        self.live_from.get_or_insert(live_from);
        self.must_move = false;
        self.is_abandoned = false;
        self.is_oversized = false;
        self.is_full = false;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.live_from.is_some()
    }

    pub(super) fn disconnect(&mut self) {
        self.live_from = None;
        self.unload();
    }

    /// Frees the loaded messages. They are read and matched again when they are needed.
    pub(super) fn unload(&mut self) {
        self.loaded_bytes = 0;
        for message in std::mem::take(&mut self.loaded) {
            if self.wants(&message) {
                self.requeue(message.position());
            }
        }
    }

    pub(super) fn requeue(&mut self, (partition, index): Position) {
        self.partition(partition).listed.insert(index);
    }

    fn wants(&self, message: &Loaded) -> bool {
        message.envelope.qos > 0
            || self
                .live_from
                .as_ref()
                .is_some_and(|from| message.stored.index >= index_of(from, message.partition))
    }

    /// Adds a message from the tail of the log, and returns whether the backlog has changed.
    pub(super) fn offer(&mut self, message: Loaded) -> bool {
        let (number, index) = message.position();
        if !self.wants(&message) || index < self.partition(number).end {
            return false;
        }
        self.partition(number).end = index + 1;
        self.sized_bytes += message.stored.message.stored_size();
        self.sized_messages += 1;
        if self.live_from.is_some()
            && self.loaded_bytes < LOADED_BYTES_MAX
            && self.first_unloaded().next().is_none()
        {
            self.load(message);
            return true;
        }
        let may_list = self.may_list();
        let partition = self.partition(number);
        if may_list && partition.overflow_from.is_none() {
            partition.listed.insert(index);
        } else {
            partition.overflow_from.get_or_insert(index);
            partition.overflow_count += 1;
        }
        true
    }

    fn may_list(&self) -> bool {
        !self.is_full && self.partitions.iter().map(|it| it.listed.len()).sum::<u64>() < LISTED_MAX
    }

    /// Adds a range that the shard has already matched, for a new subscription. Returns the index from which that
    /// was possible without reordering.
    pub(super) fn match_again(&mut self, partition: u32, range: Range<u64>) -> u64 {
        let partition = self.partition(partition);
        let start = range.start.max(partition.overflow_from.unwrap_or(partition.end));
        if start < range.end {
            partition.overflow_from.get_or_insert(start);
            partition.end = partition.end.max(range.end);
        }
        start
    }

    fn load(&mut self, message: Loaded) {
        self.loaded_bytes += message.stored.message.size();
        self.loaded.push_back(message);
    }

    pub(super) fn front(&self) -> Option<&Loaded> {
        self.loaded.front()
    }

    pub(super) fn pop(&mut self) -> Option<Loaded> {
        let message = self.loaded.pop_front()?;
        self.loaded_bytes -= message.stored.message.size();
        self.sized_messages = self.sized_messages.saturating_sub(1);
        let rest = self.sized_bytes.saturating_sub(message.stored.message.stored_size());
        self.sized_bytes = if self.sized_messages == 0 { 0 } else { rest };
        self.partition(message.partition).sent = message.stored.index + 1;
        if self.loaded.is_empty() {
            self.loaded.shrink_to(4);
        }
        Some(message)
    }

    fn first_unloaded(&self) -> impl Iterator<Item = Position> {
        (0..).zip(&self.partitions).filter_map(|(number, it)| Some((number, it.first_unloaded()?)))
    }

    /// About the bytes of the log that it keeps, up to the indexes `ends`. Messages below a floor are parked.
    pub(super) fn held_bytes(&self, floors: &[Floor], ends: &[u64]) -> u64 {
        let held = |((partition, floor), end): ((&Partition, &Floor), &u64)| {
            let parked = floor.index.checked_sub(1).map_or(0, |last| partition.listed.rank(last));
            let overflow_from = partition.overflow_from.filter(|_| partition.end > floor.index);
            let first = partition.listed.select(parked).or(overflow_from)?;
            Some(end.saturating_sub(first.max(floor.index)).saturating_mul(floor.message_bytes))
        };
        self.partitions.iter().zip(floors).zip(ends).filter_map(held).sum()
    }

    /// About the bytes of its own messages. Those that release 0.4 has queued have the average size of the log's.
    pub(super) fn own_bytes(&self, floors: &[Floor]) -> u64 {
        let of_log =
            || floors.iter().map(|floor| floor.message_bytes).filter(|bytes| *bytes > 0).min().unwrap_or(0);
        self.count().saturating_mul(self.sized_bytes.checked_div(self.sized_messages).unwrap_or_else(of_log))
    }

    /// A partition's overflow range.
    pub(super) fn overflow(&self, number: u32) -> Option<Range<u64>> {
        let partition = self.partitions.get(number as usize)?;
        Some(partition.overflow_from?..partition.end)
    }

    /// Positions that include the oldest message of each partition.
    pub(super) fn oldest(&self) -> impl Iterator<Item = Position> {
        self.loaded.iter().map(Loaded::position).chain(self.first_unloaded())
    }

    /// Whether the next message is below these indexes. If none is loaded, whether it may be.
    pub(super) fn continues_below(&self, indexes: &[u64]) -> bool {
        let is_below = |(partition, index)| index < index_of(indexes, partition);
        self.front().map_or_else(|| self.first_unloaded().any(is_below), |next| is_below(next.position()))
    }

    pub(super) fn needs_fetch(&self) -> bool {
        self.loaded.is_empty() && self.first_unloaded().next().is_some()
    }

    /// The reads whose results [`Self::fill`] needs next.
    pub(super) fn wanted(&self) -> Option<Vec<Wanted>> {
        let count = (FETCH_TOTAL_MAX / self.first_unloaded().count().max(1)).min(FETCH_INDEXES_MAX);
        let read = |(number, _): Position| {
            (number, self.partitions[number as usize].unloaded().take(count).collect())
        };
        self.needs_fetch().then(|| self.first_unloaded().map(read).collect())
    }

    fn run(
        &mut self,
        ((number, indexes), batch): Fetched,
        matcher: impl Fn(u32, &Stored) -> Option<Envelope>,
    ) -> Option<Run> {
        // A requeue during the read can have put other indexes first.
        let answered = self
            .partition(number)
            .unloaded()
            .zip(indexes)
            .take_while(|(now, asked)| now == asked && *asked < batch.next);
        let end = answered.last()?.0 + 1;
        let load = |stored: Arc<Stored>| {
            Some(Loaded { partition: number, envelope: matcher(number, &stored)?, stored })
        };
        Some(Run {
            number,
            matches: batch.messages.into_iter().take_while(|it| it.index < end).filter_map(load).collect(),
            end,
        })
    }

    /// The first index of a run's partition that may still be loaded.
    fn head(&self, run: &Run) -> u64 {
        let later = || self.partitions[run.number as usize].unloaded().find(|index| *index >= run.end);
        run.matches.front().map(|it| it.stored.index).or_else(later).unwrap_or(u64::MAX)
    }

    /// Loads the fetched messages that still match, each after those that it follows, and otherwise by time of arrival.
    /// One that may follow a message that was not fetched is read again later.
    pub(super) fn fill(&mut self, fetched: Vec<Fetched>, matcher: impl Fn(u32, &Stored) -> Option<Envelope>) {
        let mut runs: Vec<_> = fetched.into_iter().filter_map(|it| self.run(it, &matcher)).collect();
        let mut heads: Vec<_> =
            self.partitions.iter().map(|it| it.first_unloaded().unwrap_or(u64::MAX)).collect();
        runs.iter().for_each(|run| heads[run.number as usize] = self.head(run));
        while let Some(next) = next_run(&runs, &heads) {
            let run = &mut runs[next];
            let Some(message) = run.matches.pop_front() else { break };
            heads[run.number as usize] = self.head(run);
            let partition = self.partition(run.number);
            if !partition.listed.contains(message.stored.index) {
                partition.overflow_count = partition.overflow_count.saturating_sub(1);
            }
            if self.wants(&message) {
                self.load(message);
            }
        }
        for run in runs {
            let partition = self.partition(run.number);
            let end = run.matches.front().map_or(run.end, |it| it.stored.index);
            partition.listed.remove_range(..end);
            partition.skip_overflow_to(end);
        }
    }

    /// Removes a partition's unloaded messages below an index, unless they are parked. Returns whether there were any.
    pub(super) fn drop_below(&mut self, (number, floor): Position, parked: &RoaringTreemap) -> bool {
        let is_affected = |it: &&mut Partition| it.first_unloaded().is_some_and(|first| first < floor);
        let Some(partition) = self.partitions.get_mut(number as usize).filter(is_affected) else {
            return false;
        };
        let mut dropped = &partition.listed - parked;
        dropped.remove_range(floor..);
        let had_any = !dropped.is_empty() || partition.overflow_from.is_some_and(|from| from < floor);
        partition.listed -= dropped;
        partition.skip_overflow_to(floor);
        partition.overflow_count = partition.overflow_count.min(partition.end.saturating_sub(floor));
        self.is_full &= !had_any;
        had_any
    }

    pub(super) fn listed(&self) -> impl Iterator<Item = Position> {
        (0..)
            .zip(&self.partitions)
            .flat_map(|(number, it)| it.listed.iter().map(move |index| (number, index)))
    }

    /// Whether it has an overflow range that the bitmaps have no room for.
    pub(super) fn has_excess(&self) -> bool {
        self.partitions.iter().any(|it| it.overflow_from.is_some())
            && (self.is_full || self.count() >= LISTED_MAX)
    }

    /// Removes the overflow ranges, and each partition's listed messages from an index on.
    pub(super) fn truncate(&mut self, end_of: impl Fn(u32) -> u64) {
        for (number, partition) in (0..).zip(&mut self.partitions) {
            partition.listed.remove_range(end_of(number)..);
            partition.skip_overflow_to(u64::MAX);
        }
    }

    /// Adds a partition's loaded and listed messages to `indexes`.
    pub(super) fn add_queued(&self, number: u32, indexes: &mut RoaringTreemap) {
        let Some(partition) = self.partitions.get(number as usize) else { return };
        indexes.extend(self.loaded.iter().filter(|it| it.partition == number).map(|it| it.stored.index));
        *indexes |= &partition.listed;
    }

    /// The next read of an overflow range, if no client is going to read it and the bitmaps have room.
    pub(super) fn unlisted(&self) -> Option<Wanted> {
        let (number, range) =
            (0..).zip(&self.partitions).find_map(|(number, it)| Some((number, it.overflow_from?..it.end)))?;
        (self.live_from.is_none() && self.may_list())
            .then(|| (number, range.take(FETCH_INDEXES_MAX).collect()))
    }

    /// Lists the matches in the result of [`Self::unlisted`], unless a client has connected or read further since.
    pub(super) fn list(
        &mut self,
        ((number, indexes), batch): Fetched,
        is_match: impl Fn(u32, &Stored) -> bool,
    ) {
        let is_offline = self.live_from.is_none();
        let partition = self.partition(number);
        if is_offline && partition.overflow_from == indexes.first().copied() {
            for stored in batch.messages.iter().filter(|stored| is_match(number, stored)) {
                partition.listed.insert(stored.index);
                partition.overflow_count = partition.overflow_count.saturating_sub(1);
            }
            partition.skip_overflow_to(batch.next);
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.loaded.len() as u64
            + self.partitions.iter().map(|it| it.listed.len() + it.overflow_count).sum::<u64>()
    }

    pub(super) fn sent(&self) -> Vec<u64> {
        self.partitions.iter().map(|it| it.sent).collect()
    }

    /// The stored form, in which the `unacked` messages are pending too.
    pub(super) fn to_row(&self, unacked: impl IntoIterator<Item = Position>) -> BacklogRow {
        let mut bitmaps: Vec<_> = self.partitions.iter().map(|it| it.listed.clone()).collect();
        for (partition, index) in self.loaded.iter().map(Loaded::position).chain(unacked) {
            bitmaps[partition as usize].insert(index);
        }
        let rows = self.partitions.iter().zip(bitmaps).map(|(partition, bitmap)| PartitionRow {
            deltas: bitmap
                .iter()
                .scan(0, |last, index| Some(index - std::mem::replace(last, index)))
                .collect(),
            end: partition.end,
            overflow_from: partition.overflow_from,
            overflow_count: partition.overflow_count,
        });
        BacklogRow {
            partitions: rows.collect(),
            sized_bytes: self.sized_bytes,
            sized_messages: self.sized_messages,
        }
    }

    pub(super) fn from_row(row: BacklogRow) -> Self {
        let partitions =
            row.partitions.into_iter().map(|PartitionRow { deltas, end, overflow_from, overflow_count }| {
                let indexes = deltas.into_iter().scan(0_u64, |index, delta| {
                    *index = index.checked_add(delta)?;
                    Some(*index)
                });
                Partition { listed: indexes.collect(), overflow_from, overflow_count, end, sent: 0 }
            });
        Self {
            partitions: partitions.collect(),
            sized_bytes: row.sized_bytes,
            sized_messages: row.sized_messages,
            ..Self::default()
        }
    }

    /// Removes the messages that were sent after the row was written.
    pub(super) fn restore_sent(&mut self, sent: &[u64]) {
        for (number, &sent) in (0..).zip(sent) {
            let partition = self.partition(number);
            partition.sent = sent;
            partition.end = partition.end.max(sent);
            partition.listed.remove_range(..sent);
            partition.skip_overflow_to(sent);
        }
    }
}
