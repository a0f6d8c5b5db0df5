//! The entry cache: each topic's newest entries (its tail), and blocks loaded by catch-up reads. All topics
//! share one [`CacheBudget`]. When it is exceeded, the oldest insertions are evicted, whichever topic they
//! belong to.
//!
//! Cached payloads share memory with the append and are never copied. A small slice can keep a whole socket
//! buffer alive, and `Bytes` does not reveal that. So a slice that does not closely follow the previous one
//! in memory is charged the size of a whole buffer. This overestimates, which keeps the budget an upper bound
//! on the pinned memory.
//!
//! A tail is queued for eviction in *spans* of consecutive entries. An append takes the shared lock only to
//! begin a span or to evict, and an eviction leaves the newer spans of a busy topic to its consumers.
//!
//! Lock order: the budget's queue first, then one topic's content. Both are held only briefly.

use super::entry::{Entry, ReadEntry, ReadLimit};
use geminga_common::ids::Position;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// Bytes charged per entry in addition to its payload.
const ENTRY_OVERHEAD: usize = 128;
/// Maximum number of blocks (cached results of catch-up reads) per topic. Blocks are searched linearly.
const BLOCKS_MAX: usize = 32;
/// A span of a tail ends at this many bytes, or at a sixteenth of a small budget.
const SPAN_BYTES: usize = 256 << 10;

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
    /// A span of the topic's tail, by its number.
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

    /// Queues a new span or block, if there is one, and evicts until the budget is kept.
    fn enforce(&self, topic: &Arc<Shared>, inserted: Option<Inserted>) {
        if inserted.is_none() && self.used() <= self.bytes_max {
            return;
        }
        let mut insertions = self.insertions.lock();
        insertions
            .queue
            .extend(inserted.map(|inserted| Insertion { topic: Arc::downgrade(topic), inserted }));
        while self.used() > self.bytes_max {
            let Some(oldest) = insertions.queue.pop_front() else { break };
            if let Some(topic) = oldest.topic.upgrade() {
                let freed = topic.content.lock().evict(oldest.inserted);
                self.release(freed);
            }
        }
        if insertions.queue.len() >= insertions.purge_at {
            insertions
                .queue
                .retain(|i| i.topic.upgrade().is_some_and(|topic| topic.content.lock().holds(i.inserted)));
            insertions.purge_at = (2 * insertions.queue.len()).max(1024);
        }
    }

    /// Call this under the topic's lock, so that no eviction can release the bytes first.
    fn charge(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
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
    /// Consecutive entries up to the last confirmed one.
    tail: VecDeque<Span>,
    /// The number and the size of the newest span.
    span: u64,
    span_bytes: usize,
    /// The memory address at which the most recently inserted payload ends.
    end_in_memory: usize,
    blocks: VecDeque<Block>,
    next_block: u64,
    bytes: usize,
}

/// Never empty. Each span has its own queue, because growing one queue of all entries would take milliseconds.
#[derive(Debug)]
struct Span {
    number: u64,
    entries: VecDeque<TailEntry>,
}

#[derive(Debug)]
struct TailEntry {
    entry: ReadEntry,
    charge: usize,
}

#[derive(Debug)]
struct Block {
    id: u64,
    positions: RangeInclusive<Position>,
    entries: Vec<ReadEntry>,
    charge: usize,
}

impl Content {
    fn evict(&mut self, inserted: Inserted) -> usize {
        let before = self.bytes;
        match inserted {
            Inserted::Tail(span) => self.pop_tail_while(|number, _| number <= span),
            Inserted::Block(id) => self.keep_blocks(|b| b.id != id),
        }
        before - self.bytes
    }

    fn holds(&self, inserted: Inserted) -> bool {
        match inserted {
            Inserted::Tail(span) => self.tail.front().is_some_and(|oldest| oldest.number <= span),
            Inserted::Block(id) => self.blocks.iter().any(|block| block.id == id),
        }
    }

    /// `evicts` gets the number of an entry's span, and its position.
    fn pop_tail_while(&mut self, evicts: impl Fn(u64, Position) -> bool) {
        while let Some(Span { number, entries }) = self.tail.front_mut() {
            while let Some(oldest) = entries.pop_front_if(|it| evicts(*number, it.entry.position)) {
                self.bytes -= oldest.charge;
            }
            if !entries.is_empty() {
                return;
            }
            self.tail.pop_front();
        }
        // A topic that was busy once must not keep its large, uncharged queue.
        self.tail.shrink_to(1);
    }

    /// The entries of the tail that are not before `from`.
    fn tail_from(&self, from: Position) -> impl Iterator<Item = &ReadEntry> {
        let is_before = move |it: &TailEntry| it.entry.position < from;
        let start = self.tail.partition_point(|span| span.entries.back().is_some_and(is_before));
        let rest = self.tail.range(start..).map(|span| &span.entries);
        rest.flat_map(move |it| it.range(it.partition_point(is_before)..)).map(|it| &it.entry)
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
        let budget = &self.shared.budget;
        let begins_span =
            content.tail.is_empty() || content.span_bytes >= SPAN_BYTES.min(budget.bytes_max / 16);
        if begins_span {
            content.span += 1;
            content.span_bytes = 0;
        }
        let span = content.span;
        let newest = content.tail.pop_back_if(|it| it.number == span);
        let mut newest = newest.unwrap_or(Span { number: span, entries: VecDeque::new() });
        for entry in entries {
            let charge = content.charge(&entry.entry, self.chunk_bytes);
            content.bytes += charge;
            newest.entries.push_back(TailEntry { entry, charge });
        }
        content.tail.extend(Some(newest).filter(|it| !it.entries.is_empty()));
        content.span_bytes += content.bytes - before;
        budget.charge(content.bytes - before);
        drop(content);
        budget.enforce(&self.shared, begins_span.then_some(Inserted::Tail(span)));
    }

    /// Caches consecutive entries that were read from storage, as one block.
    pub(super) fn push_block(&self, entries: Vec<ReadEntry>) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        let positions = first.position..=last.position;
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
        content.blocks.push_back(Block { id, positions, entries, charge });
        self.shared.budget.charge(charge);
        drop(content);
        self.shared.budget.release(freed);
        self.shared.budget.enforce(&self.shared, Some(Inserted::Block(id)));
    }

    /// Returns consecutive cached entries that start exactly at `from`, up to the limit. If they come from a
    /// block (the cached result of one storage read), also returns how many more entries that block holds.
    pub(super) fn get(&self, from: Position, limit: ReadLimit) -> Option<(Vec<ReadEntry>, Option<usize>)> {
        let content = self.shared.content.lock();
        let mut tail = content.tail_from(from).peekable();
        if tail.peek().is_some_and(|it| it.position == from) {
            return Some((limit.take(tail), None));
        }
        content.blocks.iter().filter(|block| block.positions.contains(&from)).find_map(|block| {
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
        content.pop_tail_while(|_, position| position < first);
        content.keep_blocks(|block| *block.positions.start() >= first);
        let freed = before - content.bytes;
        drop(content);
        self.shared.budget.release(freed);
    }
}
