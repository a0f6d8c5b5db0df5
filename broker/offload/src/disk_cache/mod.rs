//! An optional cache of offloaded blocks on the broker's local disk. It survives restarts. Without a
//! configured directory it uses no threads, files or locks.
//!
//! The cache is never trusted. Blocks are keyed by the attempt id, which is never reused, and each is
//! verified against the checksum in the object's index. A corrupt, truncated or missing file, or a full or
//! failing disk, never fails a read: the error is counted and logged, and the reader uses the store. A crash
//! loses only the blocks that were not written yet.
//!
//! | File | Contents |
//! |---|---|
//! | `format.rs` | the file format; no I/O |
//! | `index.rs` | block locations and the eviction order; no I/O |
//! | `writer.rs` | the background writer and disk space limits |
//!
//! All file I/O runs on blocking threads of the low-priority pool, which exit when idle.

mod format;
mod index;
mod writer;

use crate::state::PartId;
use bytes::Bytes;
pub(crate) use format::INDEX;
use geminga_common::clock::{Clock, Mono};
use geminga_common::disk::{Disk, DiskFile, OpenMode};
use geminga_common::error::Code;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::{OnFailure, TaskGroup};
use index::{BlockLocation, CacheIndex, Key};
use parking_lot::Mutex;
use std::any::Any;
use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
#[cfg(test)]
pub(crate) use writer::QUEUE_MAX;
use writer::{Output, Queue};

/// The lock file that reserves the directory for one process.
const LOCK: &str = "LOCK";
/// Name prefix of cache files.
const PREFIX: &str = "blocks-";
/// Target number of cache files. Eviction deletes a whole file, so each is at most `1 / FILES` of the cache.
const FILES: u64 = 16;
/// How long startup waits for the scan of existing files.
const SCAN_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum concurrent file reads. Each holds a thread, and more would not make the disk faster.
const READS_MAX: usize = 4;
/// How long reads or writes pause after an error, so that a full or failing disk is not retried constantly.
pub(crate) const ERROR_PAUSE: Duration = Duration::from_secs(60);

/// Disk cache settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The directory for the cache files. Nothing else may use it.
    pub dir: PathBuf,
    /// Maximum total size of the cache files.
    pub bytes: u64,
    /// Percentage of the file system to leave free.
    pub free_percent: u64,
    /// How long a reader waits for the disk before it falls back to the store.
    pub read_timeout: Duration,
}

/// The kind of a disk cache error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CacheErrorKind {
    /// Cached data is corrupt.
    Damaged,
    /// A file cannot be read.
    Read,
    /// A file cannot be written, created or deleted.
    Write,
    /// The file system is full, or below the free-space limit.
    ReaderLimits,
}

impl CacheErrorKind {
    /// All kinds.
    pub const ALL: [CacheErrorKind; 4] =
        [CacheErrorKind::Damaged, CacheErrorKind::Read, CacheErrorKind::Write, CacheErrorKind::ReaderLimits];

    /// The value of the `reason` metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            CacheErrorKind::Damaged => "damaged",
            CacheErrorKind::Read => "read",
            CacheErrorKind::Write => "write",
            CacheErrorKind::ReaderLimits => "room",
        }
    }
}

/// Disk cache statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskCacheStats {
    /// Blocks and ledger indexes that were read from the disk cache instead of from the object store.
    pub hits: u64,
    /// Blocks and ledger indexes that were not in the disk cache, or were unusable there.
    pub misses: u64,
    /// Bytes served from the cache.
    pub read_bytes: u64,
    /// Bytes written to the cache files.
    pub written_bytes: u64,
    /// Blocks and indexes that were not written because the write queue was full or writes were paused.
    pub left_out: u64,
    /// Current total size of the cache files.
    pub bytes: u64,
    /// Errors, in the order of [`CacheErrorKind::ALL`].
    pub errors: [u64; CacheErrorKind::ALL.len()],
}

#[derive(Default)]
struct Counts {
    hits: AtomicU64,
    misses: AtomicU64,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    left_out: AtomicU64,
    errors: [AtomicU64; CacheErrorKind::ALL.len()],
}

struct CacheInner {
    settings: Settings,
    file_bytes: u64,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    tasks: TaskGroup,
    pool: LowPriorityPool,
    /// The directory lock, held for the life of the cache.
    _lock: Box<dyn Any + Send + Sync>,
    index: Mutex<CacheIndex>,
    queue: Mutex<Queue>,
    reads: Arc<Semaphore>,
    /// Reads are paused until this time, after a read timed out.
    reads_paused_until: Mutex<Mono>,
    counts: Counts,
}

/// The disk cache of a process. Cloning shares it.
#[derive(Clone)]
pub struct DiskCache(Arc<CacheInner>);

