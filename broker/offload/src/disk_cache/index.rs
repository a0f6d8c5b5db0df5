//! The in-memory index of the disk cache: block locations and the eviction order. It holds file handles but
//! does no I/O, so its lock is never held across a disk access.
//!
//! Whole files are evicted, oldest first. A file with a cache hit gets a second chance, so a one-off scan
//! does not push out data that is read repeatedly.

use super::format::Extent;
use crate::state::PartId;
use geminga_common::disk::DiskFile;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Identifies a cached block: the offloaded ledger and the block number. A reserved number stands for the
/// ledger's index.
pub(super) type Key = (PartId, u32);

/// The location of a cached block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BlockLocation {
    /// The number in the name of the cache file that holds the block.
    pub(super) file: u64,
    /// Offset in the file.
    pub(super) at: u64,
    /// Length in bytes.
    pub(super) length: u32,
}

struct File {
    handle: Arc<dyn DiskFile>,
    bytes: u64,
    keys: Vec<Key>,
    /// Set on a cache hit. Eviction then skips this file once and clears the flag.
    referenced: bool,
    /// Whether an error in this cache file has been logged. Only the first one is.
    error_logged: bool,
}

/// The disk cache's files, and the location of each cached block in them.
#[derive(Default)]
pub(super) struct CacheIndex {
    files: BTreeMap<u64, File>,
    /// File numbers in eviction order.
    order: Vec<u64>,
    locations: HashMap<Key, BlockLocation>,
    bytes: u64,
}

impl CacheIndex {
    /// Returns the total size of the cache files in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Looks up a block and marks its file as used. The returned handle stays readable even if the file is
    /// evicted.
    pub(super) fn find(&mut self, key: Key) -> Option<(BlockLocation, Arc<dyn DiskFile>)> {
        let location = *self.locations.get(&key)?;
        let file = self.files.get_mut(&location.file)?;
        file.referenced = true;
        Some((location, file.handle.clone()))
    }

    /// Returns whether a block is cached.
    pub(super) fn contains(&self, key: Key) -> bool {
        self.locations.contains_key(&key)
    }

    /// Registers a file of `bytes` bytes, with no blocks indexed yet.
    pub(super) fn add(&mut self, number: u64, handle: Arc<dyn DiskFile>, bytes: u64) {
        self.bytes += bytes;
        self.files
            .insert(number, File { handle, bytes, keys: Vec::new(), referenced: false, error_logged: false });
        self.order.push(number);
    }

    /// Returns a file's handle and size.
    pub(super) fn file(&self, number: u64) -> Option<(Arc<dyn DiskFile>, u64)> {
        self.files.get(&number).map(|file| (file.handle.clone(), file.bytes))
    }

    /// Updates the size of a file.
    pub(super) fn set_size(&mut self, number: u64, bytes: u64) {
        if let Some(file) = self.files.get_mut(&number) {
            self.bytes = self.bytes - file.bytes + bytes;
            file.bytes = bytes;
        }
    }

    /// Indexes the group of blocks (extent) at offset `at` of a cache file. Blocks that are already indexed
    /// keep their location.
    pub(super) fn add_extent(&mut self, number: u64, at: u64, extent: &Extent) {
        let Some(file) = self.files.get_mut(&number) else { return };
        for (nth, begin, length) in &extent.blocks {
            let key = (extent.part, *nth);
            let location = BlockLocation { file: number, at: at + u64::from(*begin), length: *length };
            if let std::collections::hash_map::Entry::Vacant(free) = self.locations.entry(key) {
                free.insert(location);
                file.keys.push(key);
            }
        }
    }

    /// Drops a block's location. Returns `true` for the first error in its file, which should be logged.
    pub(super) fn forget(&mut self, key: Key, location: BlockLocation) -> bool {
        if self.locations.get(&key) == Some(&location) {
            self.locations.remove(&key);
        }
        self.files
            .get_mut(&location.file)
            .is_some_and(|file| !std::mem::replace(&mut file.error_logged, true))
    }

    /// Removes the next file to evict from the index and returns its number.
    pub(super) fn evict(&mut self) -> Option<u64> {
        // Eviction skips a recently read file, but at most once.
        for _ in 0..self.order.len() {
            let file = self.files.get_mut(self.order.first()?)?;
            if !std::mem::take(&mut file.referenced) {
                break;
            }
            self.order.rotate_left(1);
        }
        let number = *self.order.first()?;
        self.remove(number);
        Some(number)
    }

    /// Removes a file and its blocks from the index.
    pub(super) fn remove(&mut self, number: u64) {
        self.order.retain(|other| *other != number);
        let Some(file) = self.files.remove(&number) else { return };
        self.bytes -= file.bytes;
        for key in file.keys {
            if self.locations.get(&key).is_some_and(|location| location.file == number) {
                self.locations.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::AttemptId;
    use geminga_common::disk::sim::SimDisk;
    use geminga_common::disk::{Disk as _, OpenMode};
    use std::path::Path;

    fn part(attempt: u64) -> PartId {
        PartId(AttemptId(attempt), 0)
    }

    /// An index in which file `n` holds block `n`.
    fn index(files: u64) -> CacheIndex {
        let mut index = CacheIndex::default();
        let disk = SimDisk::new();
        for number in 0..files {
            let path = format!("/{number}");
            index.add(number, disk.open(Path::new(&path), OpenMode::CreateNew).unwrap(), 8192);
            index.add_extent(number, 4096, &extent(number));
        }
        index
    }

    fn extent(nth: u64) -> Extent {
        Extent { part: part(1), blocks: vec![(nth as u32, 40, 5)], bytes: 4096 }
    }

    #[test]
    fn eviction_is_oldest_first_with_a_second_chance() {
        let mut index = index(4);
        for read in [0, 2, 0] {
            assert!(index.find((part(1), read)).is_some());
        }
        assert_eq!(index.evict(), Some(1));
        assert!(!index.contains((part(1), 1)) && index.bytes() == 3 * 8192);
        assert_eq!(
            [index.evict(), index.evict(), index.evict(), index.evict()],
            [Some(3), Some(0), Some(2), None]
        );
        assert_eq!((index.bytes(), index.locations.len()), (0, 0));
        let mut all = self::index(3);
        (0..3).for_each(|read| drop(all.find((part(1), read))));
        assert_eq!(all.evict(), Some(0), "if all files had hits, the oldest is evicted");
    }

    #[test]
    fn a_duplicate_block_keeps_its_first_location() {
        let mut index = index(2);
        index.add_extent(1, 8192, &extent(0));
        let (location, _) = index.find((part(1), 0)).unwrap();
        assert_eq!(location, BlockLocation { file: 0, at: 4136, length: 5 });
        index.remove(1);
        assert!(index.contains((part(1), 0)));
        assert!(index.find((part(2), 0)).is_none(), "another attempt has no cached blocks");
        assert!(index.forget((part(1), 0), location), "the first error in a file is logged");
        assert!(!index.forget((part(1), 0), location) && !index.contains((part(1), 0)), "only the first");
    }
}
