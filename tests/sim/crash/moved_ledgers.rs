//! Crashes while a nearly full store frees the space of a ledger that has moved away, and while that ledger returns.

use crate::check::open;
use crate::crashes::crashes;
use crate::workload::{Run, What, config, sharded};
use crate::{Recorded, Report};
use geminga_common::disk::sim::SimDisk;

const MOVED: u64 = 6;
/// It is in the same shard.
const KEPT: u64 = 2;

/// How far the deletion has come when the ledger returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deletion {
    Journaled,
    Punched,
    Rewritten,
}

pub(crate) fn enumerate() -> Report {
    let mut report = Report::default();
    for (seed, deletion) in (0..).zip([Deletion::Journaled, Deletion::Punched, Deletion::Rewritten]) {
        if report.violations.is_empty() {
            crashes(&record(deletion, seed), seed, u64::MAX, &mut report);
        }
    }
    report
}

fn record(deletion: Deletion, seed: u64) -> Recorded {
    let mut config = if deletion == Deletion::Punched { sharded() } else { config() };
    config.write_cache *= 4;
    config.watermarks.no_new_ledgers = 2;
    config.watermarks.reopen_new_ledgers = 1;
    if deletion == Deletion::Rewritten {
        config.punch_bytes = 1 << 20;
    }
    let disk = SimDisk::new();
    drop(open(&disk, &config).expect("formats"));
    let start = disk.fork();
    let disk = disk.fork();
    disk.record();
    let mut run = Run::new(disk.clone(), config.clone(), seed);
    let ids: Vec<u64> = (0..30).collect();
    for (ledger, few) in ids.chunks(5).flat_map(|few| [(KEPT, few), (MOVED, few)]) {
        run.add(ledger, few);
        run.steps.write_all();
        run.steps.prepare();
    }
    run.steps.flush();
    run.control(What::Delete(MOVED));
    run.settle();
    if deletion != Deletion::Journaled {
        disk.capacity(Some(10 * disk.used()));
        assert!(run.steps.flush() && run.steps.reclaim() && run.steps.collect());
        assert_eq!(run.done().punched_bytes > 0, deletion == Deletion::Punched);
        assert_eq!(run.done().merged_segments > 0, deletion == Deletion::Rewritten);
    }
    run.control(What::Readmit(MOVED));
    for few in ids.chunks(5) {
        run.copy(MOVED, few);
        run.settle();
    }
    run.steps.flush();
    run.control(What::Delete(MOVED));
    run.settle();
    run.steps.flush();
    let story = run.story.lock().unwrap().clone();
    assert!(story.iter().all(|asked| asked.acked.is_some()), "every request succeeds");
    Recorded { start, end: disk, story, config, done: run.done() }
}
