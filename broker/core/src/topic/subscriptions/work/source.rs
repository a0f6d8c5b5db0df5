//! The new entries of a queue, and the acknowledgement of its messages.
//!
//! A queue either scans the log itself, or is a consumer of the subscription's dispatcher. As a consumer it gets delayed
//! entries when they are due, and shares the subscription with other consumers.

use super::Turn;
use super::places::{Place, Places};
use crate::topic::indexed::assembler::CHUNK_SPAN_MS;
use crate::topic::indexed::bounds;
use crate::topic::request::AckedId;
use crate::topic::subscriptions::acks;
use geminga_broker_dispatch::{ChunkRef, ConsumerKey};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use std::collections::{BTreeSet, HashMap, VecDeque};

/// The messages and bytes that the dispatcher delivers ahead of polls.
const PREFETCH: (i64, usize) = (1000, 1 << 20);

/// An entry from the dispatcher.
pub(in crate::topic) struct Prefetched {
    pub(in crate::topic) read: ReadEntry,
    pub(in crate::topic) permits: u32,
    pub(in crate::topic) redelivery_count: u32,
}

/// The chunks of one message. They are acknowledged together with the last one.
#[derive(Default)]
struct Chunks {
    earlier: BTreeSet<Position>,
    last: Option<Position>,
    latest_ms: u64,
}

pub(in crate::topic) struct Source {
    pub(in crate::topic) consumer: Option<ConsumerKey>,
    /// Entries that were acknowledged without the queue, at least in part.
    pub(in crate::topic) acked: Vec<Position>,
    pub(super) places: Places,
    pub(super) prefetched: VecDeque<Prefetched>,
    prefetched_bytes: usize,
    /// Unused permits, and those of `prefetched`.
    requested: i64,
    /// The position after the last scanned entry, and its index if that is known.
    pub(super) scanned: (Position, Option<u64>),
    /// The latest timestamp of a scanned entry.
    pub(super) scanned_ms: u64,
    chunks: HashMap<u64, Chunks>,
    acks: Vec<AckedId>,
}

impl Source {
    pub(super) fn new(consumer: Option<ConsumerKey>, floor: Position) -> Self {
        Self {
            consumer,
            acked: Default::default(),
            places: Default::default(),
            prefetched: Default::default(),
            prefetched_bytes: Default::default(),
            requested: Default::default(),
            scanned: (floor, None),
            scanned_ms: Default::default(),
            chunks: Default::default(),
            acks: Default::default(),
        }
    }

    /// Takes entries from the dispatcher, and returns whether there is room for more.
    pub(in crate::topic) fn prefetch(&mut self, entries: impl Iterator<Item = Prefetched>) -> bool {
        self.prefetched.extend(entries.inspect(|it| self.prefetched_bytes += it.read.entry.payload.len()));
        self.prefetched_bytes < PREFETCH.1
    }

    pub(super) fn pop(&mut self) -> Option<Prefetched> {
        let first = self.prefetched.pop_front()?;
        self.requested -= i64::from(first.permits);
        self.prefetched_bytes -= first.read.entry.payload.len();
        Some(first)
    }

    /// Lets the dispatcher deliver more once half of the prefetched entries are used.
    pub(super) fn refill(&mut self, turn: &mut Turn<'_>, now_ms: u64) {
        let Some(key) = self.consumer else { return };
        if self.requested <= PREFETCH.0 / 2 {
            turn.sub.add_permits(
                key,
                (PREFETCH.0 - std::mem::replace(&mut self.requested, PREFETCH.0)) as u32,
                now_ms,
            );
        }
        turn.sub.dispatcher.set_writable(key, self.prefetched_bytes <= PREFETCH.1 / 2);
    }

    /// The number of messages that the queue's own scan has not reached, and whether that may be wrong.
    pub(super) fn unscanned(&mut self, turn: &mut Turn<'_>) -> (u64, bool) {
        let Turn { sub, topic, .. } = turn;
        if sub.acks.floor() > self.scanned.0 {
            self.scanned = (sub.acks.floor(), None);
        }
        if self.scanned.0 >= topic.stable_end() {
            return (0, false);
        }
        let aborted = topic.transactions.as_ref().and_then(|buffer| buffer.aborted().last());
        let set_aside = topic.set_aside.as_ref().and_then(|it| it.entries.last());
        let has_gaps = sub.acks.last_touched().max(aborted).max(set_aside) >= Some(self.scanned.0);
        match self.scanned.1.map_or(0, |index| bounds::stable(topic).saturating_sub(index)) {
            0 => (1, true),
            count => (count, has_gaps || topic.has_chunks || !self.chunks.is_empty()),
        }
    }

    pub(super) fn add_chunk(&mut self, (position, chunk, time_ms): (Position, ChunkRef, u64)) {
        let chunks = self.chunks.entry(chunk.uuid_hash).or_default();
        chunks.latest_ms = time_ms;
        if chunk.chunk_id + 1 < chunk.total {
            chunks.earlier.insert(position);
        } else {
            chunks.last = Some(position);
        }
    }

    /// The number of unacknowledged chunks that are not the last of their message.
    pub(super) fn earlier_chunks(&self) -> u64 {
        self.chunks.values().map(|it| it.earlier.len() as u64).sum()
    }

    pub(super) fn ack(&mut self, Place { position, nth, batch_size }: Place) {
        if self.acks.last().is_none_or(|last| (last.position, last.batch_size) != (position, batch_size)) {
            let words = if batch_size > 1 { batch_size.div_ceil(64) } else { 0 };
            self.acks.push(AckedId { position, batch_size, ack_set: vec![u64::MAX; words as usize] });
        }
        if let Some(word) = self.acks.last_mut().and_then(|last| last.ack_set.get_mut(nth as usize / 64)) {
            *word &= !(1 << (nth % 64));
        }
    }

    /// Applies the acknowledgements. Also acknowledges the chunks of acknowledged and abandoned messages.
    pub(super) fn flush(&mut self, Turn { sub, topic, durable, .. }: &mut Turn<'_>) {
        if self.acks.is_empty() && self.chunks.is_empty() {
            return;
        }
        let old_floor = sub.acks.floor();
        self.acks.drain(..).for_each(|id| acks::acknowledge_one(sub, topic, &id));
        self.chunks.retain(|_, it| {
            let is_abandoned = it.latest_ms.saturating_add(CHUNK_SPAN_MS) < self.scanned_ms;
            let is_over = it.last.map_or(is_abandoned, |last| sub.acks.is_acked(last));
            for &position in it.earlier.iter().take_while(|_| is_over) {
                acks::acknowledge_one(sub, topic, &AckedId { position, batch_size: 0, ack_set: Vec::new() });
            }
            !is_over && it.earlier.last().is_some_and(|last| *last >= sub.acks.floor())
        });
        acks::after_change(sub, durable, topic, old_floor, topic.now());
    }
}
