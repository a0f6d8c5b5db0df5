//! Tests of the reader with a disk cache, over a simulated store and disk: correctness under disk faults, and
//! request counts.

use super::tests::{Rig, entry, rig, stored};
use super::*;
use crate::blob::BlobStore as _;
use crate::blob::sim::{Faults, SimBlobs};
use crate::disk_cache::{CacheErrorKind, DiskCacheStats as Disk, ERROR_PAUSE, QUEUE_MAX, Settings};
use crate::key::AttemptId;
use bytes::Bytes;
use geminga_common::clock::{Clock, ManualClock};
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::disk::{Disk as Drive, DiskFile, OpenMode, Space};
use std::any::Any;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

const ENTRIES: u64 = 640;
const SIZE: usize = 16 << 10;
const MIB: u64 = 1 << 20;

/// One simulated broker process: a reader of offloaded ledgers, its disk cache and its clock.
struct Process {
    reader: Reader,
    cache: DiskCache,
    clock: Arc<ManualClock>,
}

fn settings(bytes: u64) -> Settings {
    Settings { dir: "/cache".into(), bytes, free_percent: 1, read_timeout: Duration::from_secs(60) }
}

async fn process(blobs: &SimBlobs, disk: impl Drive, bytes: u64) -> Process {
    let clock = Arc::new(ManualClock::at_wall_ms(0));
    let tasks = TaskGroup::new();
    let shared: Arc<dyn Clock> = clock.clone();
    let opened = DiskCache::open(
        settings(bytes),
        Arc::new(disk),
        shared.clone(),
        tasks.clone(),
        LowPriorityPool::inline(),
    );
    let cache = opened.await.unwrap();
    let limits = ReaderLimits { cache_bytes: 32 << 20, in_flight_bytes: 64 << 20 };
    let meters = Meters::new(shared);
    let blobs = Stores::only(Arc::new(blobs.clone()));
    let reader =
        Reader::new(blobs, "c", limits, tasks, LowPriorityPool::inline(), meters, Some(cache.clone()));
    let process = Process { reader, cache, clock };
    process.settle().await;
    process
}

impl Process {
    /// Waits until background fetches and writes have finished.
    async fn settle(&self) {
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        assert!(self.cache.is_idle());
    }

    /// Reads and verifies all entries. Returns the number of store requests.
    async fn read_all(&self, target: Target, entries: u64, size: usize) -> u64 {
        let before = self.reader.stats().requests;
        let mut at = 0;
        while at < entries {
            let ids = EntryId(at)..=EntryId(entries - 1);
            for read in self.reader.read(target, ids, 1 << 20, Vec::new(), |read| read).await.unwrap() {
                assert!(read == entry(at, size), "entry {at} differs");
                at += 1;
            }
        }
        self.settle().await;
        self.reader.stats().requests - before
    }

    fn disk(&self) -> Disk {
        self.reader.stats().disk.unwrap()
    }

    fn errors(&self, reason: CacheErrorKind) -> u64 {
        self.disk().errors[reason as usize]
    }
}

fn files(disk: &SimDisk) -> Vec<PathBuf> {
    let names = disk.files().into_iter().map(|(path, _)| path);
    names.filter(|path| path.to_string_lossy().contains("blocks-")).collect()
}

/// A ledger of 10 MiB, and a disk on which all of it is cached.
async fn filled() -> (Rig, SimDisk) {
    let rig = rig(ENTRIES, SIZE, 64 << 10, 16 << 20).await;
    let disk = SimDisk::new();
    let process = process(&rig.blobs, disk.clone(), 64 * MIB).await;
    assert!(process.read_all(rig.target, ENTRIES, SIZE).await > 0);
    let stats = process.disk();
    assert_eq!((stats.hits, stats.left_out, stats.errors), (0, 0, [0; 4]));
    assert!(stats.bytes > ENTRIES * SIZE as u64 && stats.bytes == disk.used(), "{stats:?}, {}", disk.used());
    (rig, disk.fork())
}

