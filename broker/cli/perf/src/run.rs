//! The entry point of the load generator.

use crate::args::{Args, Command};
use crate::{consume, produce};
use std::io::Write as _;

/// Runs a load until its duration or message count is reached, or until interrupted, and prints the report.
///
/// # Errors
/// On invalid options, a failed or lost connection, a rejected producer or consumer, or failed messages.
pub fn run(args: Args) -> anyhow::Result<()> {
    if let Some(notice) = geminga_common::build_profile::unoptimised_notice() {
        let _stderr_may_be_closed = writeln!(std::io::stderr(), "warning: {notice}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        match args.command {
            Command::Produce(args) => produce::run(args).await,
            Command::Consume(args) => consume::run(args).await,
        }
    })
}
