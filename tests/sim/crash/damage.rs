//! Corruption of durable data: flipped bits and lost files. Reads may return `Unknown`, never a wrong answer.

use crate::call_sites::on;
use crate::check::{Excuse, Expected, check, contents, open};
use crate::crashes::go_on;
use crate::workload::clock;
use crate::{Fault, Recorded, Report, record};
use geminga_bookie::single_threaded::Steps;
use geminga_bookie::{Config, Health, promote};
use geminga_common::disk::Disk as _;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::ids::Incarnation;
use geminga_common::rng::Rng;
use std::path::PathBuf;

/// Minimum size of a segment footer: the trailer, and the index rows of one entry range and one block.
const FOOTER: u64 = 88;

/// Makes `count` copies of the disk at the end of a workload, corrupts each once, and checks its store.
pub(crate) fn damage(run: &Recorded, seed: u64, count: u64, report: &mut Report) {
    let expected = Expected::at(&run.story, usize::MAX);
    let calm = run.end.crash(&Crash::Kept);
    let mut rng = Rng::seeded(seed);
    let files: Vec<_> = calm
        .files()
        .into_iter()
        .filter(|(path, len)| *len > 0 && path.extension().is_some_and(|e| e == "jnl" || e == "seg"))
        .collect();
    for n in 0..count {
        let disk = calm.fork();
        let place = if n % 8 == 7 {
            let what = lose(&disk, rng.below(5));
            format!("seed {seed} without {what}")
        } else {
            let (path, len) = &files[rng.below(files.len() as u64) as usize];
            // Footers are small but important, so they get half of the flips in segments.
            let back = if path.extension().is_some_and(|e| e == "seg") && n % 2 == 1 { FOOTER } else { *len };
            let byte = len - 1 - rng.below(back.min(*len));
            let bit = rng.below(8) as u8;
            disk.flip(path, byte, bit);
            format!("seed {seed} flip {}:{byte}.{bit}", path.display())
        };
        *report.kinds.entry("damage").or_default() += 1;
        let found = match open(&disk, &run.config) {
            Ok(mut steps) => {
                let mut found = check(&mut steps, &expected, Excuse::Damage);
                if found.is_empty() {
                    found = keep_house(steps, &disk, run, &expected, n);
                }
                found
            }
            Err(error) => vec![format!("does not open: {error}")],
        };
        report.add(&place, found);
        if !report.violations.is_empty() {
            return;
        }
    }
}

/// Removes the first shard's files that `what` selects, and returns a description of them.
pub(crate) fn lose(disk: &SimDisk, what: u64) -> &'static str {
    let journal = |path: &std::path::Path| path.extension().is_some_and(|e| e == "jnl");
    let named = |path: &std::path::Path, name: &str| path.file_name().is_some_and(|file| file == name);
    let all: Vec<_> = disk.files().into_iter().map(|(path, _)| path).collect();
    let with_journal =
        |path: &std::path::Path| all.iter().any(|other| other.parent() == path.parent() && journal(other));
    let shard = |path: &std::path::Path| {
        !path.ends_with("shard-1/journal") && !path.to_string_lossy().contains("shard-1")
    };
    let mut gone = Vec::new();
    let name = match what {
        0 => "the identity beside the data",
        1 => "the identity beside the journal",
        2 => "the manifest",
        3 => "all journal files",
        5 => "a segment",
        _ => "the whole journal directory",
    };
    for path in all.iter().filter(|path| shard(path)) {
        let identity = named(path, "IDENTITY");
        let take = match what {
            0 => identity && !with_journal(path),
            1 => identity && with_journal(path),
            2 => named(path, "manifest.redb"),
            3 => journal(path),
            5 => path.extension().is_some_and(|e| e == "seg") && gone.is_empty(),
            _ => journal(path) || (identity && with_journal(path)),
        };
        if take {
            gone.push(path.clone());
        }
    }
    assert!(!gone.is_empty(), "there is {name}");
    for path in gone {
        disk.remove(&path).expect("it is there");
        disk.sync_dir(path.parent().expect("it has one")).expect("sync");
    }
    name
}

