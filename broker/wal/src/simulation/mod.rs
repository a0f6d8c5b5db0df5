//! Runs the real writer, recoveries, collectors, sweeps and readers against faulty stores, in simulated time.
//!
//! | Module | Contents |
//! |---|---|
//! | `world` | the shared state of a run, and the checks |
//! | `actors` | what the processes of a run do |
//! | `explorer` | one history with every combination of a few faults |
//! | `cases` | scripted cases |
//!
//! `GEMINGA_SEEDS=first..end` selects the seeds.

mod actors;
mod cases;
mod explorer;
mod world;

use std::ops::Range;
use world::Report;

fn in_simulated_time<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(work)
}

fn run(seed: u64) -> Report {
    in_simulated_time(actors::run(seed))
}

fn seeds(default: Range<u64>) -> Range<u64> {
    let parse =
        |text: String| text.split_once("..").map(|(first, end)| first.parse().unwrap()..end.parse().unwrap());
    std::env::var("GEMINGA_SEEDS").ok().and_then(parse).unwrap_or(default)
}

#[test]
fn no_acknowledged_entry_is_lost_and_nothing_leaks() {
    let mut totals = std::collections::BTreeMap::<_, u64>::new();
    for seed in seeds(0..100) {
        let report = run(seed);
        assert_eq!(report.violation, None, "seed {seed}");
        report.counts.into_iter().for_each(|(name, count)| *totals.entry(name).or_default() += count);
    }
    eprintln!("{totals:#?}");
    let expected = [
        "acknowledged",
        "fenced",
        "foreign reads",
        "leak checks",
        "merges",
        "recoveries",
        "rollbacks refused",
    ];
    assert!(expected.iter().all(|it| totals.contains_key(it)) || seeds(0..100).count() < 100);
}

#[test]
fn a_seed_repeats() {
    assert_eq!(run(7), run(7));
}

#[cfg(feature = "museum")]
#[test]
fn all_injected_bugs_are_detected() {
    use crate::injected_bugs::InjectedBug::*;
    // The search starts at the seed that last showed the bug.
    let bugs = [
        (SkipNumber, 0),
        (TrustConflict, 0),
        (FloorPastUnflushed, 0),
        (FlushDuringRecovery, 11),
        (AdvanceAfterConflict, 32),
        (SharedNames, 24),
        (KeepLostResult, 233),
        (SweepSeal, 25),
        (NoFirstManifest, 0),
        (ManifestDeletedLast, 0),
        (SweepUnsettled, 17),
        (SweepOutOfOrder, 9),
    ];
    for (bug, first) in bugs {
        let _injected = geminga_common::museum::inject(bug);
        let is_loss = |text: &String| text.starts_with("lost");
        let found = (first..first + 1000).find_map(|seed| Some((seed, run(seed).violation.filter(is_loss)?)));
        eprintln!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?} was not detected");
    }
    let _injected = geminga_common::museum::inject(AbandonCommitted);
    let violation = in_simulated_time(cases::stop_during_a_commit());
    assert!(violation.as_ref().is_some_and(|text| text.starts_with("lost")), "{violation:?}");
}
