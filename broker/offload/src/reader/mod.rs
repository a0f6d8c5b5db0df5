//! Reads entries from offloaded ledgers, using range requests for runs of whole blocks, a shared block cache
//! and read-ahead. Concurrent readers of a block share one request.
//!
//! A first read in a ledger usually takes one round trip: the index and the entry's estimated byte range are
//! fetched in parallel. A sequential reader gets a read-ahead window of up to [`WINDOW_MAX`], which extends
//! into the following ledgers (`read_ahead.rs`, `scheduler.rs`). The bytes in flight for all readers are
//! bounded (`in_flight.rs`). A failure is always returned as an error, never as a missing entry.
//!
//! If a disk cache is configured, it is checked before the store and receives all fetched blocks (`disk.rs`).
//!
//! Fetching, verifying and copying run on the low-priority pool. Threads that serve publishers take the
//! reader's locks only to collect statistics.

mod cache;
#[cfg(test)]
mod concurrency_tests;
mod disk;
#[cfg(test)]
mod disk_tests;
mod hedge;
mod hedged_read;
mod in_flight;
mod load;
mod pending_fetch;
mod read_ahead;
mod scheduler;
#[cfg(test)]
mod tests;

use crate::blob::Stores;
use crate::disk_cache::{self, DiskCache};
use crate::format::block::Entry;
use crate::format::footer::Footer;
use crate::meters::Meters;
use crate::state::{ObjectRef, PartId};
use crate::verify::ObjectError;
use cache::{Cache, Found, SharedFetch};
use futures::FutureExt as _;
use geminga_common::ids::{EntryId, LedgerId, TopicId};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::TaskGroup;
use hedge::Hedge;
use in_flight::InFlight;
use parking_lot::Mutex;
pub use read_ahead::WINDOW_MAX;
use read_ahead::{READ_BYTES_MAX, ReadAhead};
use std::collections::{HashMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Cached indexes may use `1 / FOOTER_SHARE` of the cache size, in addition to the blocks.
const FOOTER_SHARE: usize = 8;

/// Identifies an offloaded ledger to read, and where it is in the object store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Target {
    /// The topic that the ledger belongs to.
    pub topic: TopicId,
    /// The id of the offloaded ledger.
    pub ledger: LedgerId,
    /// Number of entries in the ledger.
    pub entries: u64,
    /// The ledger's object and its location in it.
    pub object: ObjectRef,
}

/// Statistics of this broker's reads of offloaded ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReaderStats {
    /// Requests to the store.
    pub requests: u64,
    /// Bytes received from the object store.
    pub bytes: u64,
    /// Failed requests. A request and its retries count as one.
    pub failed: u64,
    /// Duplicate (hedged) requests, sent because the first one was slow.
    pub hedged: u64,
    /// Blocks that were already cached or being fetched when a reader needed them.
    pub hits: u64,
    /// Bytes of blocks in memory.
    pub cached_bytes: u64,
    /// Bytes requested and not yet received.
    pub in_flight_bytes: u64,
    /// Requests that are now waiting for the limit on bytes in flight (`read_in_flight_max`).
    pub waiting: u64,
    /// Total requests that have had to wait for the limit on bytes in flight (`read_in_flight_max`).
    pub waited: u64,
    /// Statistics of the disk cache, if one is configured.
    pub disk: Option<disk_cache::DiskCacheStats>,
}

/// The blocks to fetch together with an index that is not cached.
#[derive(Clone, Copy)]
struct Prefetch {
    /// Fetch the blocks around this entry.
    first: EntryId,
    /// Fetch the whole ledger if it has at most this many bytes.
    whole: u64,
    /// Whether this is read-ahead, so that no reader is waiting yet.
    is_ahead: bool,
}

/// Memory limits of the reader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReaderLimits {
    /// Size of the block cache in bytes.
    pub cache_bytes: usize,
    /// Maximum bytes in flight for all readers together.
    pub in_flight_bytes: u64,
}

#[derive(Default)]
struct Indexes {
    known: HashMap<PartId, (SharedFetch<Arc<Footer>>, usize)>,
    order: VecDeque<PartId>,
    bytes: usize,
}

