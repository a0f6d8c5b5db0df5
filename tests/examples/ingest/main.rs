//! Benchmarks of bookies over gRPC on one machine. Compare figures only within a run.
//!
//! ```text
//! ingest bookie  --dir DIR [--journal DIR] [--secs N] [--rounds N] [--size BYTES,...] [--shards N]
//! ingest quorum  --dir DIR [--secs N] [--rounds N] [--size BYTES,...]
//! ingest beside  --dir DIR [--secs N] [--rounds N] [--gb N]
//! ingest ledgers --dir DIR [--count N]
//! ```
//!
//! - `bookie`: pipelined adds to one bookie process, then latency at half that rate. The baseline is a loop
//!   of synced writes of the same mean batch size in the journal's directory (`--journal`).
//! - `quorum`: the ledger client at 3/3/2, with in-process bookies and with bookies over gRPC.
//! - `beside`: catch-up reads while adds run at a quarter of the maximum rate.
//! - `ledgers`: many open ledgers in one store.

#![allow(clippy::disallowed_methods)] // a benchmark of real clocks, threads and disks

mod catch_up;
mod ledgers;
mod load;
mod node;
mod probe;
mod quorum;
mod single;

use anyhow::{Context as _, Result, bail};
use std::path::PathBuf;

/// The command-line options.
pub(crate) struct Args {
    pub(crate) dir: PathBuf,
    /// The journal directory, if it differs from `dir`.
    pub(crate) journal: Option<PathBuf>,
    pub(crate) secs: u64,
    pub(crate) rounds: u64,
    pub(crate) sizes: Vec<usize>,
    pub(crate) count: u64,
    pub(crate) gb: f64,
    pub(crate) shards: u16,
    /// For the child process `ingest drain`, which reads ledgers: the bookie's address and incarnation, the
    /// first ledger, and the number of entries.
    pub(crate) of: String,
}

impl Args {
    fn parse(words: impl Iterator<Item = String>) -> Result<Self> {
        let mut args = Self {
            dir: PathBuf::new(),
            journal: None,
            secs: 4,
            rounds: 3,
            sizes: Vec::new(),
            count: 100_000,
            gb: 4.0,
            shards: 1,
            of: String::new(),
        };
        let mut words = words;
        while let Some(word) = words.next() {
            let value = words.next().with_context(|| format!("{word} wants a value"))?;
            match word.as_str() {
                "--dir" => args.dir = value.into(),
                "--journal" => args.journal = Some(value.into()),
                "--secs" => args.secs = value.parse()?,
                "--rounds" => args.rounds = value.parse()?,
                "--size" => args.sizes = value.split(',').map(str::parse).collect::<Result<_, _>>()?,
                "--count" => args.count = value.parse()?,
                "--gb" => args.gb = value.parse()?,
                "--shards" => args.shards = value.parse()?,
                "--of" => args.of = value,
                other => bail!("{other} is not known"),
            }
        }
        if args.dir.as_os_str().is_empty() {
            bail!("--dir is wanted: where the stores go");
        }
        Ok(args)
    }
}

/// Prints a line to standard output.
pub(crate) fn say(text: &str) -> Result<()> {
    use std::io::Write as _;
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

/// Returns the median, or NaN if there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn main() -> Result<()> {
    let mut words = std::env::args().skip(1);
    let what = words.next().context("ingest bookie | quorum | ledgers")?;
    let args = Args::parse(words)?;
    if what == "drain" {
        // Lower the CPU priority before any thread is spawned, so that all threads inherit it.
        rustix::process::setpriority_process(None, 19)?;
    }
    // Use the server's allocator and its thread count: one for every two cores.
    geminga_allocator::set_up();
    let threads = std::thread::available_parallelism()?.get().div_ceil(2);
    let runtime = if threads == 1 {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?
    } else {
        tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?
    };
    match what.as_str() {
        "serve" => runtime.block_on(node::serve(&args)),
        "bookie" => runtime.block_on(single::run(args)),
        "quorum" => runtime.block_on(quorum::run(args)),
        "beside" => runtime.block_on(catch_up::run(args)),
        "drain" => runtime.block_on(catch_up::drain(args)),
        "ledgers" => runtime.block_on(ledgers::run(args)),
        other => bail!("{other} is not known"),
    }
}
