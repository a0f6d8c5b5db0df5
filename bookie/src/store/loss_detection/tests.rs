//! Removes or truncates each file of a simulated store. With `refuse_losses` the store must refuse to open
//! without changing anything; otherwise it must never report a lost entry as absent.

use super::Losses;
use crate::format::identity::Format;
use crate::format::journal::{Owner, decode_header};
use crate::manifest::Manifest;
use crate::single_threaded::Steps;
use crate::{Config, Health, OpenError, test_values};
use geminga_bookie_client::rpc::{Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::clock::ManualClock;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::disk::{Disk as _, OpenMode};
use geminga_common::ids::{EntryId, LedgerId};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const LEDGERS: [u64; 3] = [4, 5, 6];
const ENTRIES: u64 = 40;

fn open(disk: &SimDisk, refuse: bool) -> Result<Steps, OpenError> {
    Steps::open(test_values::config(refuse), Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0)))
}

/// A store that was flushed several times and then killed. It has segments, and both flushed and unflushed
/// journal files.
fn killed() -> SimDisk {
    killed_at_rest(true)
}

/// Returns the disk of a store that was flushed several times and then killed. With `rest`, the store is idle
/// before the kill, so its journal records that all writes are durable.
fn killed_at_rest(rest: bool) -> SimDisk {
    let disk = SimDisk::new();
    let mut steps = open(&disk, true).unwrap();
    for id in 0..ENTRIES {
        for ledger in LEDGERS {
            test_values::add(&mut steps, ledger, vec![test_values::entry(ledger, id, vec![id as u8; 4000])]);
            steps.prepare();
        }
        if id == ENTRIES / 4 || id == ENTRIES / 2 {
            assert!(steps.flush());
        }
    }
    if rest {
        steps.idle();
    }
    drop(steps);
    disk.crash(&Crash::Kept)
}

fn names(disk: &SimDisk, extension: &str) -> Vec<PathBuf> {
    let files = disk.files().into_iter().map(|(path, _)| path);
    files.filter(|path| path.extension().is_some_and(|is| is == extension)).collect()
}

fn remove(disk: &SimDisk, path: &Path) {
    disk.remove(path).unwrap();
    disk.sync_dir(path.parent().unwrap()).unwrap();
}

fn cut(disk: &SimDisk, path: &Path, len: u64) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    file.set_len(len).unwrap();
    file.sync_data().unwrap();
}

/// Reads a journal file's generation number from its header. The file name does not show it, because a
/// recycled file keeps its name.
fn generation(disk: &SimDisk, path: &Path) -> u64 {
    let format = Format::decode(&disk.bytes(Path::new("/d/FORMAT")).unwrap()).ok().unwrap();
    let owner = Owner { store: format.store, shard: 0, shards: 1 };
    decode_header(&disk.bytes(path).unwrap(), owner).unwrap()
}

/// Counts the readable acknowledged entries. None may be reported as absent.
fn readable(steps: &Steps) -> u64 {
    let mut found = 0;
    for (ledger, id) in LEDGERS.into_iter().flat_map(|ledger| (0..ENTRIES).map(move |id| (ledger, id))) {
        let ledger = LedgerId(ledger);
        let first = EntryId(id);
        match steps.read(Read {
            ledger,
            first,
            last: first,
            bytes_max: 1,
            class: ReadClass::Tail,
            skipped: Skipped::NONE,
        }) {
            ReadAnswer::Found(_) => found += 1,
            ReadAnswer::Unknown(_) => {}
            ReadAnswer::NotFound(_) | ReadAnswer::Lost { .. } => {
                panic!("entry {id} of ledger {ledger} was acknowledged")
            }
        }
    }
    found
}

/// The manifest records the largest possible journal write. After a restart with smaller limits, it must keep
/// the larger value until the older journal files are flushed.
#[test]
fn while_older_files_stay_the_largest_batch_of_all_is_remembered() {
    let disk = SimDisk::new();
    let reach = || Manifest::open(&disk, Path::new("/d/manifest.redb")).ok().unwrap().1.reach.unwrap();
    let begin = |entry_bytes_max| {
        let config = Config { entry_bytes_max, batch_bytes: 4096, ..test_values::config(true) };
        Steps::open(config, Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0))).ok().unwrap()
    };
    let mut steps = begin(32 << 10);
    test_values::add(&mut steps, 4, vec![test_values::entry(4, 0, vec![1; 30_000])]);
    drop(steps);
    let large = reach();
    assert!(large > 32 << 10, "{large}");
    let mut steps = begin(1024);
    assert_eq!(reach(), large, "the newest entries are in the previous start's file");
    assert!(steps.flush());
    drop(steps);
    drop(begin(1024));
    assert!(reach() < large, "{}", reach());
}

