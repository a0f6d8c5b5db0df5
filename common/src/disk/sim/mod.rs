//! An in-memory disk that can simulate power loss.
//!
//! It keeps the durable image, the image that running programs see, and the pending changes between the two.
//! A crash image is the durable image plus any subset of the pending changes, torn at sector boundaries. It
//! is an independent disk, so the crashed program's handles and locks do not affect it, and it is cheap
//! because pages are shared.
//!
//! Modelled: unsynced writes that are lost, kept or torn at 512-byte sectors; names that are durable only
//! after a directory sync; a failed sync that leaves lost pages marked clean; a sync that falsely reports
//! success; a full disk, reported by the write or only by the sync; bit flips; unreadable pages.
//!
//! Not modelled: a length change that is separate from its data, misdirected writes and stalls.

mod image;
#[cfg(test)]
mod tests;

use super::{ALIGN, Disk, DiskFile, OpenMode, Space};
use crate::rng::Rng;
use image::{Change, Image, Inode, Medium, Part};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The granularity of torn writes, in bytes.
pub const SECTOR: usize = 512;

/// Which of the changes that are not yet durable survive a simulated crash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Crash {
    /// No unsynced change survives.
    Lost,
    /// All unsynced changes survive.
    Kept,
    /// All unsynced changes survive except the one with this index.
    AllBut(usize),
    /// Only the unsynced change with this index survives.
    Only(usize),
    /// All unsynced changes survive, but the last one is torn: it keeps only its sectors before this index.
    TornAfter(usize),
    /// All unsynced changes survive, but the last one is torn: it keeps only its sectors from this index on.
    TornBefore(usize),
    /// A random subset of the sectors of all unsynced changes survives, chosen with this seed.
    Random(u64),
}

#[derive(Debug, Default)]
struct Faults {
    /// Number of syncs or direct writes that succeed before one fails.
    sync_error_in: Option<u64>,
    /// If set, `sync_error_in` counts and fails only the syncs of files with this extension.
    sync_error_of: Option<&'static str>,
    /// Whether the injected sync failure is a "disk full" error instead of an I/O error.
    sync_reports_full: bool,
    lying_sync: bool,
    bytes_left: Option<u64>,
    /// Size of the disk. Truncating, punching or removing a file frees space.
    capacity: Option<u64>,
    read_only: bool,
    /// Every open fails with `EMFILE`.
    no_files: bool,
    /// How many more files can be open at the same time. `None` is unlimited.
    files_left: Option<u64>,
    /// Pages that are unreadable until they are overwritten.
    bad_pages: BTreeSet<(Inode, u64)>,
}

#[derive(Debug)]
struct State {
    live: Image,
    medium: Medium,
    /// Files whose cached contents include data that a failed sync lost.
    dropped: BTreeSet<Inode>,
    log: Option<Vec<Change>>,
    calls: u64,
    next_inode: Inode,
    faults: Faults,
    locks: BTreeSet<PathBuf>,
}

