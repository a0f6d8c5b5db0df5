//! The in-memory block cache, bounded in bytes, with second-chance eviction. It also tracks the blocks that
//! are being fetched. Nothing is awaited under its lock.

use crate::format::block::Entry;
use crate::state::PartId;
use crate::verify::ObjectError;
use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use geminga_common::ids::EntryId;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Memory used by an entry in addition to its payload.
const ENTRY_BYTES: usize = size_of::<Entry>();

/// A ledger's bytes in the store, and a block number in them.
pub(super) type BlockKey = (PartId, usize);
/// Entries of a block.
pub(super) type Block = Arc<Vec<Entry>>;
/// Copies the payloads in `taken` out of their block if the requested range ends inside the block and covers
/// less than a quarter of it. A payload pins its whole block until the consumer has received it, so scattered
/// redeliveries could otherwise pin one block each. Sequential reads are not copied.
pub(super) fn let_go(block: &[Entry], last: EntryId, taken: &mut [Entry]) {
    let bytes = |entries: &[Entry]| entries.iter().map(Entry::size).sum::<usize>();
    if block.last().is_some_and(|end| last < end.id) && bytes(taken) < bytes(block) / 4 {
        for entry in taken {
            geminga_common::copies::note(entry.payload.len());
            entry.payload = Bytes::copy_from_slice(&entry.payload);
        }
    }
}

/// A pending result that all interested readers can await.
pub(super) type Flight<T> = Shared<BoxFuture<'static, Result<T, ObjectError>>>;

enum Slot {
    Coming(u64, Flight<Block>),
    Here { block: Block, bytes: usize, turn: Turn },
}

/// The eviction priority of a cached block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// Fetched but not read yet. Survives this many eviction passes.
    Awaited(u8),
    /// Read once, as in a scan, or out of chances. Evicted on the next pass.
    Over,
    /// Read more than once. Survives one eviction pass.
    Wanted,
}

/// Eviction passes that an unread block survives. Its reader may be slower than others that fill the cache.
/// The number is finite because that reader may have gone.
const AWAITED_TURNS: u8 = 8;

impl Turn {
    fn is_awaited(self) -> bool {
        matches!(self, Turn::Awaited(_))
    }
}

/// The result of a cache lookup.
pub(super) enum Found {
    Here(Block),
    Coming(Flight<Block>),
}

/// The cache.
pub(super) struct Cache {
    limit: usize,
    bytes: usize,
    /// Bytes of cached blocks that have not been read yet.
    awaited_bytes: usize,
    coming_bytes: usize,
    slots: HashMap<BlockKey, Slot>,
    order: VecDeque<BlockKey>,
    next_flight: u64,
}

impl Cache {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            bytes: 0,
            awaited_bytes: 0,
            coming_bytes: 0,
            slots: HashMap::new(),
            order: VecDeque::new(),
            next_flight: 0,
        }
    }

    /// Looks up a cached or pending block. A hit updates its eviction priority.
    pub(super) fn get(&mut self, key: BlockKey) -> Option<Found> {
        match self.slots.get_mut(&key)? {
            Slot::Coming(_, flight) => Some(Found::Coming(flight.clone())),
            Slot::Here { block, bytes, turn } => {
                if turn.is_awaited() {
                    (*turn, self.awaited_bytes) = (Turn::Over, self.awaited_bytes - *bytes);
                } else {
                    *turn = Turn::Wanted;
                }
                Some(Found::Here(block.clone()))
            }
        }
    }

    pub(super) fn knows(&self, key: BlockKey) -> bool {
        self.slots.contains_key(&key)
    }

    /// Returns the cached bytes and the pending bytes.
    pub(super) fn bytes(&self) -> (usize, usize) {
        (self.bytes, self.coming_bytes)
    }

    /// Returns whether `bytes` more can be read ahead without evicting unread blocks. Blocks that a reader
    /// needs now are fetched regardless.
    pub(super) fn room_ahead(&self, bytes: usize) -> bool {
        self.awaited_bytes + self.coming_bytes + bytes <= self.limit
    }

    /// Allocates an id for a new fetch.
    pub(super) fn name(&mut self) -> u64 {
        self.next_flight += 1;
        self.next_flight
    }

    /// Marks a block as pending in fetch `id`. Replaces a copy that arrived after the caller's lookup.
    pub(super) fn coming(&mut self, key: BlockKey, bytes: usize, id: u64, flight: Flight<Block>) {
        self.coming_bytes += bytes;
        let replaced = self.slots.insert(key, Slot::Coming(id, flight));
        if let Some(Slot::Here { bytes, turn, .. }) = replaced {
            self.left(bytes, turn);
            self.order.retain(|other| *other != key);
        }
    }

    /// Updates the byte counts for a removed block.
    fn left(&mut self, bytes: usize, turn: Turn) {
        self.bytes -= bytes;
        if turn.is_awaited() {
            self.awaited_bytes -= bytes;
        }
    }

    /// Completes a pending block; `None` means that the fetch failed. Ignores the block if a newer fetch has
    /// replaced this one.
    pub(super) fn landed(&mut self, key: BlockKey, bytes: usize, id: u64, block: Option<Block>) {
        self.coming_bytes -= bytes;
        if !matches!(self.slots.get(&key), Some(Slot::Coming(other, _)) if *other == id) {
            return;
        }
        match block {
            Some(block) => self.put(key, block),
            None => drop(self.slots.remove(&key)),
        }
    }

    /// Inserts a block that was not marked as pending, unless it is already cached or pending.
    pub(super) fn add(&mut self, key: BlockKey, block: Block) {
        if !self.knows(key) {
            self.put(key, block);
        }
    }

    /// Evicts all cached blocks.
    #[cfg(test)]
    pub(super) fn clear(&mut self) {
        self.slots.retain(|_, slot| matches!(slot, Slot::Coming(..)));
        (self.bytes, self.awaited_bytes, self.order) = (0, 0, VecDeque::new());
    }

    fn put(&mut self, key: BlockKey, block: Block) {
        let bytes = block.iter().map(|entry| entry.payload.len() + ENTRY_BYTES).sum();
        self.bytes += bytes;
        self.awaited_bytes += bytes;
        self.slots.insert(key, Slot::Here { block, bytes, turn: Turn::Awaited(AWAITED_TURNS) });
        self.order.push_back(key);
        // The newest is never dropped.
        let mut turns = self.order.len();
        while self.bytes > self.limit && self.order.len() > 1 {
            let Some(oldest) = self.order.pop_front() else { return };
            turns = turns.saturating_sub(1);
            match self.slots.get_mut(&oldest) {
                Some(Slot::Here { turn, bytes, .. }) if *turn != Turn::Over && turns > 0 => {
                    *turn = match *turn {
                        Turn::Awaited(left) if left > 1 => Turn::Awaited(left - 1),
                        Turn::Awaited(_) => {
                            self.awaited_bytes -= *bytes;
                            Turn::Over
                        }
                        _ => Turn::Over,
                    };
                    self.order.push_back(oldest);
                }
                Some(Slot::Here { bytes, turn, .. }) => {
                    let (bytes, turn) = (*bytes, *turn);
                    self.left(bytes, turn);
                    self.slots.remove(&oldest);
                }
                _ => {}
            }
        }
    }
}
