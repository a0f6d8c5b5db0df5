//! Bounded caches of open segment files and decoded footers, with second-chance (CLOCK) eviction.
//!
//! Lookups are lock-free, because low-priority threads use them. On a miss, those threads open the file
//! without caching it.

use super::FileProblem;
use crate::Config;
use crate::format::segment::{Block, Footer, Run};
use arc_swap::ArcSwapOption;
use geminga_common::disk::{Disk, DiskFile, OpenMode, exhausted};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

pub(super) type File = Arc<dyn DiskFile>;

/// Holds a segment's open file or decoded footer while it is cached. The segment owns the slot, and eviction
/// empties it.
pub(super) struct Slot<T> {
    value: ArcSwapOption<T>,
    used: AtomicBool,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self { value: ArcSwapOption::empty(), used: AtomicBool::new(false) }
    }
}

impl<T> Slot<T> {
    pub(super) fn get(&self) -> Option<Arc<T>> {
        let value = self.value.load_full();
        // Set `used` only if it is clear. Writing on every lookup would make cores contend for its CPU cache
        // line.
        if value.is_some() && !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        value
    }

    pub(super) fn is_empty(&self) -> bool {
        self.value.load().is_none()
    }
}

/// A cache of either open segment files or decoded footers, bounded by total weight: 1 per file, or a
/// footer's size in bytes.
pub(super) struct Pool<T> {
    handles: Mutex<Ring<T>>,
    most: usize,
}

/// Occupied slots in eviction order, with their weights. A slot is dropped with its segment.
struct Ring<T> {
    slots: VecDeque<(Weak<Slot<T>>, usize)>,
    weight: usize,
}

impl<T> Pool<T> {
    pub(super) fn new(most: usize) -> Self {
        Self { handles: Mutex::new(Ring { slots: VecDeque::new(), weight: 0 }), most }
    }

    /// Caches a value and returns it. If the slot is already filled, returns the existing value.
    pub(super) fn put(&self, slot: &Arc<Slot<T>>, value: T, weight: usize) -> Arc<T> {
        let mut ring = self.handles.lock();
        if let Some(there) = slot.get() {
            return there;
        }
        let value = Arc::new(value);
        slot.value.store(Some(value.clone()));
        // Start as unused, so that eviction spares the value only if it is read again.
        slot.used.store(false, Ordering::Relaxed);
        ring.slots.push_back((Arc::downgrade(slot), weight));
        ring.weight += weight;
        let gone = ring.shrink(self.most);
        drop(ring);
        // Drop the evicted values outside the lock: closing the last handle of a removed file frees its disk
        // blocks, which is slow.
        drop(gone);
        value
    }

    fn clear(&self) -> usize {
        let gone = self.handles.lock().shrink(0);
        gone.len()
    }
}

impl<T> Ring<T> {
    /// Evicts until the total weight is at most `most`. Returns the evicted values.
    fn shrink(&mut self, most: usize) -> Vec<Arc<T>> {
        let mut gone = Vec::new();
        while self.weight > most
            && let Some((slot, weight)) = self.slots.pop_front()
        {
            match slot.upgrade() {
                Some(there) if there.used.swap(false, Ordering::Relaxed) => {
                    self.slots.push_back((slot, weight));
                    continue;
                }
                Some(there) => gone.extend(there.value.swap(None)),
                None => {}
            }
            self.weight -= weight;
        }
        gone
    }
}

/// The file and footer caches of one store.
pub(crate) struct HandleCache {
    disk: Arc<dyn Disk>,
    pub(super) files: Pool<File>,
    pub(super) footers: Pool<Footer>,
}

impl HandleCache {
    pub(crate) fn new(disk: Arc<dyn Disk>, config: &Config) -> Arc<Self> {
        let files = Pool::new(config.segment_files);
        let footers = Pool::new(config.footer_cache);
        Arc::new(Self { disk, files, footers })
    }

    /// Opens a segment file and compares its length with `len` from the manifest.
    pub(super) fn open(&self, path: &Path, len: u64) -> (Option<File>, Option<FileProblem>) {
        let open = || self.disk.open(path, OpenMode::Read);
        let found = open()
            .or_else(|error| self.retry_after_closing_files(error, open))
            .and_then(|f| Ok((f.len()?, f)));
        match found {
            Ok((found, file)) if found == len => (Some(file), None),
            Ok((found, file)) => (Some(file), Some(FileProblem::Length(found))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (None, Some(FileProblem::Missing)),
            // The process is out of file descriptors or memory, so leave the file to be opened on first use.
            // Its length is then checked when the footer is loaded.
            Err(error) if exhausted(&error) => (None, None),
            Err(error) => (None, Some(FileProblem::Unreadable(error.kind()))),
        }
    }

    /// Reopens a segment file, which may have been renamed for deferred deletion. Takes no lock if
    /// `lock_free` is set.
    pub(super) fn reopen(&self, path: &Path, lock_free: bool) -> io::Result<File> {
        let open = || match self.disk.open(path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.open(&path.with_extension("gone"), OpenMode::Read)
            }
            other => other,
        };
        open()
            .or_else(|error| if lock_free { Err(error) } else { self.retry_after_closing_files(error, open) })
    }

    /// If the process is out of file descriptors, closes the cached files and retries.
    fn retry_after_closing_files(
        &self,
        error: io::Error,
        open: impl Fn() -> io::Result<File>,
    ) -> io::Result<File> {
        if !exhausted(&error) {
            return Err(error);
        }
        self.close_files();
        open()
    }

    /// Closes all cached files to free descriptors. Returns whether any were open.
    pub(crate) fn close_files(&self) -> bool {
        self.files.clear() > 0
    }
}

/// Bytes that a footer takes in memory.
pub(super) fn weight(footer: &Footer) -> usize {
    size_of::<Footer>() + size_of_val::<[Run]>(&footer.runs) + size_of_val::<[Block]>(&footer.blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_is_bounded_and_keeps_used_values() {
        let pool = Pool::new(3);
        let slots: Vec<Arc<Slot<usize>>> = (0..10).map(|_| Arc::default()).collect();
        for (n, slot) in slots.iter().enumerate() {
            assert_eq!(*pool.put(slot, n, 1), n);
            assert_eq!(slots[0].get().as_deref(), Some(&0), "kept because it is in use");
            assert!(slots.iter().filter(|slot| !slot.is_empty()).count() <= 3);
        }
        assert_eq!(*pool.put(&slots[0], 77, 1), 0, "the existing value wins");
        pool.clear();
        assert!(slots.iter().all(|slot| slot.is_empty()));
        assert_eq!(pool.handles.lock().weight, 0);
    }

    #[test]
    fn slots_of_dropped_segments_do_not_accumulate() {
        let pool = Pool::new(2);
        let stays: Arc<Slot<usize>> = Arc::default();
        pool.put(&stays, 1, 1);
        for n in 0..100 {
            pool.put(&Arc::default(), n, 1);
        }
        let ring = pool.handles.lock();
        assert!((ring.slots.len(), ring.weight) <= (2, 2));
    }
}
