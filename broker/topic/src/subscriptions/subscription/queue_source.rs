//! The entries that a work queue has seen, and its acknowledgements that are not applied yet.

use super::places::Places;
use crate::request::AckedId;
use geminga_broker_dispatch::{ChunkRef, ConsumerKey};
use geminga_broker_rules::stored_message::Place;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::ids::Position;
use std::collections::{BTreeSet, HashMap, VecDeque};

/// The messages and bytes that the dispatcher delivers ahead of polls.
pub(crate) const PREFETCH: (i64, usize) = (1000, 1 << 20);

/// An entry from the dispatcher.
pub(crate) struct Prefetched {
    pub(crate) read: ReadEntry,
    pub(crate) permits: u32,
    pub(crate) redelivery_count: u32,
}

/// The chunks of one message. They are acknowledged together with the last one.
#[derive(Default)]
pub(crate) struct Chunks {
    pub(crate) earlier: BTreeSet<Position>,
    pub(crate) last: Option<Position>,
    pub(crate) latest_ms: u64,
}

pub(crate) struct Source {
    pub(crate) consumer: Option<ConsumerKey>,
    /// Entries that were acknowledged without the queue, at least in part.
    pub(crate) acked: Vec<Position>,
    pub(crate) places: Places,
    pub(crate) prefetched: VecDeque<Prefetched>,
    pub(crate) prefetched_bytes: usize,
    /// Unused permits, and those of `prefetched`.
    pub(crate) requested: i64,
    /// The position after the last scanned entry, and its index if that is known.
    pub(crate) scanned: (Position, Option<u64>),
    /// The latest timestamp of a scanned entry.
    pub(crate) scanned_ms: u64,
    pub(crate) chunks: HashMap<u64, Chunks>,
    pub(crate) acks: Vec<AckedId>,
}

impl Source {
    pub(crate) fn new(consumer: Option<ConsumerKey>, floor: Position) -> Self {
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
    pub(crate) fn prefetch(&mut self, entries: impl Iterator<Item = Prefetched>) -> bool {
        self.prefetched.extend(entries.inspect(|it| self.prefetched_bytes += it.read.entry.payload.len()));
        self.prefetched_bytes < PREFETCH.1
    }

    pub(crate) fn pop(&mut self) -> Option<Prefetched> {
        let first = self.prefetched.pop_front()?;
        self.requested -= i64::from(first.permits);
        self.prefetched_bytes -= first.read.entry.payload.len();
        Some(first)
    }

    pub(crate) fn add_chunk(&mut self, (position, chunk, time_ms): (Position, ChunkRef, u64)) {
        let chunks = self.chunks.entry(chunk.uuid_hash).or_default();
        chunks.latest_ms = time_ms;
        if chunk.chunk_id + 1 < chunk.total {
            chunks.earlier.insert(position);
        } else {
            chunks.last = Some(position);
        }
    }

    /// The number of unacknowledged chunks that are not the last of their message.
    pub(crate) fn earlier_chunks(&self) -> u64 {
        self.chunks.values().map(|it| it.earlier.len() as u64).sum()
    }

    pub(crate) fn ack(&mut self, Place { position, nth, batch_size }: Place) {
        if self.acks.last().is_none_or(|last| (last.position, last.batch_size) != (position, batch_size)) {
            let words = if batch_size > 1 { batch_size.div_ceil(64) } else { 0 };
            self.acks.push(AckedId { position, batch_size, ack_set: vec![u64::MAX; words as usize] });
        }
        if let Some(word) = self.acks.last_mut().and_then(|last| last.ack_set.get_mut(nth as usize / 64)) {
            *word &= !(1 << (nth % 64));
        }
    }
}
