//! Repeated starts, and starts with settings that differ from those at creation.

use crate::single_threaded::Steps;
use crate::{Config, Health, OpenError, test_values};
use geminga_common::clock::{ManualClock, Mono};
use geminga_common::disk::Disk as _;
use geminga_common::disk::sim::SimDisk;
use geminga_common::ids::LedgerId;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn open(disk: &SimDisk, config: Config) -> Result<Steps, OpenError> {
    Steps::open(config, Arc::new(disk.clone()), Arc::new(ManualClock::at_wall_ms(0)))
}

#[test]
fn starts_that_are_cut_short_do_not_pile_up_journal_files() {
    let disk = SimDisk::new();
    for start in 0..30 {
        let mut steps = open(&disk, test_values::config(true)).unwrap();
        test_values::add(&mut steps, 7, vec![test_values::entry(7, start, vec![1; 100])]);
        // Flush only when the shard asks for it at once, as the flusher thread would.
        if steps.first().shard.lock().flush_due() == Some(Mono::ZERO) {
            assert!(steps.flush());
        }
    }
    let files = disk.list(Path::new("/d/journal")).unwrap();
    let files = files.iter().filter(|name| name.ends_with(".jnl")).count();
    assert!(files <= 8, "{files} files");
}

#[test]
fn another_number_of_shards_is_no_loss() {
    let disk = SimDisk::new();
    drop(open(&disk, test_values::config(true)).unwrap());
    let before = disk.files();
    let opened = open(&disk, Config { shards: 3, ..test_values::config(true) }).map(drop);
    assert!(matches!(opened, Err(OpenError::Layout { shards: 1, .. })), "{opened:?}");
    assert!(disk.files() == before, "a refused start changed something");
}

#[test]
fn added_shards_take_only_new_ledgers() {
    let disk = SimDisk::new();
    let with_shards = |shards| Config { shards, may_add_shards: true, ..test_values::config(true) };
    let mut written = Vec::new();
    for (shards, ledgers) in [(1, [3, 4, 10]), (2, [5, 11, 12]), (4, [13, 14, 15])] {
        let mut steps = open(&disk, with_shards(shards)).unwrap();
        assert_eq!(steps.health(), Health::Serving);
        for ledger in ledgers {
            test_values::add(&mut steps, ledger, vec![test_values::entry(ledger, 0, vec![1; 100])]);
            written.push(ledger);
        }
        for ledger in &written {
            assert_eq!(steps.stat(LedgerId(*ledger)).unwrap().present.len(), 1, "{ledger} of {shards}");
        }
        let in_first = BTreeSet::from_iter(steps.first().shard.lock().ledgers.keys().map(|ledger| ledger.0));
        assert!(in_first.is_subset(&BTreeSet::from([3, 4, 5, 10, 12])), "{in_first:?}");
    }
    let fewer = open(&disk, with_shards(2)).map(drop);
    assert!(matches!(fewer, Err(OpenError::Layout { shards: 4, .. })), "{fewer:?}");
    for shards in [1, 8] {
        drop(open(&disk, Config { keeps_shards: true, ..with_shards(shards) }).unwrap());
        assert_eq!(crate::stored_shards(&disk, Path::new("/d")), Some(4));
    }
}

#[test]
fn a_full_disk_postpones_added_shards() {
    let disk = SimDisk::new();
    let config = Config { ballast: 1 << 20, may_add_shards: true, ..test_values::config(true) };
    drop(open(&disk, config.clone()).unwrap());
    for (capacity, shards) in [(Some(disk.used()), 1), (None, 2)] {
        disk.capacity(capacity);
        drop(open(&disk, Config { shards: 2, ..config.clone() }).unwrap());
        assert_eq!(crate::stored_shards(&disk, Path::new("/d")), Some(shards));
    }
}

#[test]
fn a_format_file_from_before_added_shards_is_refused() {
    let disk = SimDisk::new();
    drop(open(&disk, test_values::config(true)).unwrap());
    let old = disk.bytes(Path::new("/d/FORMAT")).unwrap();
    let config = Config { shards: 2, may_add_shards: true, ..test_values::config(true) };
    drop(open(&disk, config.clone()).unwrap());
    crate::store::replace_file(&disk, Path::new("/d"), "FORMAT", &old).unwrap();
    for keeps_shards in [false, true] {
        let opened = open(&disk, Config { keeps_shards, ..config.clone() }).map(drop);
        assert!(matches!(opened, Err(OpenError::OldFormat(_))), "{opened:?}");
    }
}

