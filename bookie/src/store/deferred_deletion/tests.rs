//! Deferred deletion of segment files, on a simulated disk.

use crate::single_threaded::Steps;
use crate::test_values;
use geminga_bookie_client::rpc::{Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::clock::ManualClock;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::ids::{BookieId, EntryId, LedgerId, Term};
use std::sync::Arc;

const PIECE: u64 = 4096;
/// Payload bytes in each of the two ledgers that `filled` writes.
const HELD: u64 = 10 * 3000;

fn open(disk: &SimDisk) -> Steps {
    let mut config = crate::Config::new(BookieId::new("b").unwrap(), "/d".into(), "c");
    config.ballast = 0;
    config.shrink_bytes = PIECE;
    config.small_run = 0;
    Steps::open(config, Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0))).unwrap()
}

/// Returns a store that holds ledgers 4 and 5, each in a segment of its own.
fn filled(disk: &SimDisk) -> Steps {
    let mut steps = open(disk);
    for ledger in [4, 5] {
        let of = |id| test_values::entry(ledger, id, vec![ledger as u8; 3000]);
        test_values::add(&mut steps, ledger, (0..10).map(of).collect());
        assert!(steps.flush());
    }
    steps
}

fn delete(steps: &mut Steps) {
    steps.delete(LedgerId(4), Box::new(|done| done.unwrap()));
    steps.write_all();
    assert!(steps.flush_one(0));
}

fn with(disk: &SimDisk, extension: &str) -> Vec<u64> {
    let files = disk.files().into_iter();
    files.filter(|(path, _)| path.extension().is_some_and(|e| e == extension)).map(|(_, len)| len).collect()
}

fn reads(steps: &Steps, ledger: u64) -> bool {
    let ledger = LedgerId(ledger);
    let first = EntryId(0);
    let last = EntryId(9);
    let read =
        Read { ledger, first, last, bytes_max: 1 << 20, class: ReadClass::Tail, skipped: Skipped::NONE };
    matches!(steps.read(read), ReadAnswer::Found(entries) if entries.len() == 10)
}

#[test]
fn a_deleted_segment_is_truncated_in_steps() {
    let disk = SimDisk::new();
    let mut steps = filled(&disk);
    delete(&mut steps);
    let mut lengths = Vec::new();
    while with(&disk, "seg").len() == 2 || !with(&disk, "gone").is_empty() {
        assert!(steps.collect_slowly(1) && reads(&steps, 5));
        assert_eq!(with(&disk, "seg").len(), 1, "nobody takes it for a segment any more");
        lengths.extend(with(&disk, "gone"));
    }
    assert!(lengths.len() as u64 >= HELD / PIECE - 1, "{lengths:?}");
    assert!(lengths.windows(2).all(|pair| pair[0] == pair[1] + PIECE), "{lengths:?}");
    assert_eq!(steps.stats().removed_segments, 1);
}

#[test]
fn deletion_resumes_after_a_restart() {
    for crash in [Crash::Kept, Crash::Lost] {
        let disk = SimDisk::new();
        let mut steps = filled(&disk);
        delete(&mut steps);
        assert!(steps.collect_slowly(2));
        assert_eq!(with(&disk, "gone").len(), 1);
        drop(steps);
        let disk = disk.crash(&crash);
        let mut steps = open(&disk);
        assert!(reads(&steps, 5));
        assert!(steps.collect());
        assert_eq!((with(&disk, "seg").len(), with(&disk, "gone").len()), (1, 0), "{crash:?}");
        assert!(reads(&steps, 5) && !reads(&steps, 4));
    }
}

#[test]
fn a_reader_delays_deletion() {
    let disk = SimDisk::new();
    let mut steps = filled(&disk);
    let reading = steps.first().shard.lock().segments.clone();
    delete(&mut steps);
    let before: Vec<u64> = with(&disk, "seg");
    assert!(steps.collect() && steps.collect());
    assert_eq!(with(&disk, "gone"), before[..1], "not a byte is missing");
    drop(reading);
    assert!(steps.collect());
    assert!(with(&disk, "gone").is_empty());
}

#[test]
fn low_disk_space_finishes_deletion_immediately() {
    let disk = SimDisk::new();
    let mut steps = filled(&disk);
    let reading = steps.first().shard.lock().segments.clone();
    delete(&mut steps);
    assert!(steps.collect_slowly(0));
    assert_eq!(with(&disk, "gone").len(), 1);
    disk.capacity(Some(disk.used() + 1));
    steps.first().check_disk_space();
    assert!(steps.collect_slowly(0));
    assert!(with(&disk, "gone").is_empty(), "nobody holds it back either");
    assert_eq!(steps.stats().removed_segments, 1);
    drop(reading);
}

#[test]
fn low_disk_space_skips_the_rename() {
    let disk = SimDisk::new();
    let mut steps = filled(&disk);
    disk.capacity(Some(disk.used() + (1 << 20)));
    steps.first().check_disk_space();
    assert!(steps.first().shard.lock().room > crate::DiskSpace::Open);
    delete(&mut steps);
    assert!(steps.collect_slowly(0));
    assert_eq!((with(&disk, "seg").len(), with(&disk, "gone").len()), (1, 0));
    assert!(reads(&steps, 5));
}

#[test]
fn what_cannot_be_removed_now_is_removed_later() {
    let disk = SimDisk::new();
    let mut steps = filled(&disk);
    delete(&mut steps);
    assert!(steps.collect_slowly(1));
    disk.read_only(true);
    assert!(steps.first().shrink_some(u32::MAX, PIECE).is_err());
    disk.read_only(false);
    assert_eq!(with(&disk, "gone").len(), 1);
    assert!(steps.collect());
    assert!(with(&disk, "gone").is_empty());
}

/// A ledger that was selected for removal as empty must be kept if repair copies arrive in the meantime.
#[test]
fn a_ledger_that_was_copied_here_meanwhile_is_not_forgotten() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    steps.fence(LedgerId(4), Term(2), Box::new(|done| done.unwrap()));
    steps.watermark(LedgerId(9), Box::new(|done| done.unwrap()));
    steps.write_all();
    assert!(steps.flush());
    let entries = (0..10).map(|id| test_values::entry(4, id, vec![4; 3000])).collect();
    steps.copies(LedgerId(4), entries, Box::new(|done| done.unwrap()));
    steps.write_all();
    assert!(steps.flush());
    steps.first().forget(&[LedgerId(4)]).unwrap();
    assert!(reads(&steps, 4));
    drop(steps);
    assert!(reads(&open(&disk), 4), "nor after a restart");
}
