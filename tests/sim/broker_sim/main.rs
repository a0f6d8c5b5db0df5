//! `broker_sim`: whole brokers with simulated time, network and storage. See `docs/internals/simulation.md`.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | the cluster, workloads and faults drawn from a seed |
//! | `sim` | the clock, randomness, trace, counters and violations of a run |
//! | `process` | the tasks of a broker, which can be frozen or dropped |
//! | `network` | latency, one-way partitions, and faults at the n-th request |
//! | `bookies`, `metadata`, `link` | a broker's three kinds of connections over that network |
//! | `broker`, `cluster` | starts a broker; restarts brokers and connects clients to them |
//! | `workloads` | the clients and their checks |
//! | `faults` | random faults |
//! | `steps`, `outages` | scripts: a fault at each step of an operation; the reaction to a lasting fault |
//! | `run` | one seed from start to end |
//! | `injected_bugs` | injected bugs that must be detected |
//! | `shared` | the seed runner, the trace and the metadata store |

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a test

mod bookies;
mod broker;
mod cluster;
mod faults;
#[cfg(feature = "museum")]
mod injected_bugs;
mod link;
mod metadata;
mod network;
mod outages;
mod plan;
mod process;
mod run;
#[path = "../shared/mod.rs"]
mod shared;
mod sim;
mod steps;
mod workloads;

use shared::child::setting;
use shared::seed_runner::{self, explore, test};
use std::process::ExitCode;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Number of seeds to run if `GEMINGA_BROKER_SIM` is not set. Every fault must occur in them.
const SHORT: u64 = 34;

fn main() -> ExitCode {
    if setting("_REPLAY").is_some() {
        print_logs();
    }
    let mut tests = vec![test("no_schedule_breaks_a_promise", || explore(SHORT, 10))];
    tests.extend(steps::tests());
    tests.extend(outages::tests());
    #[cfg(feature = "museum")]
    tests.extend(injected_bugs::tests());
    seed_runner::main(run::run, tests)
}

/// Prints the brokers' logs between the lines of the trace.
fn print_logs() {
    let filter: Targets = setting("_LOG").as_deref().unwrap_or("info").parse().expect("a log filter");
    let prefix: fn(&mut Writer<'_>) -> std::fmt::Result =
        |out| write!(out, "{:>9.3} {:?}", sim::now().as_secs_f64(), process::CURRENT.get());
    tracing_subscriber::registry()
        .with(filter)
        .with(tracing_subscriber::fmt::layer().with_timer(prefix))
        .init();
}
