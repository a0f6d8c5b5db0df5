//! A shard's progress through the log: matching, checkpoints, parking and recovery.
//!
//! A checkpoint writes flows, then backlogs, then the positions. A crash may keep any prefix of these rows. The
//! next owner matches again from the stored positions, and each backlog ignores the messages that it has seen.

use super::backlog::{Backlog, Position};
use super::offline::{self, Dropped, HoldLimits};
use super::parked::Plan;
use super::rows::{self, ProgressRow, SessionRow, Will, decode, index_of};
use super::shard::ShardState;
use crate::log::{Floor, Stored};
use crate::reason::Reason;
use geminga_broker_gateway::inventory::Page;
use geminga_broker_gateway::table::Rows;
use roaring::RoaringTreemap;
use std::sync::Arc;

impl ShardState {
    /// Rebuilds the state. Clients that were connected count as disconnected from now. `None` if a row is corrupt.
    pub(crate) fn recover(rows: &Rows, now_ms: u64) -> Option<Self> {
        let mut state = Self::default();
        for (key, value) in rows {
            let (letter, name) = key.split_first()?;
            state.restore(*letter, str::from_utf8(name).ok()?, value, now_ms)?;
        }
        state.saved_progress = state.progress.clone();
        state.parked.boundaries.clone_from(&state.progress.boundaries);
        // A crash has interrupted these moves, so the messages are still in the log.
        for partition in state.parked.segments.partitions() {
            let boundary = state.parked.boundary(partition);
            state.parked.segments.retain(partition, &mut state.changes, |segment| segment.last < boundary);
        }
        state.parked.segments.has_freed |= state.progress.added_bytes + state.progress.compacted_bytes > 0;
        Some(state)
    }

    fn restore(&mut self, letter: u8, name: &str, value: &[u8], now_ms: u64) -> Option<()> {
        match (letter, self.sessions.named(name), self.groups.named(name)) {
            (rows::PROGRESS, ..) => self.progress = decode(value)?,
            (rows::PARKED, ..) => self.parked.insert(decode(value)?),
            (rows::SEGMENT, ..) => self.parked.segments.restore(decode(value)?),
            (rows::GROUP, ..) => _ = self.groups.get_or_insert(name, decode(value)?),
            (rows::SESSION, ..) => {
                let mut row: SessionRow = decode(value)?;
                if row.disconnected_ms.is_none() {
                    row.disconnected_ms = Some(now_ms);
                    self.changes.put(letter, name, &row);
                }
                self.sessions.insert(name, row, true);
            }
            (rows::SUBSCRIPTION, ..) => match self.sessions.key_of(name.split_once('\0')?.0) {
                Some(key) => self.sessions.subscribe(key, decode(value)?),
                None => self.changes.delete(letter, name),
            },
            (rows::WILL, ..) => {
                let will: Will = decode(value)?;
                let expiry_secs =
                    self.sessions.named(&will.client_id).map_or(0, |session| session.expiry_secs);
                self.wills.restore(will, expiry_secs, now_ms, &mut self.changes);
            }
            (rows::BACKLOG, Some(session), _) => {
                (session.backlog, session.has_backlog_row) = (Backlog::from_row(decode(value)?), true)
            }
            (rows::FLOWS, Some(session), _) => session.restore_flows(decode(value)?),
            (rows::GROUP_BACKLOG, _, Some(group)) => group.backlog = Backlog::from_row(decode(value)?),
            (rows::BACKLOG | rows::FLOWS | rows::GROUP_BACKLOG, ..) => self.changes.delete(letter, name),
            _ => return None,
        }
        Some(())
    }

    pub(crate) fn uses_log(&self) -> bool {
        !self.groups.is_empty() || self.sessions.uses_log()
    }

    /// Whether the shard may have a hold on the log.
    pub(crate) fn is_bound(&self) -> bool {
        !self.progress.positions.is_empty()
    }

    pub(crate) fn log_id(&self) -> u64 {
        self.progress.log_id
    }

    /// Records the namespace's current log. All state from the time of another log ends, because it may belong to
    /// a deleted namespace of the same name.
    pub(crate) fn adopt(&mut self, log_id: u64, now_ms: u64) {
        if self.progress.log_id == log_id {
            return;
        }
        self.wills.clear(&mut self.changes);
        self.groups.clear(&mut self.changes);
        for key in self.sessions.by_key.keys().copied().collect::<Vec<_>>() {
            self.detach(key, Reason::AdministrativeAction, now_ms);
            self.sessions.remove(key, &mut self.changes);
        }
        self.parked.clear(&mut self.changes);
        self.progress = ProgressRow { log_id, ..ProgressRow::default() };
        self.replay_end = Vec::new();
        self.checkpoint();
    }

    /// Records that the shard is about to hold the log.
    pub(crate) fn bind(&mut self, log_id: u64, partitions: u32, now_ms: u64) {
        self.adopt(log_id, now_ms);
        self.progress.positions.resize(partitions as usize, 0);
        self.checkpoint();
    }

    /// Records that the shard has released its holds.
    pub(crate) fn unbind(&mut self) {
        self.progress.positions.clear();
        self.parked.clear(&mut self.changes);
        self.checkpoint();
    }

    /// Disconnects the clients that read the log, because it was deleted.
    pub(crate) fn disconnect_readers(&mut self, now_ms: u64) {
        let readers: Vec<_> =
            self.sessions.by_key.iter().filter(|it| it.1.uses_log()).map(|it| *it.0).collect();
        readers.into_iter().for_each(|key| self.detach(key, Reason::AdministrativeAction, now_ms));
    }

