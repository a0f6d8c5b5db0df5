//! Replays a recorded run, crashes it after each disk operation, and checks recovery and later writes.

use crate::check::{Excuse, Expected, check, open};
use crate::workload::Run;
use crate::{PER_POINT, Recorded, Report};
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::rng::Rng;

/// Simulates crashes after each disk operation of a recorded workload, and checks the store after each.
pub(crate) fn crashes(run: &Recorded, seed: u64, target: u64, report: &mut Report) {
    let mut history = run.end.history(&run.start);
    let mut rng = Rng::seeded(seed);
    loop {
        let expected = Expected::at(&run.story, history.position());
        let mut all = history.crashes(4, seed);
        while all.len() > PER_POINT {
            // Always keep the first two (all unsynced writes lost, all kept) and sample the rest.
            all.swap_remove(2 + rng.below(all.len() as u64 - 2) as usize);
        }
        for crash in all {
            let place = format!("seed {seed} change {} {crash:?}", history.position());
            let disk = history.disk(&crash);
            *report.kinds.entry(kind(&crash)).or_default() += 1;
            let found = recover(&disk, run, &expected, rng.next_u64());
            report.add(&place, found);
            if report.done(target) {
                return;
            }
        }
        if !history.step() {
            return;
        }
    }
}

fn kind(crash: &Crash) -> &'static str {
    match crash {
        Crash::Lost => "lost",
        Crash::Kept => "kept",
        Crash::AllBut(_) => "all but one",
        Crash::Only(_) => "only one",
        Crash::TornAfter(_) | Crash::TornBefore(_) => "torn",
        Crash::Random(_) => "random",
    }
}

/// Opens and checks a crashed store. Sometimes also crashes it during recovery or continues writing.
fn recover(disk: &SimDisk, run: &Recorded, expected: &Expected, dice: u64) -> Vec<String> {
    let before = disk.fork();
    let again = dice.is_multiple_of(4);
    if again {
        disk.record();
    }
    let mut steps = match open(disk, &run.config) {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open: {error}")],
    };
    let mut found = check(&mut steps, expected, Excuse::Crash);
    if found.is_empty() && dice.is_multiple_of(3) {
        // Flush, merge, scrub and garbage collection must not change any answer.
        let good = steps.flush() && steps.merge() && steps.scrub(u64::MAX) && steps.collect();
        found = check(&mut steps, expected, Excuse::Crash);
        let bad = steps.stats().bad_blocks + steps.stats().bad_footers;
        if !good || bad > 0 {
            found.push(format!("keeping house after a crash: good {good}, bad blocks and footers {bad}"));
        }
        found.iter_mut().for_each(|text| text.insert_str(0, "after keeping house: "));
    }
    drop(steps);
    if !found.is_empty() {
        return found;
    }
    if again {
        let mut history = disk.history(&before);
        let mut rng = Rng::seeded(dice);
        let stop = rng.below(disk.position() as u64 + 1) as usize;
        while history.position() < stop && history.step() {}
        let all = history.crashes(3, dice);
        let second = history.disk(&all[rng.below(all.len() as u64) as usize]);
        let mut steps = match open(&second, &run.config) {
            Ok(steps) => steps,
            Err(error) => return vec![format!("does not open after a second crash: {error}")],
        };
        let found = check(&mut steps, expected, Excuse::Crash);
        if !found.is_empty() {
            return found.into_iter().map(|text| format!("after a second crash: {text}")).collect();
        }
    }
    match dice % 8 {
        0 => go_on(disk, run, expected, dice),
        1..=3 => go_on_briefly(disk, run, expected),
        _ => Vec::new(),
    }
}

/// Adds one entry, cuts power, and checks that every earlier entry is still present or still absent. This
/// detects a journal write that one restart discarded and the next restart replays.
fn go_on_briefly(disk: &SimDisk, run: &Recorded, expected: &Expected) -> Vec<String> {
    let mut more = Run::new(disk.clone(), run.config.clone(), 0);
    let before = expected.found(&more.steps);
    more.add(100, &[0]);
    more.steps.write_all();
    drop(more.steps);
    let survivor = disk.crash(&Crash::Lost);
    let steps = match open(&survivor, &run.config) {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open after going on: {error}")],
    };
    let after = expected.found(&steps);
    let changed = before.iter().zip(after).filter(|((_, was), (_, is))| was != is);
    changed.map(|((id, was), _)| format!("entry {id:?}: present {was} after a crash, later not so")).collect()
}

/// Adds 100 entries with two flushes, cuts power, and checks that no old or new entry is lost.
pub(crate) fn go_on(disk: &SimDisk, run: &Recorded, expected: &Expected, seed: u64) -> Vec<String> {
    let mut more = Run::new(disk.clone(), run.config.clone(), seed);
    for id in 0..100 {
        more.add(100, &[id]);
        if id % 3 == 0 {
            more.steps.write_all();
        }
        if id % 40 == 39 {
            more.steps.prepare();
            more.steps.flush();
        }
    }
    more.settle();
    let acked = more.story.lock().unwrap().iter().filter(|a| a.acked.is_some()).count();
    drop(more.steps);
    let survivor = disk.crash(&Crash::Lost);
    let mut steps = match open(&survivor, &run.config) {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open after going on: {error}")],
    };
    let mut found = check(&mut steps, expected, Excuse::Crash);
    let stat = steps.stat(geminga_common::ids::LedgerId(100)).expect("a ledger that was added to");
    let held: u64 = stat.present.iter().map(|run| run.last.0 - run.first.0 + 1).sum();
    if acked < 60 || held < acked as u64 {
        found.push(format!("of {acked} more acknowledged entries {held} are there"));
    }
    found
}
