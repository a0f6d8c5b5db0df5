//! Prepares the queues of offline sessions and groups for parking.
//!
//! A queue is abandoned when its clients have been offline for longer than the namespace allows, or its own messages
//! take more bytes than that allows. It then keeps only the messages that can be parked, oldest first. No other queue loses a
//! message here: one that only holds that much of the log is marked for [`super::moving`].

use super::backlog::{Backlog, Fetched, Position, Wanted};
use super::parked::BYTES_MAX;
use super::shard::ShardState;
use crate::log::Floor;
use roaring::RoaringTreemap;
use std::collections::{HashMap, HashSet};

/// The room that abandoned queues keep when other messages need to be parked.
const KEPT_BYTES: usize = BYTES_MAX / 4 * 3;
/// About the size of an index in a backlog's row.
const INDEX_BYTES: usize = 2;

/// What an offline queue may hold of the log. `u64::MAX` is no limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct HoldLimits {
    pub(crate) time_ms: u64,
    pub(crate) bytes: u64,
    /// How long a queue may exceed `bytes` after its last client has left.
    pub(crate) grace_ms: u64,
    /// Whether messages can be moved out of the log. If not, `bytes` also limits the log that a queue holds.
    pub(crate) may_move: bool,
}

impl HoldLimits {
    pub(crate) const NONE: Self = Self { time_ms: u64::MAX, bytes: u64::MAX, grace_ms: 0, may_move: false };
}

/// The key of a session or a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Queue {
    Session(u64),
    Group(u64),
}

/// The messages that abandoned queues have lost.
#[derive(Default)]
pub(crate) struct Dropped {
    pub(crate) messages: u64,
    /// The client ids and shared filters of the queues that had lost none before.
    pub(crate) newly_full: Vec<String>,
}

pub(super) fn queues(state: &ShardState) -> impl Iterator<Item = (Queue, &Backlog)> {
    let sessions = state.sessions.by_key.iter().map(|(key, it)| (Queue::Session(*key), &it.backlog));
    sessions.chain(state.groups.by_key.iter().map(|(key, it)| (Queue::Group(*key), &it.backlog)))
}

fn abandoned(state: &ShardState) -> impl Iterator<Item = (Queue, &Backlog)> {
    queues(state).filter(|(_, backlog)| backlog.is_abandoned)
}

fn in_flight(state: &ShardState, queue: Queue) -> impl Iterator<Item = Position> {
    let session = if let Queue::Session(key) = queue { state.sessions.by_key.get(&key) } else { None };
    session.into_iter().flat_map(|it| it.outbound.positions())
}

pub(super) fn abandoned_indexes(state: &ShardState, partition: u32) -> RoaringTreemap {
    let mut indexes = RoaringTreemap::new();
    for (queue, backlog) in abandoned(state) {
        indexes.extend(in_flight(state, queue).filter(|at| at.0 == partition).map(|at| at.1));
        backlog.add_queued(partition, &mut indexes);
    }
    indexes
}

/// The queues that have a [`next_read`]. Only listed messages can be parked.
pub(crate) fn unlisted(state: &ShardState) -> Vec<Queue> {
    queues(state).filter(|(_, backlog)| backlog.unlisted().is_some()).map(|(queue, _)| queue).collect()
}

/// The read that [`list`] needs next.
pub(crate) fn next_read(state: &ShardState, queue: Queue) -> Option<Wanted> {
    match queue {
        Queue::Session(key) => state.sessions.by_key.get(&key)?.backlog.unlisted(),
        Queue::Group(key) => state.groups.by_key.get(&key)?.backlog.unlisted(),
    }
}

/// `None` if the queue has ended.
pub(crate) fn list(state: &mut ShardState, queue: Queue, fetched: Fetched) -> Option<()> {
    match queue {
        Queue::Session(key) => state.sessions.by_key.get_mut(&key)?.list(fetched),
        Queue::Group(key) => state.groups.by_key.get_mut(&key)?.list(fetched),
    }
    Some(())
}