impl DiskCache {
    /// Opens the cache, creating the directory if needed, and scans existing files. A scan that takes more
    /// than half a second continues in the background; blocks that it has not reached yet count as misses.
    ///
    /// # Errors
    /// The directory cannot be created, listed or locked.
    pub async fn open(
        settings: Settings,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        tasks: TaskGroup,
        pool: LowPriorityPool,
    ) -> io::Result<Self> {
        let group = tasks.clone();
        let own = pool.clone();
        let opened = pool.blocking(move || Self::opened(settings, disk, clock, group, own)).await;
        let (cache, numbers) = opened.map_err(io::Error::other)??;
        let scan = cache.clone();
        let mut scan = Box::pin(async move { scan.scan_files(numbers).await });
        // Wait briefly for the scan of existing cache files, because many reads arrive right after startup.
        if tokio::time::timeout(SCAN_TIMEOUT, &mut scan).await.is_err() {
            tasks.spawn("disk cache", OnFailure::Log, scan);
        }
        Ok(cache)
    }

    fn opened(
        settings: Settings,
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        tasks: TaskGroup,
        pool: LowPriorityPool,
    ) -> io::Result<(Self, Vec<u64>)> {
        disk.create_dir_all(&settings.dir)?;
        let lock = disk.lock(&settings.dir.join(LOCK))?;
        let names = disk.list(&settings.dir)?;
        let numbers: Vec<u64> = names.iter().filter_map(|name| parse_file_name(name)).collect();
        let next = numbers.last().map_or(0, |last| last + 1);
        let shared = CacheInner {
            file_bytes: (settings.bytes / FILES).min(1 << 30),
            settings,
            disk,
            clock,
            tasks,
            pool,
            _lock: lock,
            index: Mutex::default(),
            queue: Mutex::new(Queue::new(Output::new(next))),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            reads_paused_until: Mutex::default(),
            counts: Counts::default(),
        };
        for number in &numbers {
            shared.adopt(*number);
        }
        shared.shrink();
        Ok((Self(Arc::new(shared)), numbers))
    }

    /// Indexes the files of an earlier process, newest first.
    async fn scan_files(&self, numbers: Vec<u64>) {
        for number in numbers.into_iter().rev() {
            let shared = self.0.clone();
            if self.0.pool.blocking(move || shared.scan_file(number)).await.is_err() {
                return;
            }
        }
    }

    /// Returns current statistics.
    #[must_use]
    pub fn stats(&self) -> DiskCacheStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counts = &self.0.counts;
        DiskCacheStats {
            hits: get(&counts.hits),
            misses: get(&counts.misses),
            read_bytes: get(&counts.read_bytes),
            written_bytes: get(&counts.written_bytes),
            left_out: get(&counts.left_out),
            bytes: self.0.index.lock().bytes(),
            errors: [0, 1, 2, 3].map(|nth| get(&counts.errors[nth])),
        }
    }

    /// Returns whether the write queue is drained.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.0.queue.lock().is_idle()
    }

    /// Reads cached blocks of one ledger. `wanted` lists block numbers (or [`INDEX`]) with their expected
    /// lengths. `open` gets the position in `wanted` and the bytes, and decodes them; if it returns `None`,
    /// the block is treated as corrupt and dropped. Returns one result per wanted block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        part: PartId,
        wanted: Vec<(u32, u32)>,
        open: impl Fn(usize, Bytes) -> Option<T> + Send + 'static,
    ) -> Vec<Option<T>> {
        let found: Vec<_> = {
            let mut index = self.0.index.lock();
            wanted.iter().map(|(nth, _)| index.find((part, *nth))).collect()
        };
        let paused = self.0.clock.mono() < *self.0.reads_paused_until.lock();
        let read = if paused || found.iter().all(Option::is_none) {
            None
        } else {
            self.read_located(part, &wanted, found, open).await
        };
        let read = read.unwrap_or_else(|| wanted.iter().map(|_| None).collect());
        let hits = read.iter().flatten().count() as u64;
        let bytes =
            read.iter().zip(&wanted).filter(|(read, _)| read.is_some()).map(|(_, want)| u64::from(want.1));
        self.0.counts.read_bytes.fetch_add(bytes.sum(), Ordering::Relaxed);
        self.0.counts.hits.fetch_add(hits, Ordering::Relaxed);
        self.0.counts.misses.fetch_add(read.len() as u64 - hits, Ordering::Relaxed);
        read
    }

    /// Reads blocks from their known locations in the cache files. Returns `None` on timeout or shutdown.
    async fn read_located<T: Send + 'static>(
        &self,
        part: PartId,
        wanted: &[(u32, u32)],
        found: Vec<Option<(BlockLocation, Arc<dyn DiskFile>)>>,
        open: impl Fn(usize, Bytes) -> Option<T> + Send + 'static,
    ) -> Option<Vec<Option<T>>> {
        let shared = self.0.clone();
        let wanted = wanted.to_vec();
        let work = move || {
            let each = found.into_iter().zip(&wanted).enumerate();
            each.map(|(at, (found, (nth, length)))| {
                let (location, file) = found?;
                let other =
                    || (CacheErrorKind::Damaged, "block does not match the object's index".to_owned());
                let opened =
                    read_block(&*file, location, *length).and_then(|bytes| open(at, bytes).ok_or_else(other));
                opened
                    .map_err(|(reason, what)| shared.discard_block((part, *nth), location, reason, &what))
                    .ok()
            })
            .collect::<Vec<_>>()
        };
        let reading = async {
            // The semaphore is never closed. The permit moves into the closure, so a hung read keeps it.
            let permit = self.0.reads.clone().acquire_owned().await;
            let work = move || {
                let _permit = permit;
                work()
            };
            self.0.pool.blocking(work).await.ok()
        };
        match tokio::time::timeout(self.0.settings.read_timeout, reading).await {
            Ok(read) => read,
            Err(_) => {
                *self.0.reads_paused_until.lock() = self.0.clock.mono() + ERROR_PAUSE;
                self.0.report(CacheErrorKind::Read, &"read timed out", "pausing reads for a minute");
                None
            }
        }
    }
}

