//! The entry cache: each topic's newest entries (its tail), and blocks loaded by catch-up reads. All topics
//! share one [`CacheBudget`]. When it is exceeded, the oldest insertions are evicted, whichever topic they
//! belong to.
//!
//! Cached payloads share memory with the append and are never copied. A small slice can keep a whole socket
//! buffer alive, and `Bytes` does not reveal that. So a slice that does not closely follow the previous one
//! in memory is charged the size of a whole buffer. This overestimates, which keeps the budget an upper bound
//! on the pinned memory.
//!
//! Lock order: the budget's queue first, then one topic's content. Both are held only briefly.

use super::entry::{Entry, ReadEntry, ReadLimit};
use geminga_common::ids::Position;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// Bytes charged per entry in addition to its payload.
const ENTRY_OVERHEAD: usize = 128;
/// Maximum number of blocks (cached results of catch-up reads) per topic. Blocks are searched linearly.
const BLOCKS_MAX: usize = 32;

/// The memory that cached entries of all topics share.
#[derive(Debug)]
pub struct CacheBudget {
    bytes_max: usize,
    used: AtomicUsize,
    insertions: Mutex<Insertions>,
}

#[derive(Debug)]
struct Insertions {
    queue: VecDeque<Insertion>,
    purge_at: usize,
}

#[derive(Debug)]
struct Insertion {
    topic: Weak<Shared>,
    inserted: Inserted,
}

#[derive(Clone, Copy, Debug)]
enum Inserted {
    /// An insertion of a topic's newest entries. Holds the sequence number at which it ends, counted from the
    /// creation of the topic's cache.
    Tail(u64),
    Block(u64),
}

impl CacheBudget {
    /// Creates a cache budget of this many bytes, to be shared by all topics.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        let insertions = Mutex::new(Insertions { queue: VecDeque::new(), purge_at: 1024 });
        Arc::new(Self { bytes_max, used: AtomicUsize::new(0), insertions })
    }

    /// The bytes that cached entries currently count against the budget.
    #[must_use]
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    fn charge(&self, topic: &Arc<Shared>, bytes: usize, inserted: Inserted) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        let mut insertions = self.insertions.lock();
        match (insertions.queue.back_mut(), inserted) {
            (Some(Insertion { topic: last, inserted: Inserted::Tail(upto) }), Inserted::Tail(to))
                if std::ptr::eq(last.as_ptr(), Arc::as_ptr(topic)) =>
            {
                *upto = to;
            }
            _ => insertions.queue.push_back(Insertion { topic: Arc::downgrade(topic), inserted }),
        }
        while self.used() > self.bytes_max {
            let Some(oldest) = insertions.queue.pop_front() else { break };
            if let Some(topic) = oldest.topic.upgrade() {
                let freed = topic.content.lock().evict(oldest.inserted);
                self.release(freed);
            }
        }
        if insertions.queue.len() >= insertions.purge_at {
            insertions.queue.retain(|i| i.topic.strong_count() > 0);
            insertions.purge_at = (2 * insertions.queue.len()).max(1024);
        }
    }

    fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Shared {
    budget: Arc<CacheBudget>,
    content: Mutex<Content>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.budget.release(self.content.get_mut().bytes);
    }
}

#[derive(Debug, Default)]
struct Content {
    /// Consecutive entries up to the last confirmed one, each with the bytes that it counts against the
    /// budget.
    tail: VecDeque<(ReadEntry, usize)>,
    popped: u64,
    /// The memory address at which the most recently inserted payload ends.
    end_in_memory: usize,
    blocks: VecDeque<Block>,
    next_block: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Block {
    id: u64,
    entries: Vec<ReadEntry>,
    charge: usize,
}

impl Content {
    fn evict(&mut self, inserted: Inserted) -> usize {
        let before = self.bytes;
        match inserted {
            Inserted::Tail(upto) => while self.popped < upto && self.pop_tail() {},
            Inserted::Block(id) => self.keep_blocks(|b| b.id != id),
        }
        before - self.bytes
    }

    fn pop_tail(&mut self) -> bool {
        let Some((_, charge)) = self.tail.pop_front() else { return false };
        self.popped += 1;
        self.bytes -= charge;
        true
    }