#[test]
fn every_file_that_is_lost_or_cut_short_is_named_and_nothing_is_changed() {
    let sound = killed();
    let all = LEDGERS.len() as u64 * ENTRIES;
    assert_eq!(readable(&open(&sound.fork(), true).unwrap()), all);
    let segments = names(&sound, "seg");
    let journals = names(&sound, "jnl");
    assert!(segments.len() >= 2 && journals.len() >= 3, "{segments:?} {journals:?}");
    let manifest = PathBuf::from("/d/manifest.redb");
    let mut refused = 0;
    let mut spared = Vec::new();
    for path in segments.iter().chain(&journals).chain([&manifest]) {
        let len = sound.files().into_iter().find(|(file, _)| file == path).unwrap().1;
        for left in [None, Some(0), Some(len / 2)] {
            let disk = sound.fork();
            left.map_or_else(|| remove(&disk, path), |left| cut(&disk, path, left));
            let before = disk.files();
            match open(&disk, true) {
                Err(OpenError::Lost(Losses(lost))) => {
                    assert!(lost.iter().any(|lost| lost.path == *path), "{path:?} {left:?}: {lost:?}");
                    assert_eq!(disk.files(), before, "{path:?} {left:?}: something was changed");
                    refused += 1;
                }
                // The store may open only if the file was a journal file whose content is all in segments.
                Ok(steps) => {
                    assert_eq!(readable(&steps), all, "{path:?} {left:?}");
                    assert!(journals.contains(path), "{path:?} {left:?}");
                    spared.push(path.clone());
                }
                Err(other) => panic!("{path:?} {left:?}: {other}"),
            }
            // Without `refuse_losses`, the store serves the remaining data and reports no absence.
            let steps = open(&disk, false).unwrap();
            readable(&steps);
            if segments.contains(path) {
                assert_eq!(steps.health(), Health::Serving, "repair heals it in place");
            }
        }
    }
    spared.dedup();
    assert!(spared.len() < journals.len(), "no journal file was missed");
    let mut by_age = journals.clone();
    by_age.sort_by_key(|path| generation(&sound, path));
    // The loss of the two newest files must be noticed: the unused spare, and the one written last.
    assert!(by_age.iter().rev().take(2).all(|path| !spared.contains(path)), "{spared:?}");
    assert!(refused >= 3 * (segments.len() + 3), "{refused}");
}

#[test]
fn data_without_a_format_file_is_never_formatted_over() {
    let disk = killed();
    for path in ["/d/FORMAT", "/d/manifest.redb"] {
        remove(&disk, Path::new(path));
        for refuse in [true, false] {
            assert!(matches!(open(&disk, refuse), Err(OpenError::Format)), "without {path}");
        }
    }
    assert!(!names(&disk, "seg").is_empty(), "segments were removed");
}

/// Simulates a bad sector in each file except segments, which are not read at startup.
#[test]
fn an_unreadable_page_counts_as_a_loss_and_the_store_still_opens() {
    let all = LEDGERS.len() as u64 * ENTRIES;
    let mut refused = 0;
    let mut spared = 0;
    for sound in [killed_at_rest(true), killed_at_rest(false)] {
        let other = |path: &Path| path.extension().is_none_or(|is| is != "seg") && !path.ends_with("FORMAT");
        for (path, len) in sound.files().into_iter().filter(|(path, len)| other(path) && *len > 0) {
            // Test only every seventh page of the manifest, which is large and mostly unused.
            let step = if path.ends_with("manifest.redb") { 7 * 4096 } else { 4096 };
            for at in (0..len).step_by(step) {
                let disk = sound.fork();
                disk.make_unreadable(&path, at);
                match open(&disk, true) {
                    Err(OpenError::Lost(_)) => refused += 1,
                    Ok(steps) => {
                        assert_eq!(readable(&steps), all, "{path:?} {at}");
                        spared += 1;
                    }
                    Err(other) => panic!("{path:?} {at}: {other}"),
                }
                readable(&open(&disk, false).unwrap());
            }
        }
    }
    assert!(refused > 20 && spared > 20, "{refused} {spared}");
}