/// A simulated disk. Clones share the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    /// A blank disk.
    #[must_use]
    pub fn new() -> Self {
        Self::of(Image::default())
    }

    fn of(image: Image) -> Self {
        let next_inode = image.files.keys().last().map_or(1, |last| last + 1);
        let medium = Medium { durable: image.clone(), pending: Vec::new() };
        let state = State {
            live: image,
            medium,
            dropped: BTreeSet::new(),
            log: None,
            calls: 0,
            next_inode,
            faults: Faults::default(),
            locks: BTreeSet::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Starts recording every change to the disk, so that [`SimDisk::history`] can replay them.
    pub fn record(&self) {
        let mut state = self.state.lock();
        state.log = Some(Vec::new());
    }

    /// Number of disk changes since `record` was called. A test uses it to note at which point of the
    /// recorded history an event happened.
    #[must_use]
    pub fn position(&self) -> usize {
        self.state.lock().log.as_ref().map_or(0, Vec::len)
    }

    /// Returns the disk changes since `record` was called, for simulating a crash after each of them. `start`
    /// is a copy of the disk from when recording began.
    #[must_use]
    pub fn history(&self, start: &SimDisk) -> History {
        let medium = start.state.lock().medium.clone();
        let changes = self.state.lock().log.clone().unwrap_or_default();
        History { medium, changes, at: 0 }
    }

    /// An independent copy of this disk.
    #[must_use]
    pub fn fork(&self) -> Self {
        let state = self.state.lock();
        let forked = Self::of(state.live.clone());
        forked.state.lock().medium = state.medium.clone();
        forked.state.lock().next_inode = state.next_inode;
        forked
    }

    /// The disk as it would be after a crash at this moment.
    #[must_use]
    pub fn crash(&self, crash: &Crash) -> Self {
        Self::of(crash_image(&self.state.lock().medium, crash))
    }

    /// Makes the n-th sync or direct write from now fail (0 is the next one). The data that it covered is
    /// lost, although later reads still return it.
    pub fn fail_sync_in(&self, n: u64) {
        self.fail_sync(n, None, false);
    }

    /// Like [`SimDisk::fail_sync_in`], counting only syncs of files with this extension.
    pub fn fail_sync_of(&self, extension: &'static str, n: u64) {
        self.fail_sync(n, Some(extension), false);
    }

    /// Like [`SimDisk::fail_sync_of`], but the sync fails with "disk full". Real syncs can do that, because
    /// many file systems allocate space only at write-back.
    pub fn fail_sync_as_full(&self, extension: &'static str, n: u64) {
        self.fail_sync(n, Some(extension), true);
    }

    fn fail_sync(&self, n: u64, of: Option<&'static str>, disk_full: bool) {
        let faults = &mut self.state.lock().faults;
        faults.sync_error_in = Some(n);
        faults.sync_error_of = of;
        faults.sync_reports_full = disk_full;
    }

    /// Cancels a scheduled sync failure that has not happened yet.
    pub fn disarm(&self) {
        self.state.lock().faults.sync_error_in = None;
    }

    /// Whether an injected sync failure, as set by `fail_sync_in`, is still to happen.
    #[must_use]
    pub fn armed(&self) -> bool {
        self.state.lock().faults.sync_error_in.is_some()
    }

    /// Makes syncs and direct writes report success without making anything durable.
    pub fn lie(&self, lying: bool) {
        self.state.lock().faults.lying_sync = lying;
    }

    /// Allows files to grow by only this many more bytes. `None` removes the limit.
    pub fn limit(&self, bytes: Option<u64>) {
        self.state.lock().faults.bytes_left = bytes;
    }

    /// Sets the size of the disk; `None` is unlimited. Unlike with [`SimDisk::limit`], freed space can be
    /// reused.
    pub fn capacity(&self, bytes: Option<u64>) {
        self.state.lock().faults.capacity = bytes;
    }

    /// The used disk space in bytes. Files that were removed do not count, even if they are still open.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.state.lock().used()
    }

    /// Makes the file system read-only.
    pub fn read_only(&self, on: bool) {
        self.state.lock().faults.read_only = on;
    }

    /// Makes every open fail with `EMFILE`. Files that are already open keep working.
    pub fn no_more_files(&self, on: bool) {
        self.state.lock().faults.no_files = on;
    }

    /// Limits how many more files can be open at the same time. `None` removes the limit.
    pub fn files_left(&self, files: Option<u64>) {
        self.state.lock().faults.files_left = files;
    }

    /// All files, with their lengths.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.state.lock();
        let len = |file: &Inode| state.live.files.get(file).map_or(0, |f| f.len);
        state.live.names.iter().map(|(path, file)| (path.clone(), len(file))).collect()
    }

    /// The bytes of a file.
    ///
    /// # Errors
    /// When there is no such file.
    pub fn bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        let file = state.live.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        let content = state.live.files.get(file).cloned().unwrap_or_default();
        let mut out = vec![0; content.len as usize];
        content.read(&mut out, 0)?;
        Ok(out)
    }

    /// Flips one bit of a file, in both the live and the durable image.
    pub fn flip(&self, path: &Path, byte: u64, bit: u8) {
        let mut state = self.state.lock();
        let Some(file) = state.live.names.get(path).copied() else { return };
        let state = &mut *state;
        for image in [&mut state.live, &mut state.medium.durable] {
            let Some(content) = image.files.get_mut(&file).filter(|c| byte < c.len) else { continue };
            let content = Arc::make_mut(content);
            let mut one = [0];
            if content.read(&mut one, byte).is_ok() {
                content.write(&[one[0] ^ (1 << (bit % 8))], byte);
            }
        }
    }

    /// Makes the page that contains `byte` unreadable until it is overwritten. Copies of the disk made by
    /// `fork` or `crash` can still read the page.
    pub fn make_unreadable(&self, path: &Path, byte: u64) {
        let mut state = self.state.lock();
        if let Some(file) = state.live.names.get(path).copied() {
            state.faults.bad_pages.insert((file, byte / ALIGN as u64));
        }
    }

    /// Number of calls so far that modified or synced this disk.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.state.lock().calls
    }
}