struct ReaderInner {
    stores: Stores,
    cluster: String,
    tasks: TaskGroup,
    pool: LowPriorityPool,
    meters: Meters,
    disk: Option<DiskCache>,
    in_flight: InFlight,
    indexes_limit: usize,
    indexes: Mutex<Indexes>,
    cache: Mutex<Cache>,
    /// Held while choosing blocks to fetch and marking them as pending, so that no block is fetched twice.
    scheduling: Mutex<()>,
    /// The expected next position and the read-ahead window of each reader.
    read_ahead: Mutex<ReadAhead>,
    requests: AtomicU64,
    bytes: AtomicU64,
    failed: AtomicU64,
    hedged: AtomicU64,
    hits: AtomicU64,
    hedge: Mutex<Hedge>,
}

/// The reader of all offloaded ledgers of a process. Cloning shares it.
#[derive(Clone)]
pub struct Reader(Arc<ReaderInner>);

impl Reader {
    /// Creates a reader that spawns its requests in `tasks` and runs on the low-priority pool `pool`.
    #[must_use]
    pub fn new(
        stores: Stores,
        cluster: &str,
        limits: ReaderLimits,
        tasks: TaskGroup,
        pool: LowPriorityPool,
        meters: Meters,
        disk: Option<DiskCache>,
    ) -> Self {
        let cache_bytes = limits.cache_bytes;
        let in_flight = InFlight::new(limits.in_flight_bytes);
        let read_ahead = ReadAhead::new(cache_bytes as u64, in_flight.run_max());
        let shared = ReaderInner {
            stores,
            cluster: cluster.to_owned(),
            tasks,
            pool,
            meters,
            disk,
            in_flight,
            indexes_limit: cache_bytes / FOOTER_SHARE,
            indexes: Mutex::default(),
            cache: Mutex::new(Cache::new(cache_bytes)),
            scheduling: Mutex::default(),
            read_ahead: Mutex::new(read_ahead),
            requests: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            hedged: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            hedge: Mutex::default(),
        };
        Self(Arc::new(shared))
    }