#[tokio::test]
async fn cached_blocks_need_no_requests_after_a_restart() {
    let (rig, disk) = filled().await;
    for _ in 0..2 {
        let process = process(&rig.blobs, disk.fork(), 64 * MIB).await;
        assert_eq!(process.read_all(rig.target, ENTRIES, SIZE).await, 0);
        let stats = process.disk();
        assert_eq!((stats.misses, stats.written_bytes, stats.errors), (0, 0, [0; 4]), "{stats:?}");
        assert!(stats.hits > 160 && stats.read_bytes > ENTRIES * SIZE as u64, "{stats:?}");
        process.reader.footer(rig.target).await.unwrap();
        assert_eq!(process.reader.stats().requests, 0);
    }
}

#[tokio::test]
async fn a_small_ledger_is_cached_with_its_index() {
    let rig = rig(10, 100, 200, 16 << 20).await;
    let disk = SimDisk::new();
    let first = process(&rig.blobs, disk.clone(), 64 * MIB).await;
    assert_eq!(first.read_all(rig.target, 10, 100).await, 1);
    let next = process(&rig.blobs, disk.fork(), 64 * MIB).await;
    assert_eq!(next.read_all(rig.target, 10, 100).await, 0);
}

#[tokio::test]
async fn a_flipped_bit_costs_a_request_and_is_written_anew() {
    let (rig, disk) = filled().await;
    for path in files(&disk) {
        let length = disk.bytes(&path).unwrap().len() as u64;
        // Corrupt the cached blocks, but not the headers that locate them in the cache files.
        for byte in (0..length).filter(|byte| byte % (48 << 10) == (20 << 10) + 2000) {
            disk.flip(&path, byte, 3);
        }
    }
    let second = process(&rig.blobs, disk.clone(), 64 * MIB).await;
    let asked = second.read_all(rig.target, ENTRIES, SIZE).await;
    assert!(asked > 0 && second.errors(CacheErrorKind::Damaged) > 100, "{asked}, {:?}", second.disk());
    let third = process(&rig.blobs, disk.fork(), 64 * MIB).await;
    assert_eq!(third.read_all(rig.target, ENTRIES, SIZE).await, 0);
    assert_eq!(third.disk().errors, [0; 4]);
}

#[tokio::test]
async fn only_the_corrupt_block_of_a_run_is_fetched() {
    let (rig, disk) = filled().await;
    let (path, length) = disk.files().into_iter().max_by_key(|(_, length)| *length).unwrap();
    disk.flip(&path, length / 2, 0);
    drop(rig.blobs.reads());
    let process = process(&rig.blobs, disk, 64 * MIB).await;
    assert_eq!(process.read_all(rig.target, ENTRIES, SIZE).await, 1);
    let asked = rig.blobs.reads();
    assert!(asked[0].1.end - asked[0].1.start < 70 << 10, "{asked:?}");
    assert_eq!(process.errors(CacheErrorKind::Damaged), 1);
}

#[tokio::test]
async fn truncated_or_unknown_files_fall_back_to_the_store() {
    for kept in [0, 1, 4096, 5000, MIB, 3 * MIB + 17] {
        let (rig, disk) = filled().await;
        let cut = |path: &PathBuf| disk.open(path, OpenMode::ReadWrite).unwrap().set_len(kept).unwrap();
        // Truncate once while the cache is in use, and once before it is opened.
        let running = process(&rig.blobs, disk.clone(), 64 * MIB).await;
        files(&disk).iter().for_each(cut);
        assert!(running.read_all(rig.target, ENTRIES, SIZE).await > 0);
        assert!(running.errors(CacheErrorKind::Damaged) > 0);
        let disk = disk.fork();
        for path in files(&disk) {
            disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(kept).unwrap();
        }
        let started = process(&rig.blobs, disk.clone(), 64 * MIB).await;
        assert!(started.read_all(rig.target, ENTRIES, SIZE).await > 0, "{kept}");
    }
    let (rig, disk) = filled().await;
    disk.open(Path::new("/cache/notes"), OpenMode::CreateNew).unwrap();
    disk.open(Path::new("/cache/blocks-1"), OpenMode::CreateNew).unwrap();
    files(&disk).iter().for_each(|path| disk.flip(path, 8, 1));
    let process = process(&rig.blobs, disk.clone(), 64 * MIB).await;
    assert!(process.read_all(rig.target, ENTRIES, SIZE).await > 0, "files of another version are not read");
    assert!(process.errors(CacheErrorKind::Damaged) > 0);
    let names = disk.list(Path::new("/cache")).unwrap();
    assert!(names.contains(&"notes".to_owned()) && names.contains(&"blocks-1".to_owned()), "{names:?}");
}