fn crash_image(medium: &Medium, crash: &Crash) -> Image {
    let last = medium.pending.len().saturating_sub(1);
    match crash {
        Crash::Lost => medium.durable.clone(),
        Crash::Kept => medium.image(|_, _| Part::All),
        Crash::AllBut(n) => medium.image(|at, _| if at == *n { Part::None } else { Part::All }),
        Crash::Only(n) => medium.image(|at, _| if at == *n { Part::All } else { Part::None }),
        Crash::TornAfter(n) | Crash::TornBefore(n) => medium.image(|at, change| {
            if at != last {
                return Part::All;
            }
            let kept = |sector| (sector < *n) == matches!(crash, Crash::TornAfter(_));
            Part::Sectors((0..change.sectors()).map(kept).collect())
        }),
        Crash::Random(seed) => {
            let mut rng = Rng::seeded(*seed);
            medium.image(|_, change| match rng.below(3) {
                0 => Part::None,
                1 => Part::All,
                _ => Part::Sectors((0..=change.sectors()).map(|_| rng.below(2) == 0).collect()),
            })
        }
    }
}

/// The recorded changes of a simulated disk. A test replays them one at a time and simulates crashes in
/// between.
#[derive(Clone, Debug)]
pub struct History {
    medium: Medium,
    changes: Vec<Change>,
    at: usize,
}

impl History {
    /// Number of changes replayed so far.
    #[must_use]
    pub fn position(&self) -> usize {
        self.at
    }

    /// Replays the next change. Returns false at the end.
    pub fn step(&mut self) -> bool {
        let Some(change) = self.changes.get(self.at) else { return false };
        self.medium.step(change);
        self.at += 1;
        true
    }

    /// The crash outcomes to test at the current point of the replay, including `random` random ones. If the
    /// next change is a direct write, it counts as in progress.
    #[must_use]
    pub fn crashes(&self, random: u64, seed: u64) -> Vec<Crash> {
        let medium = self.with_next();
        let n = medium.pending.len();
        let mut out = vec![Crash::Lost];
        if n == 0 {
            return out;
        }
        out.push(Crash::Kept);
        if n > 1 {
            out.extend((0..n).flat_map(|at| [Crash::AllBut(at), Crash::Only(at)]));
        }
        let sectors = medium.pending[n - 1].sectors();
        let every = sectors.div_ceil(16).max(1);
        out.extend((1..sectors).step_by(every).flat_map(|at| [Crash::TornAfter(at), Crash::TornBefore(at)]));
        let mix = |k: u64| (seed ^ self.at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(k);
        out.extend((0..random).map(|k| Crash::Random(mix(k))));
        out
    }

    /// The disk as it would be after `crash` at the current point of the replay.
    #[must_use]
    pub fn disk(&self, crash: &Crash) -> SimDisk {
        SimDisk::of(crash_image(&self.with_next(), crash))
    }

    fn with_next(&self) -> Medium {
        let mut medium = self.medium.clone();
        if let Some(next @ Change::DirectWrite { .. }) = self.changes.get(self.at) {
            medium.pending.push(next.clone());
        }
        medium
    }
}

impl State {
    fn change(&mut self, change: Change) {
        self.calls += 1;
        self.live.apply(&change);
        self.medium.step(&change);
        if let Some(log) = &mut self.log {
            log.push(change);
        }
    }

