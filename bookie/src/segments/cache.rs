//! The block cache: a segmented LRU, bounded in bytes. A new block enters the probation list and moves to the
//! protected list on its second use, so a scan evicts only blocks on probation.

use crate::metrics::EngineGauges;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The key of a cached block: its segment id and its byte offset in that file.
pub(crate) type Key = (u64, u64);

/// Maximum share of the cache for protected blocks (those used more than once), in percent.
const PROTECTED: usize = 80;

pub(crate) struct BlockCache {
    state: Mutex<State>,
    limit: usize,
    counters: Arc<Counters>,
}

#[derive(Default)]
struct Counters {
    hits: AtomicU64,
    misses: AtomicU64,
    bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    blocks: BTreeMap<Key, Slot>,
    probation: Part,
    protected: Part,
    clock: u64,
}

/// One of the block cache's two LRU lists: blocks used once (probation) or more than once (protected).
#[derive(Default)]
struct Part {
    order: BTreeMap<u64, Key>,
    bytes: usize,
}

struct Slot {
    block: Bytes,
    used: u64,
    protected: bool,
}

impl BlockCache {
    pub(crate) fn new(limit: usize) -> Self {
        Self { state: Mutex::default(), limit, counters: Arc::default() }
    }

    /// Creates an empty cache whose size, hits and misses count towards this one's.
    pub(crate) fn sibling(&self, limit: usize) -> Self {
        Self { state: Mutex::default(), limit, counters: self.counters.clone() }
    }

    pub(crate) fn add_to(&self, gauges: &mut EngineGauges) {
        gauges.cache_bytes += self.counters.bytes.load(Relaxed);
        gauges.cache_hits += self.counters.hits.load(Relaxed);
        gauges.cache_misses += self.counters.misses.load(Relaxed);
    }

    pub(crate) fn get(&self, key: Key) -> Option<Bytes> {
        let mut state = self.state.lock();
        let state = &mut *state;
        let Some(slot) = state.blocks.get_mut(&key) else {
            self.counters.misses.fetch_add(1, Relaxed);
            return None;
        };
        self.counters.hits.fetch_add(1, Relaxed);
        state.clock += 1;
        let len = slot.block.len();
        let part = if slot.protected { &mut state.protected } else { &mut state.probation };
        part.order.remove(&slot.used);
        part.bytes -= len;
        slot.used = state.clock;
        slot.protected = true;
        state.protected.order.insert(slot.used, key);
        state.protected.bytes += len;
        let block = slot.block.clone();
        while state.protected.bytes > self.limit / 100 * PROTECTED
            && state.protected.order.len() > 1
            && let Some((used, oldest)) = state.protected.order.pop_first()
        {
            // The list of repeatedly used (protected) blocks is too large. Move its oldest block to the list
            // that is evicted first (probation).
            let Some(slot) = state.blocks.get_mut(&oldest) else { continue };
            slot.protected = false;
            state.protected.bytes -= slot.block.len();
            state.probation.order.insert(used, oldest);
            state.probation.bytes += slot.block.len();
        }
        Some(block)
    }

    pub(crate) fn put(&self, key: Key, block: &Bytes) {
        let mut state = self.state.lock();
        let state = &mut *state;
        if block.len() > self.limit || state.blocks.contains_key(&key) {
            return;
        }
        // Copy the block, because a slice would keep the whole read buffer in memory.
        let block = Bytes::copy_from_slice(block);
        state.clock += 1;
        state.probation.order.insert(state.clock, key);
        state.probation.bytes += block.len();
        self.counters.bytes.fetch_add(block.len() as u64, Relaxed);
        state.blocks.insert(key, Slot { block, used: state.clock, protected: false });
        while state.probation.bytes + state.protected.bytes > self.limit {
            let part = if state.probation.order.len() > 1 || state.protected.order.is_empty() {
                &mut state.probation
            } else {
                &mut state.protected
            };
            let Some((_, oldest)) = part.order.pop_first() else { break };
            let freed = state.blocks.remove(&oldest).map_or(0, |slot| slot.block.len());
            part.bytes -= freed;
            self.counters.bytes.fetch_sub(freed as u64, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sibling_caches_share_their_metrics() {
        let cache = BlockCache::new(10);
        let block = Bytes::from_static(b"123456");
        let sibling = cache.sibling(10);
        [(&cache, 0), (&cache, 1), (&sibling, 0)].iter().for_each(|(cache, at)| cache.put((1, *at), &block));
        assert_eq!([&cache, &sibling].map(|cache| cache.get((1, 0)).is_some()), [false, true]);
        let mut gauges = EngineGauges::default();
        cache.add_to(&mut gauges);
        assert_eq!((gauges.cache_bytes, gauges.cache_hits, gauges.cache_misses), (12, 1, 1));
    }

    #[test]
    fn a_scan_does_not_evict_hot_blocks() {
        let cache = BlockCache::new(10_000);
        let block = Bytes::from(vec![0; 1000]);
        for hot in 0..5 {
            cache.put((1, hot), &block);
            assert!(cache.get((1, hot)).is_some());
        }
        for cold in 0..1000 {
            cache.put((2, cold), &block);
        }
        assert!((0..5).all(|hot| cache.get((1, hot)).is_some()), "protected blocks stay");
        assert!(cache.get((2, 0)).is_none() && cache.get((2, 999)).is_some());
        let state = cache.state.lock();
        let handles: usize = state.blocks.values().map(|slot| slot.block.len()).sum();
        assert_eq!(handles, state.probation.bytes + state.protected.bytes);
        assert!(handles <= 10_000, "{handles}");
    }

    #[test]
    fn formerly_hot_blocks_are_eventually_evicted() {
        let cache = BlockCache::new(10_000);
        let block = Bytes::from(vec![0; 1000]);
        for n in 0..50 {
            cache.put((1, n), &block);
            assert!(cache.get((1, n)).is_some());
        }
        assert!(cache.get((1, 0)).is_none(), "old");
        assert!(cache.get((1, 49)).is_some() && cache.get((1, 43)).is_some());
        cache.put((1, 100), &Bytes::from(vec![0; 10_001]));
        assert!(cache.get((1, 100)).is_none(), "larger than all of it");
    }
}
