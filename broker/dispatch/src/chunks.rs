//! Sends all chunks of a chunked message to the same Shared consumer, in order.
//!
//! Delivering the first chunk assigns the message to a consumer, until the last chunk is delivered or the
//! consumer leaves. If that consumer cannot receive a chunk now, the chunk is *bound*: it waits for the
//! consumer, and later chunks of the message wait behind it.

use std::collections::HashMap;

use geminga_common::ids::Position;

use crate::consumers::{Consumers, Slot};
use crate::position_map::PositionMap;
use crate::types::ChunkRef;

/// Maximum number of partly delivered messages to track. A producer that fails in the middle of a message
/// leaves one behind. At this limit, messages without waiting chunks are dropped from tracking, so a late
/// chunk of such a message may go to a different consumer.
const GROUPS_MAX: usize = 10_000;

struct Group {
    slot: Slot,
    waiting: u32,
}

#[derive(Clone, Copy, Default)]
struct Bound {
    slot: Slot,
    uuid_hash: u64,
}

pub(crate) enum Route {
    /// The chunk may go to any consumer.
    Free,
    /// The chunk must go to this consumer, which can receive it now.
    To(Slot),
    /// The chunk must wait, because its consumer is unavailable or earlier chunks are waiting.
    Hold,
}

pub(crate) struct Chunks {
    groups: HashMap<u64, Group>,
    bound: PositionMap<Bound>,
    /// Number of chunks that wait for each consumer, indexed by consumer slot.
    bound_by_slot: Vec<u64>,
}

impl Chunks {
    pub(crate) fn new() -> Self {
        Self { groups: HashMap::new(), bound: PositionMap::new(), bound_by_slot: Vec::new() }
    }

    pub(crate) fn len(&self) -> u64 {
        self.bound.len()
    }

    pub(crate) fn is_bound(&self, position: Position) -> bool {
        self.bound.contains(position)
    }

    /// The consumer that has received earlier chunks of the message.
    pub(crate) fn consumer_of(&self, chunk: &ChunkRef) -> Option<Slot> {
        self.groups.get(&chunk.uuid_hash).map(|group| group.slot)
    }

    /// Decides which consumer gets a chunk. `forward` means that the chunk was read at the read position, not
    /// read again, so it must follow all waiting chunks of its message.
    pub(crate) fn route(&self, chunk: &ChunkRef, forward: bool, consumers: &Consumers) -> Route {
        match self.groups.get(&chunk.uuid_hash) {
            None => Route::Free,
            Some(group) if forward && group.waiting > 0 => Route::Hold,
            Some(group) if consumers.is_available(group.slot) => Route::To(group.slot),
            Some(_) => Route::Hold,
        }
    }

    /// Makes the chunk at `position` wait for its consumer.
    pub(crate) fn hold(&mut self, position: Position, chunk: &ChunkRef) {
        let Some(group) = self.groups.get_mut(&chunk.uuid_hash) else { return };
        let bound = Bound { slot: group.slot, uuid_hash: chunk.uuid_hash };
        if self.bound.insert(position, bound).is_some() {
            return;
        }
        group.waiting += 1;
        let slot = group.slot as usize;
        if self.bound_by_slot.len() <= slot {
            self.bound_by_slot.resize(slot + 1, 0);
        }
        self.bound_by_slot[slot] += 1;
    }

    /// Removes an entry from the waiting chunks.
    pub(crate) fn remove(&mut self, position: Position) {
        if let Some(bound) = self.bound.remove(position) {
            self.decrement_waiting(bound);
        }
    }

    fn decrement_waiting(&mut self, bound: Bound) {
        self.bound_by_slot[bound.slot as usize] -= 1;
        if let Some(group) = self.groups.get_mut(&bound.uuid_hash) {
            group.waiting -= 1;
        }
    }

    /// Records that the chunk was delivered to `slot`.
    pub(crate) fn delivered(&mut self, chunk: &ChunkRef, slot: Slot) {
        let last = chunk.chunk_id.saturating_add(1) >= chunk.total;
        match self.groups.get(&chunk.uuid_hash) {
            Some(group) if last && group.waiting == 0 => {
                self.groups.remove(&chunk.uuid_hash);
            }
            None if !last => {
                if self.groups.len() >= GROUPS_MAX {
                    self.groups.retain(|_, group| group.waiting > 0);
                }
                self.groups.insert(chunk.uuid_hash, Group { slot, waiting: 0 });
            }
            _ => {}
        }
    }

    /// The positions of up to `max` waiting chunks whose consumers can receive now, in ascending order.
    pub(crate) fn ready(&self, consumers: &Consumers, max: usize) -> Vec<Position> {
        let ready = |slot: Slot| consumers.is_available(slot);
        let mut slots = self.bound_by_slot.iter().enumerate();
        if !slots.any(|(slot, waiting)| *waiting > 0 && ready(slot as Slot)) {
            return Vec::new();
        }
        self.bound
            .iter()
            .filter(|(_, bound)| ready(bound.slot))
            .map(|(position, _)| position)
            .take(max)
            .collect()
    }

    /// Unassigns the messages of a consumer that has left. Returns the entries that waited for it.
    pub(crate) fn unbind(&mut self, slot: Slot) -> Vec<Position> {
        self.groups.retain(|_, group| group.slot != slot);
        let freed = self.bound.extract(|bound| bound.slot == slot);
        if let Some(waiting) = self.bound_by_slot.get_mut(slot as usize) {
            *waiting = 0;
        }
        freed.into_iter().map(|(position, _)| position).collect()
    }

    pub(crate) fn drop_below(&mut self, floor: Position) {
        let mut gone = Vec::new();
        self.bound.drain_below(floor, |_, bound| gone.push(bound));
        for bound in gone {
            self.decrement_waiting(bound);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }
}
