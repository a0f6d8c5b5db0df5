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

/// Identifies a block: the offloaded ledger and the block's number in it.
pub(super) type BlockKey = (PartId, usize);
/// The decoded entries of one block of an offloaded ledger.
pub(super) type Block = Arc<Vec<Entry>>;
/// Copies the payloads in `taken` out of their block if the requested range ends inside the block and covers
/// less than a quarter of it. A payload pins its whole block until the consumer has received it, so scattered
/// redeliveries could otherwise pin one block each. Sequential reads are not copied.
pub(super) fn copy_if_sparse(block: &[Entry], last: EntryId, taken: &mut [Entry]) {
    let bytes = |entries: &[Entry]| entries.iter().map(Entry::size).sum::<usize>();
    if block.last().is_some_and(|end| last < end.id) && bytes(taken) < bytes(block) / 4 {
        for entry in taken {
            geminga_common::copies::note(entry.payload.len());
            entry.payload = Bytes::copy_from_slice(&entry.payload);
        }
    }
}

/// The future result of an object store read, which several readers can await.
pub(super) type SharedFetch<T> = Shared<BoxFuture<'static, Result<T, ObjectError>>>;

enum Slot {
    Pending(u64, SharedFetch<Block>),
    Cached { block: Block, bytes: usize, priority: Priority },
}

/// The eviction priority of a cached block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    /// The block was fetched but has not been read yet. It survives this many eviction passes.
    Unread(u8),
    /// The block was read once, as in a scan, or stayed unread for too long. The next eviction pass removes
    /// it.
    Cold,
    /// The block was read more than once. It survives one eviction pass.
    Hot,
}

/// Eviction passes that an unread block survives. Its reader may be slower than others that fill the cache.
/// The number is finite because that reader may have gone.
const UNREAD_PASSES: u8 = 8;

impl Priority {
    fn is_unread(self) -> bool {
        matches!(self, Priority::Unread(_))
    }
}

/// The result of a cache lookup.
pub(super) enum Found {
    Cached(Block),
    Pending(SharedFetch<Block>),
}

/// The in-memory cache of offloaded blocks. It also tracks the blocks that are being fetched.
pub(super) struct Cache {
    limit: usize,
    bytes: usize,
    /// Bytes of cached blocks that have not been read yet.
    unread_bytes: usize,
    pending_bytes: usize,
    slots: HashMap<BlockKey, Slot>,
    order: VecDeque<BlockKey>,
    next_flight: u64,
}

impl Cache {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            bytes: 0,
            unread_bytes: 0,
            pending_bytes: 0,
            slots: HashMap::new(),
            order: VecDeque::new(),
            next_flight: 0,
        }
    }

    /// Looks up a cached or pending block. A hit updates its eviction priority.
    pub(super) fn get(&mut self, key: BlockKey) -> Option<Found> {
        match self.slots.get_mut(&key)? {
            Slot::Pending(_, flight) => Some(Found::Pending(flight.clone())),
            Slot::Cached { block, bytes, priority } => {
                if priority.is_unread() {
                    *priority = Priority::Cold;
                    self.unread_bytes -= *bytes;
                } else {
                    *priority = Priority::Hot;
                }
                Some(Found::Cached(block.clone()))
            }
        }
    }

    pub(super) fn contains(&self, key: BlockKey) -> bool {
        self.slots.contains_key(&key)
    }

    /// Returns the bytes of cached blocks, and the bytes of blocks that are being fetched.
    pub(super) fn bytes(&self) -> (usize, usize) {
        (self.bytes, self.pending_bytes)
    }

    /// Returns whether `bytes` more can be read ahead without evicting unread blocks. Blocks that a reader
    /// needs now are fetched regardless.
    pub(super) fn has_room_ahead(&self, bytes: usize) -> bool {
        self.unread_bytes + self.pending_bytes + bytes <= self.limit
    }

    /// Allocates an id for a new fetch.
    pub(super) fn name(&mut self) -> u64 {
        self.next_flight += 1;
        self.next_flight
    }

    /// Records that fetch `id` will deliver a block. Replaces a cached copy that arrived after the caller's
    /// lookup.
    pub(super) fn mark_pending(&mut self, key: BlockKey, bytes: usize, id: u64, flight: SharedFetch<Block>) {
        self.pending_bytes += bytes;
        let replaced = self.slots.insert(key, Slot::Pending(id, flight));
        if let Some(Slot::Cached { bytes, priority, .. }) = replaced {
            self.left(bytes, priority);
            self.order.retain(|other| *other != key);
        }
    }

    /// Updates the byte counts for a removed block.
    fn left(&mut self, bytes: usize, priority: Priority) {
        self.bytes -= bytes;
        if priority.is_unread() {
            self.unread_bytes -= bytes;
        }
    }

    /// Stores a block that was being fetched; `None` means that the fetch failed. Does nothing if a newer
    /// fetch of the same block has replaced this one.
    pub(super) fn complete(&mut self, key: BlockKey, bytes: usize, id: u64, block: Option<Block>) {
        self.pending_bytes -= bytes;
        if !matches!(self.slots.get(&key), Some(Slot::Pending(other, _)) if *other == id) {
            return;
        }
        match block {
            Some(block) => self.put(key, block),
            None => drop(self.slots.remove(&key)),
        }
    }

    /// Caches a block that was not announced by `mark_pending`, unless it is already cached or being fetched.
    pub(super) fn add(&mut self, key: BlockKey, block: Block) {
        if !self.contains(key) {
            self.put(key, block);
        }
    }

    /// Evicts all cached blocks.
    #[cfg(test)]
    pub(super) fn clear(&mut self) {
        self.slots.retain(|_, slot| matches!(slot, Slot::Pending(..)));
        self.bytes = 0;
        self.unread_bytes = 0;
        self.order = VecDeque::new();
    }

    fn put(&mut self, key: BlockKey, block: Block) {
        let bytes = block.iter().map(|entry| entry.payload.len() + ENTRY_BYTES).sum();
        self.bytes += bytes;
        self.unread_bytes += bytes;
        self.slots.insert(key, Slot::Cached { block, bytes, priority: Priority::Unread(UNREAD_PASSES) });
        self.order.push_back(key);
        // Evict until the cache fits its limit, but always keep at least one block.
        let mut chances = self.order.len();
        while self.bytes > self.limit && self.order.len() > 1 {
            let Some(oldest) = self.order.pop_front() else { return };
            chances = chances.saturating_sub(1);
            match self.slots.get_mut(&oldest) {
                Some(Slot::Cached { priority, bytes, .. }) if *priority != Priority::Cold && chances > 0 => {
                    *priority = match *priority {
                        Priority::Unread(left) if left > 1 => Priority::Unread(left - 1),
                        Priority::Unread(_) => {
                            self.unread_bytes -= *bytes;
                            Priority::Cold
                        }
                        _ => Priority::Cold,
                    };
                    self.order.push_back(oldest);
                }
                Some(Slot::Cached { bytes, priority, .. }) => {
                    let bytes = *bytes;
                    let priority = *priority;
                    self.left(bytes, priority);
                    self.slots.remove(&oldest);
                }
                _ => {}
            }
        }
    }
}
