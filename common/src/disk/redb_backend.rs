//! A redb storage backend on top of [`Disk`], so that crash tests cover redb's files too.
//!
//! A file under its final name is always a complete redb database. redb rejects a file whose header was never
//! written, so a new database is created under a temporary name, closed and then renamed.
//!
//! After an I/O error redb refuses further use of the database, and [`RedbFile::reopen`] prepares the file to
//! be opened again. A failed sync can leave pages in the page cache that read back correctly but that no
//! later sync writes, so the database must not treat them as durable. The backend therefore tracks the ranges
//! written since the last successful sync ([`WriteTracker`]). Reopening reads those ranges, writes them back
//! and syncs, after which the cache and the disk agree.
//!
//! To redb this looks like a crash during a commit, from which it recovers: it overwrites nothing that the
//! previous commit needs until it has synced. A failed page write need not be tracked, because redb writes
//! the header that references a page only after all pages.

use super::{ALIGN, AlignedBuf, Disk, DiskFile, OpenMode, unreadable};
use parking_lot::Mutex;
use redb::StorageBackend;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

/// Size of the header page, which redb overwrites in place.
const HEADER_BYTES: u64 = 4096;
/// The most bytes that one read or write covers when cached data is checked or rewritten after a failed sync.
const CHUNK_BYTES: u64 = 1 << 20;

/// A redb storage backend over a file of a [`Disk`].
pub struct RedbFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    doubts: WriteTracker,
}

/// Tracks the unsynced writes and I/O errors of a database file. Cheap to clone; outlives the database.
#[derive(Clone, Debug, Default)]
pub struct WriteTracker {
    shared: Arc<Mutex<Unsynced>>,
}

#[derive(Debug, Default)]
struct Unsynced {
    /// The file's byte ranges written since the last successful sync, as a map from start offset to end
    /// offset. Overlapping and adjacent ranges are merged.
    written: BTreeMap<u64, u64>,
    /// Whether the file's length has changed since the last successful sync.
    resized: bool,
    /// The first I/O error on the file since the last `take_failure`.
    failure: Option<io::Error>,
    /// Whether a read failed with a media error.
    unreadable: bool,
}

impl Unsynced {
    fn add(&mut self, mut start: u64, mut end: u64) {
        while let Some((&from, &to)) = self.written.range(..=end).next_back().filter(|(_, to)| **to >= start)
        {
            self.written.remove(&from);
            start = start.min(from);
            end = end.max(to);
        }
        self.written.insert(start, end);
    }

    fn add_all(&mut self, written: BTreeMap<u64, u64>, resized: bool) {
        for (start, end) in written {
            self.add(start, end);
        }
        self.resized |= resized;
    }
}

impl WriteTracker {
    /// Takes the first I/O error since the previous call. redb's own error may not include it.
    #[must_use]
    pub fn take_failure(&self) -> Option<io::Error> {
        self.shared.lock().failure.take()
    }

    /// Whether a read failed with a media error, which means that the file is corrupt.
    #[must_use]
    pub fn unreadable(&self) -> bool {
        self.shared.lock().unreadable
    }

    /// Records the error, if there is one, and returns `outcome` unchanged.
    fn of<T>(&self, outcome: io::Result<T>) -> io::Result<T> {
        outcome.inspect_err(|error| {
            let again = io::Error::new(error.kind(), error.to_string());
            self.shared.lock().failure.get_or_insert(again);
        })
    }

    /// Writes every byte range that is not yet synced to the file again, then syncs. On failure all ranges
    /// stay tracked.
    fn rewrite_and_sync(&self, file: &dyn DiskFile) -> io::Result<()> {
        let mut unsynced = self.shared.lock();
        let len = file.len()?;
        if unsynced.resized {
            file.set_len(len)?;
        }
        for (&start, &end) in &unsynced.written {
            let mut at = start;
            while at < end.min(len) {
                let mut bytes = vec![0; (end.min(len) - at).min(CHUNK_BYTES) as usize];
                file.read_exact_at(&mut bytes, at)?;
                file.write_all_at(&bytes, at)?;
                at += bytes.len() as u64;
            }
        }
        file.sync_data()?;
        *unsynced = Unsynced::default();
        Ok(())
    }
}