    fn used(&self) -> u64 {
        let mut seen = HashSet::new();
        let named = self.live.names.values().filter(|file| seen.insert(**file));
        named.filter_map(|file| self.live.files.get(file)).map(|content| content.allocated()).sum()
    }

    fn writable(&self) -> io::Result<()> {
        if self.faults.read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.writable()?;
        if bytes > 0 && self.faults.capacity.is_some_and(|size| self.used() + bytes > size) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Some(left) = &mut self.faults.bytes_left {
            *left = left.checked_sub(bytes).ok_or(io::ErrorKind::StorageFull)?;
        }
        Ok(())
    }

    /// Whether a sync of this file counts towards the injected sync failure, which may be limited to one file
    /// extension.
    fn counts_for_failure(&self, file: Option<Inode>) -> bool {
        let Some(extension) = self.faults.sync_error_of else { return true };
        let named = |(path, inode): (&PathBuf, &Inode)| {
            Some(*inode) == file && path.extension().is_some_and(|e| e == extension)
        };
        self.live.names.iter().any(named)
    }

    /// Applies the injected faults to a sync. Returns whether the sync takes effect.
    fn sync(&mut self, file: Option<Inode>, dir: Option<&Path>) -> io::Result<bool> {
        match self.faults.sync_error_in.filter(|_| self.counts_for_failure(file)) {
            Some(0) => {
                self.faults.sync_error_in = None;
                // Like Linux after a failed sync, treat the file's dirty pages as clean: no later sync writes
                // them.
                self.dropped.extend(file);
                self.change(Change::Dropped { file, dir: dir.map(Path::to_owned) });
                let disk_full = self.faults.sync_reports_full;
                return Err(if disk_full { io::ErrorKind::StorageFull.into() } else { io_error() });
            }
            Some(n) => self.faults.sync_error_in = Some(n - 1),
            None => {}
        }
        Ok(!self.faults.lying_sync)
    }
}

fn io_error() -> io::Error {
    io::Error::from_raw_os_error(5)
}

/// The pages that `len` bytes at `offset` overlap.
fn pages(offset: u64, len: usize) -> std::ops::Range<u64> {
    offset / ALIGN as u64..(offset + len as u64).div_ceil(ALIGN as u64)
}

struct SimFile {
    state: Arc<Mutex<State>>,
    file: Inode,
    mode: OpenMode,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.faults.files_left = state.faults.files_left.map(|left| left + 1);
    }
}

struct SimLock {
    state: Arc<Mutex<State>>,
    path: PathBuf,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.state.lock().locks.remove(&self.path);
    }
}

