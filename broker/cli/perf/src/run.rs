//! The entry point of the load generator.

use crate::args::{Args, Command};
use crate::{consume, produce};

/// Runs a load until its duration or message count is reached, or until interrupted, and prints the report.
///
/// # Errors
/// On invalid options, a failed or lost connection, a rejected producer or consumer, or failed messages.
pub async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Produce(args) => produce::run(args).await,
        Command::Consume(args) => consume::run(args).await,
    }
}