    fn keep_blocks(&mut self, keep: impl Fn(&Block) -> bool) {
        let mut freed = 0;
        self.blocks.retain(|b| {
            let stays = keep(b);
            freed += if stays { 0 } else { b.charge };
            stays
        });
        self.bytes -= freed;
    }

    fn charge(&mut self, entry: &Entry, chunk_bytes: usize) -> usize {
        let start = entry.payload.as_ptr() as usize;
        let follows = start >= self.end_in_memory && start - self.end_in_memory < chunk_bytes;
        self.end_in_memory = start + entry.payload.len();
        let pinned = if follows { entry.payload.len() } else { entry.payload.len().max(chunk_bytes) };
        pinned + ENTRY_OVERHEAD
    }
}

/// One topic's share of the cache.
#[derive(Debug)]
pub(super) struct TopicCache {
    shared: Arc<Shared>,
    chunk_bytes: usize,
}

impl TopicCache {
    pub(super) fn new(budget: &Arc<CacheBudget>, chunk_bytes: usize) -> Self {
        let shared = Shared { budget: budget.clone(), content: Mutex::default() };
        Self { shared: Arc::new(shared), chunk_bytes }
    }

    /// Caches newly confirmed entries. They must directly follow the topic's newest cached entry.
    pub(super) fn push_tail(&self, entries: impl Iterator<Item = ReadEntry>) {
        let mut content = self.shared.content.lock();
        let before = content.bytes;
        for entry in entries {
            let charge = content.charge(&entry.entry, self.chunk_bytes);
            content.bytes += charge;
            content.tail.push_back((entry, charge));
        }
        let (added, upto) = (content.bytes - before, content.popped + content.tail.len() as u64);
        drop(content);
        if added > 0 {
            self.shared.budget.charge(&self.shared, added, Inserted::Tail(upto));
        }
    }

    /// Caches consecutive entries that were read from storage, as one block.
    pub(super) fn push_block(&self, entries: Vec<ReadEntry>) {
        let mut content = self.shared.content.lock();
        let before = content.bytes;
        if content.blocks.len() >= BLOCKS_MAX {
            let oldest = content.blocks.front().map(|b| b.id);
            content.keep_blocks(|b| Some(b.id) != oldest);
        }
        let freed = before - content.bytes;
        content.end_in_memory = 0;
        let charge = entries.iter().map(|e| content.charge(&e.entry, self.chunk_bytes)).sum();
        content.end_in_memory = 0;
        let id = content.next_block;
        content.next_block += 1;
        content.bytes += charge;
        content.blocks.push_back(Block { id, entries, charge });
        drop(content);
        self.shared.budget.release(freed);
        self.shared.budget.charge(&self.shared, charge, Inserted::Block(id));
    }

    /// Returns consecutive cached entries that start exactly at `from`, up to the limit. If they come from a
    /// block (the cached result of one storage read), also returns how many more entries that block holds.
    pub(super) fn get(&self, from: Position, limit: ReadLimit) -> Option<(Vec<ReadEntry>, Option<usize>)> {
        let content = self.shared.content.lock();
        let at = content.tail.partition_point(|(e, _)| e.position < from);
        if content.tail.get(at).is_some_and(|(e, _)| e.position == from) {
            return Some((limit.take(content.tail.range(at..).map(|(e, _)| e)), None));
        }
        content.blocks.iter().find_map(|block| {
            let at = block.entries.binary_search_by_key(&from, |e| e.position).ok()?;
            let run = limit.take(block.entries[at..].iter());
            let behind = block.entries.len() - at - run.len();
            Some((run, Some(behind)))
        })
    }

    /// Evicts the entries before `first`, which were trimmed.
    pub(super) fn trim(&self, first: Position) {
        let mut content = self.shared.content.lock();
        let before = content.bytes;
        while content.tail.front().is_some_and(|(e, _)| e.position < first) && content.pop_tail() {}
        content.keep_blocks(|b| b.entries.first().is_some_and(|e| e.position >= first));
        let freed = before - content.bytes;
        drop(content);
        self.shared.budget.release(freed);
    }
}
