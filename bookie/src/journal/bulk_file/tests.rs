//! Bulk files on a simulated disk. The crash tests cover the states between these steps.

use crate::format::identity::Format;
use crate::single_threaded::Steps;
use crate::test_values::{self, add, entry, patterned};
use crate::{Config, Health};
use bytes::Bytes;
use geminga_bookie_client::entry::Entry;
use geminga_bookie_client::rpc::{Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::buffer_pool::Buffer;
use geminga_common::clock::ManualClock;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::disk::{Disk, OpenMode, RealDisk};
use geminga_common::ids::{EntryId, LedgerId};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SIZE: usize = 70_000;
/// The id of the first bulk file, which precedes the first flush.
const FIRST: &str = "/d/segments/0000000000000001.seg";

fn config() -> Config {
    let mut config = test_values::config(false);
    config.entry_bytes_max = 200_000;
    config.write_cache = 2 << 20;
    config.punch_bytes = 128 << 10;
    config.journal_file_size = 4 << 20;
    config.journal_file_size_first = 4 << 20;
    config
}

fn open_with(config: Config, disk: Arc<dyn Disk>) -> Steps {
    Steps::open(config, disk, Arc::new(ManualClock::at_wall_ms(0))).unwrap()
}

fn open(disk: &SimDisk) -> Steps {
    open_with(config(), Arc::new(disk.clone()))
}

/// Adds enough to ledger 9 that the store wants a bulk file, and lets it create one.
fn warm_up(steps: &mut Steps) {
    (0..8).for_each(|id| add(steps, 9, vec![patterned(9, id, SIZE)]));
    steps.prepare();
}

/// A store whose bulk file holds five entries of ledger 1, then five of ledger 2.
fn with_bulk_file(disk: &SimDisk) -> Steps {
    let mut steps = open(disk);
    steps.allow_bulk_files();
    warm_up(&mut steps);
    for (ledger, id) in [1, 2].into_iter().flat_map(|ledger| (0..5).map(move |id| (ledger, id))) {
        add(&mut steps, ledger, vec![patterned(ledger, id, SIZE)]);
    }
    steps.idle();
    steps
}

fn read(steps: &Steps, ledger: u64, first: u64) -> ReadAnswer {
    let first = EntryId(first);
    let last = EntryId(99);
    steps.read(Read {
        ledger: LedgerId(ledger),
        first,
        last,
        bytes_max: 1 << 20,
        class: ReadClass::Tail,
        skipped: Skipped::NONE,
    })
}

fn five(ledger: u64) -> ReadAnswer {
    ReadAnswer::Found((0..5).map(|id| patterned(ledger, id, SIZE)).collect())
}

fn version(disk: &SimDisk) -> u32 {
    Format::decode(&disk.bytes(Path::new("/d/FORMAT")).unwrap()).unwrap().version
}

fn segment_files(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    disk.files().into_iter().filter(|(path, _)| path.starts_with("/d/segments")).collect()
}

#[test]
fn a_flush_keeps_the_bulk_file_and_copies_only_the_other_entries() {
    let disk = SimDisk::new();
    let mut steps = with_bulk_file(&disk);
    assert!(steps.flush());
    let entries: Vec<u64> = segment_files(&disk).iter().map(|(_, len)| len / SIZE as u64).collect();
    assert_eq!((entries, version(&disk)), (vec![10, 8], 3));
    for steps in [steps, open(&disk.crash(&Crash::Lost))] {
        assert!(read(&steps, 1, 0) == five(1) && read(&steps, 2, 0) == five(2));
        assert_eq!(steps.stats().cached_bytes, 0);
    }
}

#[test]
fn there_are_no_bulk_files_without_permission_or_demand_or_with_a_journal_device() {
    let cases = [
        (false, config()),
        (true, Config { bulk_files: false, ..config() }),
        (true, Config { write_cache: 64 << 20, ..config() }),
        (true, Config { journal_dirs: vec!["/j".into()], ..config() }),
    ];
    for (is_allowed, config) in cases {
        let disk = SimDisk::new();
        let mut steps = open_with(config, Arc::new(disk.clone()));
        if is_allowed {
            steps.allow_bulk_files();
        }
        warm_up(&mut steps);
        assert_eq!((segment_files(&disk), version(&disk)), (vec![], 2));
    }
}

#[test]
fn a_bulk_file_is_replayed_after_a_crash_and_then_deleted() {
    let disk = SimDisk::new();
    let _crashed = with_bulk_file(&disk);
    let disk = disk.crash(&Crash::Lost);
    let mut steps = open(&disk);
    assert!(read(&steps, 1, 0) == five(1) && steps.flush() && read(&steps, 2, 0) == five(2));
    assert_eq!(segment_files(&disk).len(), 1);
    assert!(disk.bytes(Path::new(FIRST)).is_err());
}

#[test]
fn a_missing_truncated_or_corrupt_bulk_file_is_a_data_loss() {
    let disk = SimDisk::new();
    let _crashed = with_bulk_file(&disk);
    let damages: [fn(&SimDisk); 4] = [
        |disk| disk.open(Path::new(FIRST), OpenMode::ReadWrite).unwrap().set_len(4096).unwrap(),
        |disk| disk.remove(Path::new(FIRST)).unwrap(),
        |disk| disk.flip(Path::new(FIRST), 20, 1),
        |disk| disk.flip(Path::new(FIRST), 10 * SIZE as u64, 1),
    ];
    for damage in damages {
        let disk = disk.crash(&Crash::Lost);
        damage(&disk);
        assert_eq!(open(&disk).health(), Health::DataLoss);
    }
}

#[test]
fn a_corrupt_entry_of_a_former_bulk_file_is_never_served() {
    let disk = SimDisk::new();
    let mut steps = with_bulk_file(&disk);
    assert!(steps.flush());
    disk.flip(Path::new(FIRST), 5000, 1);
    assert!(matches!(read(&steps, 1, 0), ReadAnswer::Unknown(_)));
    assert!(matches!(read(&steps, 1, 1), ReadAnswer::Found(entries) if entries.len() == 4));
}

#[test]
fn deleting_a_ledger_punches_a_hole_across_its_batches() {
    let disk = SimDisk::new();
    let mut steps = with_bulk_file(&disk);
    assert!(steps.flush());
    steps.delete(LedgerId(1), Box::new(Result::unwrap));
    steps.write_all();
    assert!(steps.flush() && read(&steps, 2, 0) == five(2));
    assert_eq!(steps.stats().punched_bytes / SIZE as u64, 5);
}

#[test]
fn pooled_payloads_are_written_in_place_at_any_alignment() {
    let pooled = |id: u64| -> Entry {
        let mut buffer = Buffer::take(SIZE + 5000).unwrap();
        buffer.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at as u64 % 251 + id) as u8);
        let start = [0, 1, 102, 4095, 4096, 2000][id as usize];
        entry(1, id, Bytes::from_owner(buffer).slice(start..start + if id == 0 { 65_536 } else { SIZE }))
    };
    let dir = tempfile::tempdir().unwrap();
    let entries = (0..6).map(pooled).collect::<Vec<_>>();
    for is_flushed in [false, true] {
        let config = Config { data_dir: dir.path().join(is_flushed.to_string()), ..config() };
        let mut steps = open_with(config.clone(), RealDisk::shared());
        steps.allow_bulk_files();
        warm_up(&mut steps);
        entries.chunks(3).for_each(|some| add(&mut steps, 1, some.to_vec()));
        assert!(!is_flushed || steps.flush());
        drop(steps);
        assert!(read(&open_with(config, RealDisk::shared()), 1, 0) == ReadAnswer::Found(entries.clone()));
    }
}
