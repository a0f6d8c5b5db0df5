//! Runs one small history with every combination of a few faults. At each request, the store may refuse it, lose its
//! answer, or receive it late with or without a failure; or its sender may pause. A conditional PUT may get a false refusal.
//!
//! `GEMINGA_FAULTS` sets the most faults in one run. The default is 1.

use super::actors::{append, create_ledger, finish};
use super::world::faults::Pause;
use super::world::{Script, World, small_config};
use crate::recovery::recover;
use crate::sweep::sweep;
use crate::writer::Wal;
use geminga_common::ids::LedgerId;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LEDGER: LedgerId = LedgerId(1);
/// When the first recovery starts: between two log objects, during a flush, and while the writer is idle.
const STARTS_MS: [u64; 3] = [105, 345, 600];

fn process() -> TaskGroup {
    TaskGroup::with_scheduler(Some(Arc::new(Pause::default())))
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A writer stores three log objects and flushes, and appends again when its garbage is gone. Two brokers recover its log.
async fn history(start_ms: u64, faults: Vec<(usize, u64)>) -> (Vec<u64>, Option<String>) {
    let world = World::new(1, small_config(), 10..11);
    let writer = process();
    let wal = Wal::create(&world.deps(), &writer, "writer").await;
    assert!(create_ledger(&world, &wal, LEDGER).await);
    world.state.lock().script = Some(Script { faults, choices: Vec::new() });
    let id = wal.id();
    let inner = world.clone();
    writer.spawn("write", OnFailure::StopProcess, async move {
        for _ in 0..3 {
            append(&inner, &wal, LEDGER, 1);
            sleep(ms(100)).await;
        }
        let _or_fenced = wal.flush().await;
        sleep(ms(6000)).await;
        append(&inner, &wal, LEDGER, 1);
        let _or_sealed = wal.close().await;
    });
    for delay_ms in [start_ms, start_ms + 30] {
        let deps = world.deps();
        let world = world.clone();
        process().spawn("recover", OnFailure::StopProcess, async move {
            sleep(ms(delay_ms)).await;
            match recover(&deps, id).await {
                Ok(reader) => world.check_end(LEDGER, &reader),
                Err(error) => world.violate(format!("lost: a recovery failed: {error}")),
            }
        });
    }
    for _ in 0..12 {
        sleep(ms(2000)).await;
        sweep(&world.direct_deps()).await.unwrap();
    }
    let choices = world.state.lock().script.take().unwrap().choices;
    if world.state.lock().report.violation.is_none()
        && timeout(ms(600_000), finish(&world, id)).await.is_err()
    {
        world.violate("no progress without faults".to_owned());
    }
    (choices, world.state.lock().report.violation.take())
}

/// Tries `faults`, and each way to add up to `more` later ones. Returns the number of runs, or a violation.
fn explore(start_ms: u64, faults: &[(usize, u64)], more: u32) -> Result<u64, String> {
    let (choices, violation) = super::in_simulated_time(history(start_ms, faults.to_vec()));
    if let Some(text) = violation {
        return Err(format!("{text}, with a recovery at {start_ms} ms and the faults {faults:?}"));
    }
    let first = if more == 0 { choices.len() } else { faults.last().map_or(0, |it| it.0 + 1) };
    let further = (first..choices.len()).flat_map(|step| (0..choices[step]).map(move |fault| (step, fault)));
    further
        .map(|one| explore(start_ms, &[faults, &[one]].concat(), more - 1))
        .sum::<Result<u64, _>>()
        .map(|runs| runs + 1)
}

fn explore_all() -> Result<u64, String> {
    let faults = std::env::var("GEMINGA_FAULTS").map_or(1, |it| it.parse().unwrap());
    STARTS_MS.into_iter().map(|start_ms| explore(start_ms, &[], faults)).sum()
}

#[test]
fn no_combination_of_faults_loses_an_entry() {
    let runs = explore_all().unwrap();
    eprintln!("{runs} runs");
    assert!(runs > 500);
}

#[cfg(feature = "museum")]
#[test]
fn bugs_in_the_fencing_are_detected() {
    use crate::injected_bugs::InjectedBug::{AdvanceAfterConflict, SweepSeal, TrustConflict};
    for bug in [TrustConflict, AdvanceAfterConflict, SweepSeal] {
        let _injected = geminga_common::museum::inject(bug);
        assert!(explore_all().is_err_and(|text| text.starts_with("lost")), "{bug:?} was not detected");
    }
}