/// Finds the queues that exceed a limit, and drops the messages that they cannot list.
pub(crate) fn abandon(state: &mut ShardState, floors: &[Floor], limits: HoldLimits, now_ms: u64) -> Dropped {
    let start_ms = *state.progress.parking_since_ms.get_or_insert(now_ms);
    let ends = state.progress.positions.clone();
    let mark = |since_ms: Option<u64>, backlog: &mut Backlog| {
        let offline_ms = since_ms.map(|ms| now_ms.saturating_sub(ms.max(start_ms)));
        let is_bounded = limits.bytes < u64::MAX && offline_ms >= Some(limits.grace_ms);
        let holds_too_much = is_bounded && backlog.held_bytes(floors, &ends) > limits.bytes;
        let is_too_large =
            if limits.may_move { backlog.own_bytes(floors) > limits.bytes } else { holds_too_much };
        backlog.is_oversized = is_bounded && (backlog.is_oversized || is_too_large);
        backlog.is_abandoned = backlog.is_oversized || offline_ms >= Some(limits.time_ms);
        backlog.must_move = holds_too_much && !backlog.is_abandoned;
        backlog.is_full &= backlog.is_abandoned;
    };
    state.sessions.by_key.values_mut().for_each(|it| mark(it.disconnected_ms, &mut it.backlog));
    for group in state.groups.by_key.values_mut() {
        mark(group.offline_since(now_ms, &mut state.changes), &mut group.backlog);
    }
    let mut dropped = Dropped::default();
    for queue in abandoned(state).filter(|it| it.1.has_excess()).map(|it| it.0).collect::<Vec<_>>() {
        truncate(state, queue, |_| u64::MAX, &mut dropped);
    }
    dropped
}

/// Shortens the largest abandoned queues until all of them fit into [`KEPT_BYTES`]. The next plan frees the room.
pub(crate) fn make_room(state: &mut ShardState) -> Dropped {
    let mut kept = HashSet::new();
    let mut room = KEPT_BYTES;
    let mut cuts = Vec::new();
    let parked = |(queue, backlog)| {
        in_flight(state, queue)
            .chain(Backlog::listed(backlog))
            .filter_map(|at| Some((at, state.parked.size_of(at)?)))
    };
    let mut by_size: Vec<_> = abandoned(state).collect();
    by_size.sort_by_cached_key(|it| (parked(*it).map(|(_, size)| size).sum::<usize>(), it.0));
    for queue in by_size {
        let mut ends = HashMap::new();
        for (at, size) in parked(queue) {
            let Some(rest) = room.checked_sub(INDEX_BYTES + if kept.contains(&at) { 0 } else { size }) else {
                cuts.push((queue.0, ends));
                break;
            };
            room = rest;
            kept.insert(at);
            ends.insert(at.0, at.1 + 1);
        }
    }
    let mut dropped = Dropped::default();
    for (queue, ends) in cuts {
        truncate(state, queue, |partition| ends.get(&partition).copied().unwrap_or(0), &mut dropped);
    }
    dropped
}

fn truncate(
    state: &mut ShardState,
    queue: Queue,
    end_of: impl Fn(u32) -> u64,
    dropped: &mut Dropped,
) -> Option<()> {
    let (name, backlog, is_dirty) = match queue {
        Queue::Session(key) => {
            let session = state.sessions.by_key.get_mut(&key)?;
            let is_kept = |(partition, index)| index < end_of(partition);
            let flights = session.outbound.positions().filter(|at| !is_kept(*at)).count();
            if flights > 0 {
                dropped.messages += flights as u64;
                session.outbound.retain(is_kept);
                state.sessions.dirty.insert(key);
            }
            (&session.client_id, &mut session.backlog, &mut session.is_backlog_dirty)
        }
        Queue::Group(key) => {
            let group = state.groups.by_key.get_mut(&key)?;
            (&group.name, &mut group.backlog, &mut group.is_dirty)
        }
    };
    let before = backlog.count();
    backlog.truncate(end_of);
    dropped.messages += before - backlog.count();
    dropped.newly_full.extend((!backlog.is_full).then(|| name.clone()));
    backlog.is_full = true;
    *is_dirty = true;
    Some(())
}