/// The disk call that fails, and its error.
type Broken = Arc<Mutex<Option<(&'static str, ErrorKind)>>>;

/// A disk some of whose calls fail.
struct Failing(SimDisk, Broken);

struct FailingFile(Arc<dyn DiskFile>, Broken);

fn check_fault(broken: &Broken, call: &str) -> io::Result<()> {
    let broken = *broken.lock();
    broken.filter(|(what, _)| *what == call).map_or(Ok(()), |(_, kind)| Err(kind.into()))
}

impl Drive for Failing {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        check_fault(&self.1, if mode == OpenMode::Read { "open" } else { "create" })?;
        Ok(Arc::new(FailingFile(self.0.open(path, mode)?, self.1.clone())))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        check_fault(&self.1, "remove")?;
        self.0.remove(path)
    }
    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        panic!("a cache waits for no sync")
    }
    fn space(&self, dir: &Path) -> io::Result<Space> {
        check_fault(&self.1, "space")?;
        self.0.space(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.0.lock(path)
    }
}

impl DiskFile for FailingFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        check_fault(&self.1, "read")?;
        self.0.read_exact_at(buf, offset)
    }
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        check_fault(&self.1, "write")?;
        self.0.write_all_at(buf, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        panic!("a cache waits for no sync")
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}

#[tokio::test]
async fn writes_pause_on_a_full_or_failing_disk_and_resume() {
    for (call, kind, reason) in [
        ("write", ErrorKind::StorageFull, CacheErrorKind::ReaderLimits),
        ("write", ErrorKind::Other, CacheErrorKind::Write),
        ("create", ErrorKind::ReadOnlyFilesystem, CacheErrorKind::Write),
        ("open", ErrorKind::PermissionDenied, CacheErrorKind::Write),
    ] {
        let rig = rig(ENTRIES, SIZE, 64 << 10, 16 << 20).await;
        let disk = SimDisk::new();
        let broken = Broken::default();
        let process = process(&rig.blobs, Failing(disk.clone(), broken.clone()), 64 * MIB).await;
        *broken.lock() = Some((call, kind));
        assert!(process.read_all(rig.target, ENTRIES, SIZE).await > 0);
        let stats = process.disk();
        assert_eq!(
            (process.errors(reason), stats.errors.iter().sum()),
            (1, 1),
            "{call}: one error, then writes pause"
        );
        assert!(stats.left_out > 100 && stats.written_bytes == 0, "{stats:?}");
        *broken.lock() = None;
        process.clock.advance(ERROR_PAUSE);
        // Clear the memory cache, so that blocks are fetched again and written to disk.
        for _ in 0..4 {
            process.reader.0.cache.lock().clear();
            process.read_all(rig.target, ENTRIES, SIZE).await;
        }
        let next = self::process(&rig.blobs, disk.fork(), 64 * MIB).await;
        // The index never left memory, so it is not on disk. Fetching it with its first blocks takes two
        // requests.
        assert!(next.read_all(rig.target, ENTRIES, SIZE).await <= 2);
    }
}