    /// Returns current statistics.
    #[must_use]
    pub fn stats(&self) -> ReaderStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (waiting, waited) = self.0.in_flight.waiting();
        ReaderStats {
            requests: get(&self.0.requests),
            bytes: get(&self.0.bytes),
            failed: get(&self.0.failed),
            hedged: get(&self.0.hedged),
            hits: get(&self.0.hits),
            cached_bytes: self.0.cache.lock().bytes().0 as u64,
            in_flight_bytes: self.0.in_flight.bytes(),
            waiting,
            waited,
            disk: self.0.disk.as_ref().map(DiskCache::stats),
        }
    }

    /// If a read of this topic is waiting for the limit on bytes in flight, returns that limit.
    #[must_use]
    pub fn waits_for(&self, topic: TopicId) -> Option<u64> {
        self.0.in_flight.waits(topic).then(|| self.0.in_flight.limit())
    }

    /// Reads consecutive entries from the start of `ids`. Returns at least one entry, and at most about
    /// `bytes_max` bytes or 1 MiB, whichever is less. Only the first block is waited for; the read stops at a
    /// block that has not arrived.
    ///
    /// `bytes_max` also seeds the read-ahead window. `next` lists the topic's following ledgers, for
    /// read-ahead. `open` converts the entries, and runs on the low-priority pool too.
    ///
    /// # Errors
    /// A store request fails, the object is corrupt, or the process is shutting down.
    pub async fn read<T: Send + 'static>(
        &self,
        target: Target,
        ids: RangeInclusive<EntryId>,
        bytes_max: usize,
        next: Vec<Target>,
        open: impl FnOnce(Vec<Entry>) -> T + Send + 'static,
    ) -> Result<T, ObjectError> {
        let reader = self.clone();
        let read = async move {
            let (first, last) = ids.into_inner();
            reader.read_on_pool(&target, first, last, bytes_max, &next).await.map(open)
        };
        self.0.pool.run(read).await?
    }

    async fn read_on_pool(
        &self,
        target: &Target,
        first: EntryId,
        last: EntryId,
        bytes_max: usize,
        next: &[Target],
    ) -> Result<Vec<Entry>, ObjectError> {
        let footer =
            self.index(target, Some(Prefetch { first, whole: READ_BYTES_MAX, is_ahead: false })).await?;
        let gone =
            || ObjectError::Mismatch { key: self.key(target), what: "the requested entry is not in it" };
        let from = footer.block_of(first).ok_or_else(gone)?;
        let last = last.min(EntryId(footer.entries - 1));
        let to = footer.block_of(last).ok_or_else(gone)? + 1;
        let wanted = self.prepare(target, &footer, from..to, bytes_max as u64, next);
        let at_once = bytes_max.min(READ_BYTES_MAX as usize);
        let entries = self.entries(target, &footer, first, last, wanted.clone(), at_once).await?;
        let object = target.object.id();
        let behind = entries.last().ok_or_else(gone)?.id.next();
        // The read may have stopped short of `wanted`, so tell read-ahead where the next read will start.
        let ended = footer.block_of(behind).filter(|_| behind.0 < footer.entries).map(|nth| (object, nth));
        let goes_on = ended.or_else(|| next.first().map(|next| (next.object.id(), 0)));
        self.0.read_ahead.lock().moved((object, wanted.end), goes_on);
        Ok(entries)
    }

    /// Collects entries from cached blocks. Waits only for the first block.
    async fn entries(
        &self,
        target: &Target,
        footer: &Arc<Footer>,
        first: EntryId,
        last: EntryId,
        wanted: Range<usize>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, ObjectError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for nth in wanted {
            let found = self.0.cache.lock().get((target.object.id(), nth));
            let block = match found {
                Some(Found::Cached(block)) => block,
                Some(Found::Pending(flight)) if entries.is_empty() => flight.await?,
                // The first block is missing only if it was evicted after it was scheduled.
                None if entries.is_empty() => self.fetch(target, footer, nth..nth + 1, None).await?,
                _ => break,
            };
            let before = entries.len();
            for entry in block.iter().filter(|entry| (first..=last).contains(&entry.id)) {
                bytes += entry.size();
                if !entries.is_empty() && bytes > bytes_max {
                    break;
                }
                entries.push(entry.clone());
            }
            cache::copy_if_sparse(&block, last, &mut entries[before..]);
            if bytes > bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Returns a ledger's block index, for example to search by publish time.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn footer(&self, target: Target) -> Result<Arc<Footer>, ObjectError> {
        let reader = self.clone();
        self.0.pool.run(async move { reader.index(&target, None).await }).await?
    }

    /// Returns a ledger's block index. On a cache miss, also fetches the blocks that `prefetch` describes.
    async fn index(&self, target: &Target, prefetch: Option<Prefetch>) -> Result<Arc<Footer>, ObjectError> {
        let id = target.object.id();
        let flight = {
            let mut indexes = self.0.indexes.lock();
            match indexes.known.get(&id) {
                Some((flight, _)) => flight.clone(),
                None => {
                    let shared = self.0.clone();
                    let target = *target;
                    let load = async move {
                        let footer = match shared.index_on_disk(&target).await {
                            Some(footer) => Ok(footer),
                            None => match prefetch {
                                Some(prefetch) => shared.load_with_blocks(target, prefetch).await,
                                None => shared.load_footer(target).await,
                            },
                        };
                        footer.map(Arc::new)
                    };
                    let flight: SharedFetch<Arc<Footer>> = load.boxed().shared();
                    let bytes = (target.object.shape.size - target.object.shape.footer_offset) as usize;
                    indexes.insert(id, flight.clone(), bytes, self.0.indexes_limit);
                    flight
                }
            }
        };
        let loaded = flight.await;
        if loaded.is_err() {
            self.0.indexes.lock().remove(id);
        }
        loaded
    }

    fn key(&self, target: &Target) -> String {
        target.object.key(&self.0.cluster, target.topic, target.ledger)
    }
}

impl Indexes {
    fn insert(&mut self, id: PartId, flight: SharedFetch<Arc<Footer>>, bytes: usize, limit: usize) {
        self.known.insert(id, (flight, bytes));
        self.order.push_back(id);
        self.bytes += bytes;
        while self.bytes > limit && self.order.len() > 1 {
            if let Some(oldest) = self.order.pop_front() {
                self.forget(oldest);
            }
        }
    }

    fn forget(&mut self, id: PartId) {
        if let Some((_, bytes)) = self.known.remove(&id) {
            self.bytes -= bytes;
        }
    }

    fn remove(&mut self, id: PartId) {
        self.forget(id);
        self.order.retain(|other| *other != id);
    }
}
