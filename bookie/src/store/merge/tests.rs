//! Merges on a simulated disk.

use crate::shard::{AddCallback, Admitted, Op, answer};
use crate::single_threaded::Steps;
use crate::store::{Flushed, Store};
use crate::test_values;
use geminga_bookie_client::rpc::{Add, Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::clock::ManualClock;
use geminga_common::disk::AlignedBuf;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::cell::RefCell;
use std::sync::Arc;

const RUN: u64 = 10;

fn open(disk: &SimDisk) -> Steps {
    let mut config = test_values::config(false);
    config.small_run = 0;
    config.segment_files = 2;
    config.footer_cache = 600;
    config.journal_file_size = 1 << 20;
    config.journal_file_size_first = 1 << 20;
    Steps::open(config, Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0))).unwrap()
}

/// Adds `RUN` entries to ledger 1 and flushes them.
fn add(steps: &mut Steps, flush: u64, size: usize) {
    let ids = flush * RUN..(flush + 1) * RUN;
    test_values::add(steps, 1, ids.map(|id| test_values::patterned(1, id, size)).collect());
    assert!(steps.flush());
    steps.prepare();
}

fn reads(steps: &Steps, id: u64, size: usize) -> bool {
    let first = EntryId(id);
    let last = EntryId(id);
    let read = Read {
        ledger: LedgerId(1),
        first,
        last,
        bytes_max: 1 << 20,
        class: ReadClass::Tail,
        skipped: Skipped::NONE,
    };
    matches!(steps.read(read), ReadAnswer::Found(entries) if entries == [test_values::patterned(1, id, size)])
}

fn files(disk: &SimDisk) -> usize {
    disk.files().iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "seg")).count()
}

/// Each flush of a low-traffic topic creates a small file. Merges must keep their number bounded.
#[test]
fn a_quiet_store_does_not_collect_small_files() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    for flush in 0..200 {
        add(&mut steps, flush, 1000);
        assert!(steps.merge() && steps.collect());
    }
    assert!(files(&disk) <= 7 * 4, "{} files", files(&disk));
    drop(steps);
    let steps = open(&disk);
    assert!((0..200 * RUN).all(|id| reads(&steps, id, 1000)));
    let segments = steps.first().shard.lock().segments.clone();
    assert!(segments.all.iter().filter(|segment| segment.is_open()).count() <= 2);
}

/// Running out of file descriptors must not make a reader or the scrubber mark a valid file as corrupt.
#[test]
fn a_process_that_can_open_no_more_files_loses_nothing() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    (0..6).for_each(|flush| add(&mut steps, flush, 1000));
    disk.no_more_files(true);
    let all = 0..6 * RUN;
    assert!(all.clone().any(|id| !reads(&steps, id, 1000)));
    assert!(steps.scrub(u64::MAX) && steps.merge());
    disk.no_more_files(false);
    assert_eq!(steps.first().damage(), 0);
    assert!(all.clone().all(|id| reads(&steps, id, 1000)));
    assert!(steps.scrub(u64::MAX) && steps.merge());
    drop(steps);
    let steps = open(&disk);
    assert_eq!(steps.first().damage(), 0);
    assert!(all.clone().all(|id| reads(&steps, id, 1000)));
}

/// A flush that lacks a file descriptor closes cached segment files and continues.
#[test]
fn a_flush_without_file_descriptors_closes_cached_files() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    (0..4).for_each(|flush| add(&mut steps, flush, 1000));
    disk.files_left(Some(0));
    add(&mut steps, 4, 1000);
    disk.files_left(None);
    assert!((0..5 * RUN).all(|id| reads(&steps, id, 1000)));
}

#[test]
fn a_merge_leaves_space_for_flushes_and_the_journal() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    (0..8).for_each(|flush| add(&mut steps, flush, 1000));
    let before = files(&disk);
    // Leave 60 MiB free. That is too little for a merge, which must leave 64 MiB for the write cache and 2
    // MiB for journal files.
    disk.capacity(Some(disk.used() + (60 << 20)));
    assert!(steps.merge());
    assert_eq!(files(&disk), before);
    disk.capacity(None);
    assert!(steps.merge() && steps.collect());
    assert_eq!(files(&disk), 1);
    assert!((0..8 * RUN).all(|id| reads(&steps, id, 1000)));
}

/// A restart must remove the unfinished output of a killed merge, even if a flush committed a higher segment
/// id during the merge.
#[test]
fn a_merge_that_was_killed_leaves_nothing_behind() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    for flush in 0..8 {
        for part in 0..4 {
            let ids = (flush * 4 + part) * RUN..(flush * 4 + part + 1) * RUN;
            test_values::add(&mut steps, 1, ids.map(|id| test_values::patterned(1, id, 8000)).collect());
        }
        assert!(steps.flush());
        steps.prepare();
    }
    let last = 8 * 4 * RUN;
    let killed = RefCell::new(None);
    let store = steps.first();
    let merged = store.merge_once(&|_| {
        killed.borrow_mut().get_or_insert_with(|| {
            add_one(store, last);
            assert_eq!(store.flush_once(crate::segments::FULL_SPEED).0, Flushed::Done);
            disk.crash(&Crash::Kept)
        });
        crate::segments::CHUNK_MAX
    });
    assert!(merged.unwrap());
    let disk = killed.take().expect("it wrote more than one piece");
    assert_eq!(files(&disk), 8 + 1 + 1, "inputs, the flush, and half of the merge");
    let steps = open(&disk);
    assert_eq!(files(&disk), 8 + 1);
    assert!((0..=last).all(|id| reads(&steps, id, 8000)));
}

fn add_one(store: &Store, id: u64) {
    let entries = vec![test_values::patterned(1, id, 8000)];
    let add = Add { ledger: LedgerId(1), term: Term(1), lac: None, lafr: None, attributes: None, entries };
    let checked = store.check(&add);
    let done = Box::new(|result| assert_eq!(result, Ok(())));
    let admitted = store.admit(Op::Add {
        add,
        copies: false,
        checked,
        stored: None,
        done: AddCallback::unmeasured(done),
    });
    assert!(matches!(admitted, Admitted::Queued));
    let mut buf = AlignedBuf::zeroed(4096);
    while let Some(batch) = { store.shard.lock().next_batch() } {
        store.write(&batch, &mut buf).unwrap();
        let answers = store.shard.lock().written(batch.head.seq, true);
        answers.into_iter().for_each(answer);
    }
}