#[tokio::test]
async fn a_disk_that_cannot_be_read_costs_requests() {
    let (rig, disk) = filled().await;
    let broken = Broken::default();
    let process = process(&rig.blobs, Failing(disk, broken.clone()), 64 * MIB).await;
    *broken.lock() = Some(("read", ErrorKind::Other));
    assert!(process.read_all(rig.target, ENTRIES, SIZE).await > 0);
    assert!(process.errors(CacheErrorKind::Read) > 100, "{:?}", process.disk());
}

#[tokio::test]
#[allow(clippy::await_holding_lock)] // holding the lock makes the disk hang
async fn reads_pause_on_a_hung_disk() {
    let (rig, disk) = filled().await;
    let before = process(&rig.blobs, disk.fork(), 64 * MIB).await;
    let length = before.reader.footer(rig.target).await.unwrap().rows[7].length;
    let broken = Broken::default();
    let tasks = TaskGroup::new();
    let clock = Arc::new(ManualClock::at_wall_ms(0));
    let pool = LowPriorityPool::new(&tasks, "lane", 1).unwrap();
    let settings = Settings { read_timeout: Duration::from_millis(50), ..settings(64 * MIB) };
    let drive = Arc::new(Failing(disk, broken.clone()));
    let cache = DiskCache::open(settings, drive, clock.clone(), tasks.clone(), pool).await.unwrap();
    let part = rig.target.object.id();
    // Wait for the startup scan: until then the wrong length is a miss, not corruption.
    while cache.stats().errors[CacheErrorKind::Damaged as usize] == 0 {
        assert_eq!(cache.read(part, vec![(5, 1)], |_, bytes| Some(bytes.len())).await, [None]);
        tokio::task::yield_now().await;
    }
    let hung = broken.lock();
    let begun = cache.stats();
    for _ in 0..9 {
        let read = cache.read(part, vec![(7, length), (8, length)], |_, bytes| Some(bytes.len())).await;
        assert_eq!(read, [None, None]);
    }
    let stats = cache.stats();
    assert_eq!(
        (stats.errors[CacheErrorKind::Read as usize], stats.misses - begun.misses),
        (1, 18),
        "waited for once"
    );
    drop(hung);
    tasks.stop();
    assert_eq!(tasks.join(Duration::from_secs(20)).await, Vec::<String>::new());
}

#[tokio::test]
async fn the_size_and_free_space_limits_are_enforced() {
    let rig = rig(ENTRIES, SIZE, 64 << 10, 16 << 20).await;
    let disk = SimDisk::new();
    let small = process(&rig.blobs, disk.clone(), 8 * MIB).await;
    small.read_all(rig.target, ENTRIES, SIZE).await;
    assert!(disk.used() <= 8 * MIB && disk.used() > 3 * MIB, "{} bytes", disk.used());
    assert_eq!((small.disk().bytes, small.disk().errors), (disk.used(), [0; 4]));
    // A reduced size limit is enforced at startup.
    let disk = disk.fork();
    let smaller = process(&rig.blobs, disk.clone(), 4 * MIB).await;
    assert!(smaller.disk().bytes == disk.used() && disk.used() <= 4 * MIB, "{} bytes", disk.used());
    // When other files fill the disk, the cache frees space and then stops writing.
    let (rig, disk) = filled().await;
    let process = process(&rig.blobs, disk.clone(), 64 * MIB).await;
    disk.capacity(Some(disk.used() + MIB));
    let others = disk.open(Path::new("/others"), OpenMode::CreateNew).unwrap();
    others.write_all_at(&vec![1; MIB as usize], 0).unwrap();
    let grown = ObjectRef { attempt: AttemptId(4), ..rig.target.object };
    let target = Target { object: grown, ..rig.target };
    copied(&rig, target).await;
    process.read_all(target, ENTRIES, SIZE).await;
    let space = disk.space(Path::new("/cache")).unwrap();
    assert!(space.available >= space.total / 100, "{space:?}");
    disk.capacity(Some(MIB + 5000));
    process.reader.0.cache.lock().clear();
    process.read_all(rig.target, ENTRIES, SIZE).await;
    assert_eq!(
        (process.errors(CacheErrorKind::ReaderLimits), process.disk().bytes, files(&disk).len()),
        (1, 0, 0)
    );
}