impl Disk for SimDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if !state.live.dirs.contains(path) {
            state.writable()?;
            state.change(Change::MakeDir { path: path.to_owned() });
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        if !state.live.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let paths = state.live.names.keys().chain(&state.live.dirs);
        let within = paths.filter(|path| path.parent() == Some(dir));
        let mut names: Vec<String> =
            within.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        if state.faults.no_files || state.faults.files_left == Some(0) {
            return Err(io::Error::from_raw_os_error(24));
        }
        let file = match (mode, state.live.names.get(path).copied()) {
            (OpenMode::CreateNew | OpenMode::CreateDirect, Some(_)) => {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            (OpenMode::CreateNew | OpenMode::CreateDirect, None) => {
                state.writable()?;
                let file = state.next_inode;
                state.next_inode += 1;
                state.change(Change::Create { path: path.to_owned(), file });
                file
            }
            (_, None) => return Err(io::ErrorKind::NotFound.into()),
            (_, Some(file)) => file,
        };
        state.faults.files_left = state.faults.files_left.map(|left| left - 1);
        Ok(Arc::new(SimFile { state: self.state.clone(), file, mode }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.writable()?;
        if !state.live.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(Change::Rename { from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.writable()?;
        if !state.live.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(Change::Remove { path: path.to_owned() });
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.sync(None, Some(dir))? {
            state.change(Change::SyncDir { dir: dir.to_owned() });
        }
        Ok(())
    }

    fn space(&self, _dir: &Path) -> io::Result<Space> {
        let state = self.state.lock();
        if let Some(total) = state.faults.capacity {
            return Ok(Space { total, available: total.saturating_sub(state.used()) });
        }
        let total = 1 << 40;
        Ok(Space { total, available: state.faults.bytes_left.unwrap_or(total) })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        if !self.state.lock().locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { state: self.state.clone(), path: path.to_owned() }))
    }
}

impl SimFile {
    fn check(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let direct =
            matches!(self.mode, OpenMode::CreateDirect | OpenMode::JournalDirect | OpenMode::ReadDirect);
        let good = offset.is_multiple_of(ALIGN as u64)
            && buf.len().is_multiple_of(ALIGN)
            && buf.as_ptr().addr().is_multiple_of(ALIGN);
        if direct && !good { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(()) }
    }
}

impl DiskFile for SimFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.check(buf, offset)?;
        let state = self.state.lock();
        let bad = |page| state.faults.bad_pages.contains(&(self.file, page));
        // A direct read flushes dirty pages first, but does not see pages that a failed sync marked clean.
        let bypasses_cache = self.mode == OpenMode::ReadDirect && state.dropped.contains(&self.file);
        let medium = bypasses_cache.then(|| crash_image(&state.medium, &Crash::Kept));
        match medium.as_ref().unwrap_or(&state.live).files.get(&self.file) {
            Some(_) if pages(offset, buf.len()).any(bad) => Err(io_error()),
            Some(content) => content.read(buf, offset),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.check(buf, offset)?;
        if matches!(self.mode, OpenMode::Read | OpenMode::ReadDirect) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut state = self.state.lock();
        let len = state.live.files.get(&self.file).map_or(0, |f| f.len);
        state.reserve((offset + buf.len() as u64).saturating_sub(len))?;
        let file = self.file;
        let bytes = Arc::from(buf);
        let written = pages(offset, buf.len());
        state.faults.bad_pages.retain(|(of, page)| *of != file || !written.contains(page));
        if self.mode != OpenMode::JournalDirect {
            state.change(Change::Write { file, offset, bytes });
            return Ok(());
        }
        if state.sync(None, None)? {
            state.change(Change::DirectWrite { file, offset, bytes });
        } else {
            state.live.apply(&Change::Write { file, offset, bytes });
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let file = self.file;
        if state.sync(Some(file), None)? {
            state.change(Change::Sync { file });
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().live.files.get(&self.file).map_or(0, |f| f.len))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let before = state.live.files.get(&self.file).map_or(0, |f| f.len);
        state.reserve(len.saturating_sub(before))?;
        state.change(Change::SetLen { file: self.file, len });
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let before = self.len()?;
        if len > before { self.set_len(len) } else { Ok(()) }
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        if matches!(self.mode, OpenMode::Read | OpenMode::ReadDirect) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut state = self.state.lock();
        state.writable()?;
        state.change(Change::Punch { file: self.file, offset, len });
        Ok(())
    }
}
