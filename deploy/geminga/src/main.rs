//! The one Geminga binary. Parses, sets up tracing, and calls one role.

mod accept_loss;
mod accept_metadata;
mod admin;
mod bookie;
mod bookie_inspect;
mod bookie_settings;
mod broker;
mod cli;
mod cluster;
mod cluster_level;
mod compaction;
mod failure;
mod halves;
mod log_format;
mod metadata;
mod offload;
mod process;
mod standalone;

use clap::{CommandFactory as _, Parser as _};
use std::io::Write as _;

fn main() -> std::process::ExitCode {
    geminga_allocator::set_up();
    let cli = cli::Cli::parse();
    let outcome = match cli.role {
        cli::Role::Standalone(args) => standalone::main(*args),
        cli::Role::Broker(args) => broker::main(*args),
        cli::Role::Cluster(command) => cluster::main(command),
        cli::Role::Bookie(args) => bookie::main(*args),
        cli::Role::Admin(command) => return ended(admin::main(command)),
        cli::Role::Perf(args) => perf(args),
        cli::Role::Completions { shell } => completions(shell),
    };
    ended(outcome.map(|()| std::process::ExitCode::SUCCESS))
}

fn ended(outcome: anyhow::Result<std::process::ExitCode>) -> std::process::ExitCode {
    match outcome {
        Ok(code) => code,
        Err(error) => {
            // For people: what failed, which object, what to do next; never a back-trace.
            let _stderr_may_be_closed = writeln!(std::io::stderr(), "geminga: {}", failure::line(&error));
            std::process::ExitCode::FAILURE
        }
    }
}

fn completions(shell: clap_complete::Shell) -> anyhow::Result<()> {
    // The generator panics when a write fails, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli::Cli::command(), "geminga", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

fn perf(args: geminga_perf::Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(geminga_perf::run(args))
}