impl fmt::Debug for RedbFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl RedbFile {
    /// Opens a database file, or creates an empty database. The directory must exist, and the caller must
    /// hold the data directory's lock because the file itself is not locked. Blocks on disk I/O.
    ///
    /// # Errors
    /// On a disk error.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        match disk.open(path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::create(disk, path),
            Ok(file) => {
                rewrite_cache_only_pages(disk, path, &*file)?;
                Ok(Self { path: path.to_owned(), file, doubts: WriteTracker::default() })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a handle to this file's tracker of unsynced writes and errors.
    #[must_use]
    pub fn tracker(&self) -> WriteTracker {
        self.doubts.clone()
    }

    /// Reopens the file of a database that failed and was closed, and makes its visible contents durable.
    /// `doubts` is the tracker of the failed database. Never creates a file. Blocks on disk I/O.
    ///
    /// # Errors
    /// On a disk error, including `NotFound`. The tracker is then unchanged.
    pub fn reopen(disk: &dyn Disk, path: &Path, doubts: &WriteTracker) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::ReadWrite)?;
        doubts.rewrite_and_sync(&*file)?;
        Ok(Self { path: path.to_owned(), file, doubts: doubts.clone() })
    }

    fn create(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let mut unfinished = OsString::from(path);
        unfinished.push(".new");
        let unfinished = PathBuf::from(unfinished);
        match disk.remove(&unfinished) {
            // Make the removal of the leftover temporary file durable before its name is reused. Otherwise,
            // after a crash, the rename below could apply to the leftover file.
            Ok(()) => disk.sync_dir(path.parent().unwrap_or(Path::new(".")))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let file = disk.open(&unfinished, OpenMode::CreateNew)?;
        let doubts = WriteTracker::default();
        let backend = Self { path: unfinished.clone(), file: file.clone(), doubts: doubts.clone() };
        let empty = redb::Builder::new().set_cache_size(1 << 20).create_with_backend(backend);
        drop(empty.map_err(|error| match redb::Error::from(error) {
            redb::Error::Io(error) => error,
            other => io::Error::other(other),
        })?);
        // redb writes once more when it closes and ignores any error, so rewrite and sync that data here.
        doubts.rewrite_and_sync(&*file)?;
        disk.rename(&unfinished, path)?;
        disk.sync_dir(path.parent().unwrap_or(Path::new(".")))?;
        Ok(Self { path: path.to_owned(), file, doubts: WriteTracker::default() })
    }
}

/// Rewrites the pages whose cached contents differ from the disk. If the previous process exited after a
/// failed sync, its [`WriteTracker`] is lost, and this process would otherwise trust pages that exist only in
/// the page cache.
fn rewrite_cache_only_pages(disk: &dyn Disk, path: &Path, file: &dyn DiskFile) -> io::Result<()> {
    let len = file.len()?;
    let direct = disk.open(path, OpenMode::ReadDirect)?;
    let longest = len.min(CHUNK_BYTES) as usize;
    let mut seen = AlignedBuf::zeroed(longest);
    let mut stored = AlignedBuf::zeroed(longest);
    let mut written = false;
    // The file ranges still to compare between page cache and disk, as (offset, length). A range that differs
    // or cannot be read is split into pages and compared again.
    let mut parts: Vec<(u64, u64)> =
        (0..len).step_by(CHUNK_BYTES as usize).map(|at| (at, CHUNK_BYTES)).collect();
    while let Some((at, most)) = parts.pop() {
        let bytes = (len - at).min(most) as usize;
        let seen = &mut seen.as_mut_slice()[..bytes];
        let stored = &mut stored.as_mut_slice()[..bytes];
        let read = file.read_exact_at(seen, at).is_ok();
        if read && direct.read_exact_at(stored, at).is_ok() && seen == stored {
            continue;
        }
        if most > ALIGN as u64 {
            parts.extend((at..at + bytes as u64).step_by(ALIGN).map(|page| (page, ALIGN as u64)));
        } else if read {
            file.write_all_at(seen, at)?;
            written = true;
        }
        // A page that cannot be read even from the cache is skipped; the error surfaces when redb needs that
        // page.
    }
    if written { file.sync_data() } else { Ok(()) }
}

