//! `network_sim`: the real bookie service and ledger client under turmoil, with simulated time and network. See
//! `docs/internals/simulation.md`.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | the cluster, load and faults drawn from a seed |
//! | `sim` | state shared by all hosts: disks, metadata, clock and checker |
//! | `net` | tonic adapters for the simulated network |
//! | `store` | a store without threads, behind the real service |
//! | `node` | a bookie's start, registration and service |
//! | `fake_metadata` | a metadata store with delays, outages and unknown outcomes |
//! | `topic` | the record that the owners compete for |
//! | `client` | a host's real ledger client |
//! | `topic_owner`, `reader`, `repair` | the other hosts |
//! | `final_check` | final recovery, replication check and read |
//! | `check` | the invariant checker |
//! | `faults` | fault injection |
//! | `injected_bugs` | injected bugs that must be detected |
//! | `run` | one seed from start to end |
//! | `seed_runner` | statistics over many seeds |
//!
//! Each seed runs in its own process, with the C library's clock and randomness replaced to make it
//! deterministic. `GEMINGA_NETWORK_SIM=first..end` selects the seeds, `GEMINGA_NETWORK_SIM_CHECKPOINT=file` stores the next
//! seed and the totals, and `GEMINGA_NETWORK_SIM_REPLAY=seed` prints one seed's trace.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a test

mod check;
#[path = "../checkpoint/mod.rs"]
mod checkpoint;
mod client;
mod fake_metadata;
mod faults;
mod final_check;
#[cfg(feature = "museum")]
mod injected_bugs;
mod net;
mod node;
mod plan;
mod reader;
mod repair;
mod run;
mod seed_runner;
mod sim;
mod store;
mod topic;
mod topic_owner;

use seed_runner::Totals;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Number of seeds to run if `GEMINGA_NETWORK_SIM` is not set.
const SHORT: u64 = 60;

fn asked(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs the tests in place of the standard test harness, which needs a real clock. The output has the
/// harness's format.
fn main() -> ExitCode {
    if let Some(seed) = asked("GEMINGA_NETWORK_SIM_SEED") {
        println!("{}", run::alone(seed, false).line());
        return ExitCode::SUCCESS;
    }
    if let Some(seed) = asked("GEMINGA_NETWORK_SIM_REPLAY") {
        println!("{}", run::alone(seed, true).line());
        return ExitCode::SUCCESS;
    }
    let mut tests: Vec<(&str, fn() -> Vec<String>)> =
        vec![("no_schedule_breaks_a_promise", no_schedule_breaks_a_promise)];
    #[cfg(feature = "museum")]
    tests.push(("injected_bugs::every_mutant_is_caught", injected_bugs::every_mutant_is_caught));
    let filters: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let all = tests.len();
    tests.retain(|(name, _)| {
        filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str()))
    });
    let (mut passed, mut failed, left) = (0, 0, all - tests.len());
    for (name, test) in tests {
        let broken = test();
        println!(
            "test {name} ... {}\n{}",
            if broken.is_empty() { "ok" } else { "FAILED" },
            broken.join("\n")
        );
        if broken.is_empty() { passed += 1 } else { failed += 1 }
    }
    let word = if failed == 0 { "ok" } else { "FAILED" };
    println!(
        "test result: {word}. {passed} passed; {failed} failed; 0 ignored; 0 measured; {left} filtered out"
    );
    ExitCode::from(u8::from(failed > 0))
}

/// Runs the selected seeds and returns the violations.
fn no_schedule_breaks_a_promise() -> Vec<String> {
    let range = std::env::var("GEMINGA_NETWORK_SIM").ok();
    let (first, end) = range.as_deref().map_or((0, SHORT), |text| {
        let (first, end) = text.split_once("..").expect("GEMINGA_NETWORK_SIM=first..end");
        (first.parse().expect("a number before .."), end.parse().expect("a number after .."))
    });
    let mut totals = Totals::run(first, end);
    totals.print();
    if totals.seeds >= SHORT {
        totals.reached();
    }
    totals.broken
}