#[test]
fn a_store_without_its_format_file_is_found_with_any_number_of_shards() {
    for (created, wanted, manifest) in [(1, 4, None), (4, 1, None), (1, 4, Some("/d/manifest.redb"))] {
        let disk = SimDisk::new();
        let config = |shards| Config { shards, journal_dirs: Vec::new(), ..test_values::config(true) };
        drop(open(&disk, config(created)).unwrap());
        for file in manifest.into_iter().chain(["/d/FORMAT"]) {
            disk.remove(Path::new(file)).unwrap();
        }
        let opened = open(&disk, Config { keeps_shards: true, ..config(wanted) }).map(drop);
        assert!(matches!(opened, Err(OpenError::Format)), "{opened:?}");
    }
}

/// A store of three shards in three data and two journal directories, as the command line lays it out.
fn spread(dirs: [&str; 5]) -> Config {
    let [data_dir, d1, d2, j0, j1] = dirs.map(PathBuf::from);
    let more_data_dirs = vec![d1, d2];
    let journal_dirs = vec![j0, j1];
    Config {
        shards: 3,
        data_dir: data_dir.join("bookie"),
        more_data_dirs,
        journal_dirs,
        ..test_values::config(false)
    }
}

const OURS: [&str; 5] = ["/a0", "/a1", "/a2", "/aj0", "/aj1"];
const OTHERS: [&str; 5] = ["/b0", "/b1", "/b2", "/bj0", "/bj1"];

#[test]
fn directories_that_are_mixed_up_are_refused_and_no_loss() {
    let disk = SimDisk::new();
    for (seed, dirs) in [(1, OURS), (2, OTHERS)] {
        drop(open(&disk, Config { seed: Some(seed), ..spread(dirs) }).unwrap());
    }
    let contents = || {
        let paths = disk.files().into_iter().map(|(path, _)| path).filter(|path| !path.ends_with("LOCK"));
        paths.map(|path| (disk.bytes(&path).unwrap(), path)).collect::<Vec<_>>()
    };
    let before = contents();
    // There are ten directories, five for each of two stores. Swap each of the first store's with every other
    // one.
    for (one, other) in (0..5).flat_map(|one| (one + 1..10).map(move |other| (one, other))) {
        let mut all = [OURS, OTHERS].concat();
        all.swap(one, other);
        let dirs = all[..5].try_into().unwrap();
        let refused = open(&disk, spread(dirs)).map(drop);
        let fitting = match refused {
            Err(OpenError::Misplaced { .. }) => other < 5,
            Err(OpenError::OtherStore { .. }) => other >= 5,
            Err(OpenError::Format) => one == 0 && other > 5,
            _ => false,
        };
        assert!(fitting, "{dirs:?}: {refused:?}");
        assert!(contents() == before, "{dirs:?}: a refused start changed something");
    }
    for dirs in [OURS, OTHERS] {
        assert_eq!(open(&disk, spread(dirs)).unwrap().health(), Health::Serving);
    }
}

#[test]
fn volumes_that_are_given_as_something_else_are_not_taken_for_blank() {
    let on = |data: &str, journal: &str| Config {
        data_dir: Path::new(data).join("bookie"),
        journal_dirs: vec![journal.into()],
        ..test_values::config(false)
    };
    let disk = SimDisk::new();
    drop(open(&disk, on("/x", "/y")).unwrap());
    let refused = open(&disk, on("/y", "/x")).map(drop).unwrap_err().to_string();
    assert!(refused.starts_with("/x/bookie holds the data expected in /y/bookie"), "{refused}");
    let within = open(&disk, on("/x/bookie", "/z")).map(drop);
    assert!(matches!(within, Err(OpenError::Misplaced { .. })), "{within:?}");
    let beside = open(&disk, Config { shards: 2, ..on("/z", "/y") }).map(drop);
    assert!(matches!(beside, Err(OpenError::Format)), "{beside:?}");
    let refused = open(&disk, on("/x", "/x/bookie")).map(drop).unwrap_err().to_string();
    assert!(refused.ends_with("/x/bookie is given twice"), "{refused}");
    assert_eq!(open(&disk, on("/x", "/y")).unwrap().health(), Health::Serving);
}