impl StorageBackend for RedbFile {
    fn len(&self) -> io::Result<u64> {
        self.doubts.of(self.file.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let read = self.file.read_exact_at(out, offset);
        if read.as_ref().is_err_and(unreadable) {
            self.doubts.shared.lock().unreadable = true;
        }
        self.doubts.of(read)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.doubts.shared.lock().resized = true;
        self.doubts.of(self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        // Take the tracked ranges first: this sync does not cover writes that are made while it runs.
        let covered = std::mem::take(&mut *self.doubts.shared.lock());
        let synced = self.file.sync_data();
        let mut unsynced = self.doubts.shared.lock();
        if synced.is_err() {
            unsynced.add_all(covered.written, covered.resized);
        }
        unsynced.failure = covered.failure.or(unsynced.failure.take());
        unsynced.unreadable |= covered.unreadable;
        drop(unsynced);
        self.doubts.of(synced)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let written = self.file.write_all_at(data, offset);
        if written.is_ok() || offset < HEADER_BYTES {
            self.doubts.shared.lock().add(offset, offset + data.len() as u64);
        }
        self.doubts.of(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use redb::ReadableDatabase as _;

    proptest! {
        #[test]
        fn written_ranges_are_tracked_exactly(
            writes in prop::collection::vec((0_u64..200, 1_u64..40), 0..30),
        ) {
            let mut unsynced = Unsynced::default();
            let mut bytes = std::collections::BTreeSet::new();
            for (start, len) in writes {
                unsynced.add(start, start + len);
                bytes.extend(start..start + len);
            }
            let covered: Vec<u64> = unsynced.written.iter().flat_map(|(&start, &end)| start..end).collect();
            prop_assert_eq!(covered, bytes.into_iter().collect::<Vec<_>>());
            let ends: Vec<u64> = unsynced.written.values().copied().collect();
            prop_assert!(unsynced.written.keys().skip(1).zip(ends).all(|(next, end)| *next > end), "merged");
        }
    }

    const TABLE: redb::TableDefinition<'_, u64, u64> = redb::TableDefinition::new("t");

    fn put(database: &redb::Database, value: u64) -> Result<(), redb::Error> {
        let txn = database.begin_write()?;
        for key in 0..200 {
            txn.open_table(TABLE)?.insert(key, value)?;
        }
        Ok(txn.commit()?)
    }

    fn open(disk: &crate::disk::sim::SimDisk) -> redb::Database {
        let file = RedbFile::open(disk, Path::new("/d/t.redb")).unwrap();
        redb::Builder::new().create_with_backend(file).unwrap()
    }

    fn shows(database: &redb::Database) -> Vec<u64> {
        let table = database.begin_read().unwrap().open_table(TABLE).unwrap();
        (0..200).map(|key| table.get(key).unwrap().unwrap().value()).collect()
    }

    /// A sync fails and the process exits. The next process reads the database, and then power is lost.
    #[test]
    fn what_the_next_process_sees_after_a_failed_sync_is_on_the_disk() {
        use crate::disk::sim::{Crash, SimDisk};
        for sync in 0..3 {
            let disk = SimDisk::new();
            disk.create_dir_all(Path::new("/d")).unwrap();
            let database = open(&disk);
            put(&database, 1).unwrap();
            disk.fail_sync_in(sync);
            let failed = (2..9).find(|value| put(&database, *value).is_err());
            assert!(failed.is_some());
            drop(database);
            disk.disarm();
            let database = open(&disk);
            let seen = shows(&database);
            let disk = disk.crash(&Crash::Lost);
            assert_eq!(shows(&open(&disk)), seen, "sync {sync}");
        }
    }
}