/// Copies the ledger's object to the key of `target`, as if it had been uploaded again.
async fn copied(rig: &Rig, target: Target) {
    let keys = [rig.target, target].map(|target| target.object.key("c", target.topic, target.ledger));
    let whole = rig.blobs.range(&keys[0], 0..rig.target.object.shape.size).await.unwrap();
    rig.blobs.put(&keys[1], vec![whole], u64::MAX).await.unwrap();
}

#[tokio::test]
async fn bytes_of_another_object_are_never_served() {
    let (rig, disk) = filled().await;
    // A second upload of the same ledger must not be served from the first upload's cached blocks.
    let other = Target { object: ObjectRef { attempt: AttemptId(4), ..rig.target.object }, ..rig.target };
    copied(&rig, other).await;
    let process = process(&rig.blobs, disk.fork(), 64 * MIB).await;
    assert!(process.read_all(other, ENTRIES, SIZE).await > 0);
    assert_eq!((process.disk().hits, process.disk().errors), (0, [0; 4]));
    // Stale cached blocks are detected even if an object with other bytes reuses the upload id and lengths.
    let blobs = SimBlobs::new(Faults::default());
    let other = |id| Entry { payload: vec![0xee; SIZE].into(), ..entry(id, 0) };
    let impostor = stored(&blobs, ENTRIES, 64 << 10, other).await;
    let process = self::process(&blobs, disk.fork(), 64 * MIB).await;
    let read = process
        .reader
        .read(impostor, EntryId(0)..=EntryId(ENTRIES - 1), 1 << 20, Vec::new(), |read| read)
        .await;
    assert!(read.unwrap().iter().all(|entry| entry.payload.iter().all(|byte| *byte == 0xee)));
    assert!(process.errors(CacheErrorKind::Damaged) > 0);
}

#[tokio::test]
async fn reads_are_correct_after_a_crash_at_any_point() {
    let rig = rig(64, 4 << 10, 16 << 10, 16 << 20).await;
    let blank = SimDisk::new();
    let disk = blank.fork();
    disk.record();
    process(&rig.blobs, disk.clone(), 64 * MIB).await.read_all(rig.target, 64, 4 << 10).await;
    let mut history = disk.history(&blank);
    let mut states = 0;
    let mut asked = 0;
    loop {
        for crash in history.crashes(4, states).into_iter().chain([Crash::Kept]) {
            let process = process(&rig.blobs, history.disk(&crash), 64 * MIB).await;
            asked += u64::from(process.read_all(rig.target, 64, 4 << 10).await > 0);
            states += 1;
        }
        if !history.step() {
            break;
        }
    }
    assert!(states > 20 && asked > 5 && asked < states, "{asked} of {states}");
}

#[tokio::test]
async fn the_directory_is_locked_and_a_full_queue_drops_writes() {
    let rig = rig(10, 100, 200, 16 << 20).await;
    let disk = SimDisk::new();
    let process = process(&rig.blobs, disk.clone(), 64 * MIB).await;
    let again = DiskCache::open(
        settings(MIB),
        Arc::new(disk),
        process.clock.clone(),
        TaskGroup::new(),
        LowPriorityPool::inline(),
    );
    assert_eq!(again.await.err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    let offer =
        |nth| process.cache.offer(rig.target.object.id(), vec![(nth, Bytes::from_static(b"x"))], QUEUE_MAX);
    offer(1);
    offer(2);
    assert_eq!(process.disk().left_out, 1, "memory for one of the two");
    process.settle().await;
    offer(2);
    process.settle().await;
    assert_eq!(process.disk().left_out, 1);
}