    /// Returns the indexes from which the log must be passed to [`Self::offer`].
    pub(crate) fn start_matching(&mut self, ends: Vec<u64>) -> Vec<u64> {
        if !self.uses_log() {
            self.progress.positions.clone_from(&ends);
            self.checkpoint();
        }
        self.replay_end = ends;
        self.progress.positions.clone()
    }

    /// Matches a partition's messages below `next`.
    pub(crate) fn offer(&mut self, partition: u32, messages: &[Arc<Stored>], next: u64) {
        // The reader of a replaced log may not have stopped yet.
        let Some(position) = self.progress.positions.get_mut(partition as usize) else { return };
        *position = next;
        if let Some(last) = messages.last() {
            self.parked.record_latest((partition, last.index));
        }
        self.sessions.offer(partition, messages);
        self.groups.offer(partition, messages);
    }

    /// Writes the acknowledgements since the last call.
    pub(crate) fn flush(&mut self) {
        for key in std::mem::take(&mut self.sessions.dirty) {
            self.sessions.by_key[&key].save_flows(&mut self.changes);
        }
        self.groups.save_backlogs(&mut self.changes);
    }

    /// Writes everything that has changed. Once that is durable, the log is needed only from the returned indexes.
    pub(crate) fn checkpoint(&mut self) -> Vec<u64> {
        self.flush();
        self.sessions.by_key.values_mut().for_each(|session| session.save_backlog(&mut self.changes));
        self.progress.boundaries.clone_from(&self.parked.boundaries);
        if self.progress != self.saved_progress {
            self.saved_progress = self.progress.clone();
            self.changes.put(rows::PROGRESS, "", &self.progress);
        }
        let mut needed = self.progress.positions.clone();
        for (partition, index) in self.oldest() {
            if let Some(lowest) = needed.get_mut(partition as usize) {
                *lowest = index.max(self.parked.boundary(partition)).min(*lowest);
            }
        }
        needed
    }

    fn backlogs(&self) -> impl Iterator<Item = &Backlog> {
        self.sessions.by_key.values().map(|it| &it.backlog).chain(self.groups.backlogs())
    }

    fn unacked(&self) -> impl Iterator<Item = Position> {
        self.sessions.by_key.values().flat_map(|it| it.outbound.positions()).chain(self.groups.unacked())
    }

    /// The queued messages of a partition, without those in overflow ranges.
    pub(super) fn queued(&self, partition: u32) -> RoaringTreemap {
        let mut queued = self.unacked().filter(|at| at.0 == partition).map(|at| at.1).collect();
        self.backlogs().for_each(|backlog| backlog.add_queued(partition, &mut queued));
        queued
    }

    /// Positions that include the oldest queued message of each partition.
    fn oldest(&self) -> impl Iterator<Item = Position> {
        self.backlogs().flat_map(Backlog::oldest).chain(self.unacked())
    }

    /// Removes the messages that a policy or an administrator has dropped from the groups and the sessions of a page.
    pub(crate) fn apply_floors(&mut self, page: &Page, floors: &[Floor]) {
        for (partition, &floor) in (0..).zip(floors) {
            self.parked.apply_floor(partition, floor, &mut self.changes);
            let first_moved = self.parked.segments.first(partition).unwrap_or(u64::MAX);
            let below = (partition, floor.index.max(self.parked.boundary(partition)).min(first_moved));
            let parked = self.parked.indexes(partition);
            self.sessions.drop_below(page, below, &parked);
            self.groups.drop_below(below, &parked);
        }
    }

    /// Whether a message is queued or parked.
    pub(crate) fn holds_messages(&self) -> bool {
        self.oldest().next().is_some() || !self.parked.is_empty()
    }

    /// Whether a message is parked, or is queued below these indexes.
    pub(crate) fn needs_parking(&self, below: &[u64]) -> bool {
        !self.parked.is_empty() || self.oldest().any(|(partition, index)| index < index_of(below, partition))
    }

    /// The last matched indexes of the partitions that have queued messages, but have had no message since the load.
    pub(crate) fn quiet_ends(&self) -> Vec<Position> {
        let latest = self.parked.latest();
        let is_quiet =
            |partition| index_of(&latest, partition) == 0 && self.oldest().any(|at| at.0 == partition);
        (0..)
            .zip(&self.progress.positions)
            .filter_map(|(partition, next)| Some((partition, next.checked_sub(1)?)))
            .filter(|at| is_quiet(at.0))
            .collect()
    }

    /// Chooses the messages to park. `below` must be a result of `Parked::latest` from before the floors were
    /// read, so that clearing the backlog since then has left floors above the new boundaries.
    pub(crate) fn plan_parking(
        &mut self,
        below: &[u64],
        floors: &[Floor],
        limits: HoldLimits,
        now_ms: u64,
    ) -> (Vec<Plan>, Dropped) {
        self.apply_floors(&Page { from: String::new(), limit: usize::MAX, filter: None }, floors);
        let dropped = offline::abandon(self, floors, limits, now_ms);
        // A parked message is deleted only after the rows that refer to it.
        self.checkpoint();
        let plan = |(partition, floor): (u32, &Floor)| {
            let queued = self.queued(partition);
            let overflows: Vec<_> =
                self.backlogs().filter_map(|backlog| backlog.overflow(partition)).collect();
            self.parked.segments.keep_queued(partition, &queued, &overflows, &mut self.changes);
            let boundary = self.parked.boundary(partition);
            let overflow_from =
                overflows.iter().filter(|range| range.end > boundary).map(|range| range.start).min();
            let range = floor.index..index_of(below, partition);
            let abandoned = offline::abandoned_indexes(self, partition);
            self.parked.plan(partition, queued, &abandoned, range, overflow_from, &mut self.changes)
        };
        ((0..).zip(floors).map(plan).collect(), dropped)
    }
}
