//! Manifest transactions on a full disk, and journal files that are cut short. Memory and manifest must match
//! the disk afterwards.

use crate::single_threaded::Steps;
use crate::test_values;
use geminga_bookie_client::rpc::{Add, Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::clock::ManualClock;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::ids::{EntryId, LedgerId, Term};
use std::sync::Arc;

fn open(disk: &SimDisk) -> Steps {
    Steps::open(test_values::config(true), Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0)))
        .unwrap()
}

fn add(steps: &mut Steps, ids: std::ops::Range<u64>) {
    for id in ids {
        test_values::add(steps, 4, vec![test_values::entry(4, id, vec![id as u8; 4000])]);
        steps.prepare();
    }
}

/// The first entry that is not read back as it was written.
fn lost(steps: &Steps, ids: std::ops::Range<u64>) -> Option<u64> {
    ids.into_iter().find(|id| {
        let ledger = LedgerId(4);
        let first = EntryId(*id);
        let answer = steps.read(Read { ledger, first, last: first, bytes_max: 1, class: ReadClass::Tail, skipped: Skipped::NONE });
        !matches!(answer, ReadAnswer::Found(found) if found[..] == [test_values::entry(4, *id, vec![*id as u8; 4000])])
    })
}

/// The ids of the ledgers that these tests fence: so many that their rows do not fit in one manifest page.
const FENCED: std::ops::Range<u64> = 100..1600;

fn fence(steps: &mut Steps) {
    for ledger in FENCED {
        steps.fence(LedgerId(ledger), Term(7), Box::new(|result| assert_eq!(result, Ok(()))));
    }
}

fn fences_lost(steps: &Steps) -> usize {
    let fenced = |ledger: &u64| steps.stat(LedgerId(*ledger)).map(|stat| stat.term) == Ok(Term(7));
    FENCED.filter(|ledger| !fenced(ledger)).count()
}

/// After a failed sync, the page cache still holds manifest writes that never reached the disk. They must be
/// rewritten, or they would look committed and later transactions would build on missing pages.
#[test]
fn a_manifest_is_rewritten_after_its_sync_hit_a_full_disk() {
    for n in 0.. {
        let disk = SimDisk::new();
        let mut steps = open(&disk);
        add(&mut steps, 0..30);
        fence(&mut steps);
        steps.write_all();
        disk.fail_sync_as_full("redb", n);
        assert!(steps.flush() || steps.flush(), "there is room again");
        if disk.armed() {
            assert!(n > 1, "only {n} syncs");
            return;
        }
        add(&mut steps, 30..60);
        assert!(steps.flush());
        add(&mut steps, 60..90);
        drop(steps);
        let steps = open(&disk.crash(&Crash::Lost));
        assert_eq!((lost(&steps, 0..90), fences_lost(&steps)), (None, 0), "sync {n} failed");
    }
}

/// Fences must survive a flush whose manifest transaction hits a full disk. They are not in the journal yet
/// when the flush begins, so it changes only ledger rows, not the position at which replay starts.
#[test]
fn fences_are_not_taken_for_written_when_the_disk_was_full() {
    let disk = SimDisk::new();
    let mut steps = open(&disk);
    add(&mut steps, 0..1);
    assert!(steps.flush());
    fence(&mut steps);
    disk.limit(Some(0));
    assert!(!steps.flush(), "there was room");
    disk.limit(None);
    steps.write_all();
    assert!(steps.flush());
    drop(steps);
    assert_eq!(fences_lost(&open(&disk.crash(&Crash::Lost))), 0, "fences that were acknowledged");
}

const LARGE: u64 = 8 << 20;

fn with_large_files(disk: &SimDisk) -> Steps {
    let config = crate::Config { journal_file_size: LARGE, ..test_values::config(true) };
    Steps::open(config, Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0))).unwrap()
}

fn journal_lengths(disk: &SimDisk) -> Vec<u64> {
    let journals = disk.files().into_iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "jnl"));
    journals.map(|(_, len)| len).collect()
}

#[test]
fn a_journal_file_that_an_add_waits_for_ends_early_and_the_next_one_does_not() {
    let disk = SimDisk::new();
    let mut steps = with_large_files(&disk);
    let is_taken = |id: &u64| {
        let entries = vec![test_values::entry(4, *id, vec![*id as u8; 4000])];
        let add =
            Add { ledger: LedgerId(4), term: Term(1), lac: None, lafr: None, attributes: None, entries };
        let taken = steps.add(add, Box::new(|result| assert_eq!(result, Ok(()))));
        steps.write_all();
        taken
    };
    let waiting = (0..100).take_while(is_taken).count() as u64;
    assert!(steps.first().prepare_once(&|_| 512 << 10).0);
    add(&mut steps, waiting..200);
    assert_eq!(journal_lengths(&disk), [64 << 10, 512 << 10, LARGE, LARGE]);
    drop(steps);
    assert_eq!(lost(&with_large_files(&disk.crash(&Crash::Lost)), 0..200), None);
}
