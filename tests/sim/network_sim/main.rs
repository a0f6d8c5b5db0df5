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
//! | `shared` | the seed runner, the trace and the metadata store |
//!
//! Each seed runs in its own process, with the C library's clock and randomness replaced to make it
//! deterministic. `GEMINGA_NETWORK_SIM=first..end` selects the seeds, `GEMINGA_NETWORK_SIM_CHECKPOINT=file` stores the next
//! seed and the totals, and `GEMINGA_NETWORK_SIM_REPLAY=seed` prints one seed's trace.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // a test

mod check;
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
#[path = "../shared/mod.rs"]
mod shared;
mod sim;
mod store;
mod topic;
mod topic_owner;

use shared::seed_runner;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Number of seeds to run if `GEMINGA_NETWORK_SIM` is not set.
const SHORT: u64 = 20;

fn main() -> ExitCode {
    let tests = vec![
        seed_runner::test("no_schedule_breaks_a_promise", || seed_runner::explore(SHORT, 100)),
        #[cfg(feature = "museum")]
        seed_runner::test("injected_bugs::every_mutant_is_caught", injected_bugs::every_mutant_is_caught),
    ];
    seed_runner::main(run::run, tests)
}