/// Checks that scrubbing, deletion and merging do not harm a corrupt store, and that it serves again after
/// promotion (a restart under a new incarnation).
fn keep_house(mut steps: Steps, disk: &SimDisk, run: &Recorded, expected: &Expected, n: u64) -> Vec<String> {
    let health = steps.health();
    let incarnation = steps.incarnation();
    let mut expected = expected.clone();
    if n.is_multiple_of(2) {
        steps.scrub(u64::MAX);
    } else {
        expected.delete_all_but(&mut steps, 2);
        steps.write_all();
    }
    for _ in 0..3 {
        steps.prepare();
        steps.flush();
        steps.merge();
    }
    let mut found = check(&mut steps, &expected, Excuse::Damage);
    drop(steps);
    if found.is_empty() && health == Health::DataLoss {
        found = promoted(disk, run, incarnation);
    }
    found.into_iter().map(|text| format!("after keeping house: {text}")).collect()
}

/// Restarts a damaged store under a new incarnation (promotion), and checks that it serves correct data.
pub(crate) fn promoted(disk: &SimDisk, run: &Recorded, before: Incarnation) -> Vec<String> {
    let after = match promote(run.config.clone(), on(disk), clock()) {
        Ok(after) => after,
        Err(error) => return vec![format!("is not promoted: {error}")],
    };
    let mut steps = match open(disk, &run.config) {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open after a promotion: {error}")],
    };
    let mut found = Vec::new();
    if (steps.incarnation(), steps.health()) != (after, Health::Serving) || after == before {
        found.push(format!(
            "promoted from {before} to {after}: {:?} as {}",
            steps.health(),
            steps.incarnation()
        ));
    }
    found.extend(contents(&mut steps, &run.story));
    drop(steps);
    if found.is_empty() { go_on(disk, run, &Expected::issued(&run.story), 1) } else { found }
}

/// Checks that a restart under a new incarnation keeps a segment with a corrupt footer when the manifest is
/// lost too. A file must not be removed just because nothing lists it.
pub(crate) fn unlisted_files_stay(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    for seed in 1..=10 {
        let run = record(config, seed, Fault::None);
        let disk = run.end.crash(&Crash::Kept);
        let segments = |disk: &SimDisk| -> Vec<_> {
            disk.files()
                .into_iter()
                .filter(|(path, _)| path.extension().is_some_and(|e| e == "seg"))
                .collect()
        };
        let before = segments(&disk);
        let Some((path, len)) = before.first() else { continue };
        disk.flip(path, len - 10, 3);
        lose(&disk, 2);
        found.extend(promoted(&disk, &run, Incarnation(0)));
        if !segments(&disk).contains(&(path.clone(), *len)) {
            found.push(format!("seed {seed}: {} is gone", path.display()));
        }
    }
    found
}

/// Checks that deletions never remove a segment with a corrupt footer, because its contents are unknown.
pub(crate) fn unparsed_segments_stay(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    for seed in 1..=10 {
        let run = record(config, seed, Fault::None);
        let calm = run.end.crash(&Crash::Kept);
        let segment = |(path, _): &(PathBuf, u64)| path.extension().is_some_and(|e| e == "seg");
        for (path, len) in calm.files().into_iter().filter(segment) {
            let disk = calm.fork();
            disk.flip(&path, len - 10, 3);
            let mut steps = open(&disk, &run.config).expect("opens");
            let mut expected = Expected::at(&run.story, usize::MAX);
            expected.delete_all_but(&mut steps, 2);
            steps.write_all();
            steps.flush();
            steps.merge();
            let all = check(&mut steps, &expected, Excuse::Damage);
            found.extend(all.into_iter().map(|text| format!("seed {seed}: {text}")));
            if !disk.files().contains(&(path.clone(), len)) {
                found.push(format!("seed {seed}: {} is gone", path.display()));
            }
        }
    }
    found
}
