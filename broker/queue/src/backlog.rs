//! The messages that wait for a consumer or for dead-lettering: a bitmap of indexes for each lane, and a cache.

use crate::types::{DeathReason, Message};
use roaring::RoaringTreemap;
use std::collections::BTreeMap;

const CACHE_BYTES_MAX: usize = 2 << 20;
/// Counted for each message in memory in addition to its bytes.
pub(crate) const OVERHEAD: usize = 128;

/// The messages of a lane leave it in the order of their indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Purged,
    Dying(DeathReason),
    /// By priority.
    Ready(u8),
}

pub(crate) struct Backlog<C> {
    /// Has no empty lanes.
    pub(crate) lanes: BTreeMap<Lane, RoaringTreemap>,
    pub(crate) ready: u64,
    pub(crate) ready_bytes: u64,
    /// Each with whether it was already there at the last [`Self::evict_old`].
    cache: BTreeMap<u64, (Message<C>, bool)>,
    pub(crate) cached_bytes: usize,
}

impl<C> Backlog<C> {
    pub(crate) fn new() -> Self {
        Self { lanes: BTreeMap::new(), ready: 0, ready_bytes: 0, cache: BTreeMap::new(), cached_bytes: 0 }
    }

    pub(crate) fn insert(&mut self, lane: Lane, index: u64, size: u32) {
        if self.lanes.entry(lane).or_default().insert(index) && matches!(lane, Lane::Ready(_)) {
            self.ready += 1;
            self.ready_bytes += u64::from(size);
        }
    }

    /// An unknown size counts as the average.
    pub(crate) fn remove(&mut self, lane: Lane, index: u64, size: Option<u32>) {
        let Some(indexes) = self.lanes.get_mut(&lane) else { return };
        if indexes.remove(index) && matches!(lane, Lane::Ready(_)) {
            let size = size.filter(|_| self.ready > 1).map_or(self.ready_bytes / self.ready, u64::from);
            self.ready -= 1;
            self.ready_bytes = self.ready_bytes.saturating_sub(size);
        }
        if indexes.is_empty() {
            self.lanes.remove(&lane);
        }
    }

    pub(crate) fn is_in(&self, lane: Lane, index: u64) -> bool {
        self.lanes.get(&lane).is_some_and(|indexes| indexes.contains(index))
    }

    pub(crate) fn len_of(&self, lane: Lane) -> u64 {
        self.lanes.get(&lane).map_or(0, RoaringTreemap::len)
    }

    /// Whether the lane has more than is cached, and the cache has less than one load and room for another.
    pub(crate) fn runs_low(&self, lane: Lane, load: usize) -> bool {
        self.cached_bytes < CACHE_BYTES_MAX / 8 * 3
            && self.cache.len() < load
            && self.len_of(lane) > self.cache.len() as u64
    }

    pub(crate) fn lane_of(&self, index: u64) -> Option<Lane> {
        self.lanes.iter().find(|(_, indexes)| indexes.contains(index)).map(|(lane, _)| *lane)
    }

    /// The first message of each lane, by ascending lane.
    pub(crate) fn heads(&self) -> impl DoubleEndedIterator<Item = (Lane, u64)> {
        self.lanes.iter().filter_map(|(lane, indexes)| Some((*lane, indexes.min()?)))
    }

    /// Moves the ready messages, and those of the other lanes from `first` on, to [`Lane::Purged`].
    pub(crate) fn purge(&mut self, first: Lane) {
        for indexes in self.lanes.split_off(&first).into_values() {
            *self.lanes.entry(Lane::Purged).or_default() |= indexes;
        }
        self.ready = 0;
        self.ready_bytes = 0;
    }

    pub(crate) fn cached(&self, index: u64) -> Option<&Message<C>> {
        self.cache.get(&index).map(|(message, _)| message)
    }

    /// Keeps a message if there is room. Those that are not needed soon get half of it.
    pub(crate) fn cache(&mut self, message: Message<C>, is_needed_soon: bool) {
        if self.cached_bytes < if is_needed_soon { CACHE_BYTES_MAX } else { CACHE_BYTES_MAX / 2 } {
            self.cache.entry(message.index).or_insert_with(|| {
                self.cached_bytes += message.bytes + OVERHEAD;
                (message, false)
            });
        }
    }

    pub(crate) fn take(&mut self, index: u64) -> Option<Message<C>> {
        let (message, _) = self.cache.remove(&index)?;
        self.cached_bytes -= message.bytes + OVERHEAD;
        Some(message)
    }

    /// Evicts the latest messages until a quarter of the cache is free.
    pub(crate) fn make_room(&mut self) {
        while self.cached_bytes > CACHE_BYTES_MAX / 4 * 3
            && let Some((&last, _)) = self.cache.last_key_value()
        {
            self.take(last);
        }
    }

    pub(crate) fn evict(&mut self, is_unwanted: impl Fn(&Message<C>) -> bool) {
        let evicted = self.cache.extract_if(.., |_, (message, _)| is_unwanted(message));
        self.cached_bytes -= evicted.map(|(_, (it, _))| it.bytes + OVERHEAD).sum::<usize>();
    }

    pub(crate) fn evict_old(&mut self) {
        self.cache.retain(|_, (_, is_old)| !std::mem::replace(is_old, true));
        self.cached_bytes = self.cache.values().map(|(it, _)| it.bytes + OVERHEAD).sum();
    }
}