fn read_block(
    file: &dyn DiskFile,
    location: BlockLocation,
    length: u32,
) -> Result<Bytes, (CacheErrorKind, String)> {
    if location.length != length {
        return Err((CacheErrorKind::Damaged, format!("block length {}, not {length}", location.length)));
    }
    let mut bytes = vec![0; length as usize];
    match file.read_exact_at(&mut bytes, location.at) {
        Ok(()) => Ok(bytes.into()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err((CacheErrorKind::Damaged, error.to_string()))
        }
        Err(error) => Err((CacheErrorKind::Read, error.to_string())),
    }
}

/// Parses the number from a cache file name. Returns `None` for other files, which are left alone.
fn parse_file_name(name: &str) -> Option<u64> {
    let number = name.strip_prefix(PREFIX).filter(|number| number.len() == 16)?;
    // Ignore `u64::MAX`, because the next file number would overflow.
    u64::from_str_radix(number, 16).ok().filter(|number| file_name(*number) == name && *number < u64::MAX)
}

fn file_name(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

impl CacheInner {
    fn path(&self, number: u64) -> PathBuf {
        self.settings.dir.join(file_name(number))
    }

    fn count(&self, reason: CacheErrorKind) {
        self.counts.errors[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a disk cache error, and logs it together with `consequence`: what the cache does as a result.
    fn report(&self, reason: CacheErrorKind, what: &dyn Display, consequence: &str) {
        self.count(reason);
        tracing::warn!(
            code = %Code::DISK_CACHE_FAILED,
            dir = %self.settings.dir.display(),
            reason = reason.name(),
            "offload disk cache: {what}; {consequence}"
        );
    }

    /// Drops an unusable block from the index. Logs only the first error of each file.
    fn discard_block(&self, key: Key, location: BlockLocation, reason: CacheErrorKind, what: &str) {
        if self.index.lock().forget(key, location) {
            let what = format_args!("{} at {}: {what}", file_name(location.file), location.at).to_string();
            self.report(reason, &what, "fetching the affected blocks from the object store");
        } else {
            self.count(reason);
        }
    }

    /// Registers a file of an earlier process, or deletes it if it cannot be opened.
    fn adopt(&self, number: u64) {
        let opened = self.disk.open(&self.path(number), OpenMode::Read);
        match opened.and_then(|file| file.len().map(|bytes| (file, bytes))) {
            Ok((file, bytes)) => self.index.lock().add(number, file, bytes),
            Err(error) => {
                self.report(CacheErrorKind::Read, &error, "deleting the file");
                self.remove(number);
            }
        }
    }

    /// Scans a cache file and adds its blocks to the in-memory index.
    fn scan_file(&self, number: u64) {
        let Some((file, bytes)) = self.index.lock().file(number) else { return };
        let mut page = vec![0; format::PAGE];
        let mut at = 0;
        while at + format::PAGE as u64 <= bytes {
            if let Err(error) = file.read_exact_at(&mut page, at) {
                return self.report(CacheErrorKind::Read, &error, "ignoring the rest of the file");
            }
            if at == 0 {
                if !format::is_known(&page) {
                    break;
                }
                at = format::PAGE as u64;
                continue;
            }
            // An invalid header is a torn write at the end of the file.
            let Some(extent) = format::open(&page) else { return };
            if at + u64::from(extent.bytes) > bytes {
                return;
            }
            self.index.lock().add_extent(number, at, &extent);
            at += u64::from(extent.bytes);
        }
        if at == 0 {
            self.index.lock().remove(number);
            // A crash may leave a file without its first page.
            if bytes >= format::PAGE as u64 {
                let what = format!("{} has an invalid header or unknown version", file_name(number));
                self.report(CacheErrorKind::Damaged, &what, "deleting the file");
            }
            self.remove(number);
        }
    }

    /// Evicts files until the cache is within its size limit.
    fn shrink(&self) {
        while self.index.lock().bytes() > self.settings.bytes {
            let Some(number) = self.index.lock().evict() else { return };
            self.remove(number);
        }
    }

    /// Deletes a file that is no longer in the index.
    fn remove(&self, number: u64) {
        match self.disk.remove(&self.path(number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                self.report(CacheErrorKind::Write, &error, "will retry deleting the file at the next start");
            }
            _ => {}
        }
    }
}
