//! Compares one bookie's add throughput with a plain loop of synced writes.

use crate::load::Load;
use crate::node::{self, Done, Node};
use crate::{Args, median, probe, say};
use anyhow::Result;
use std::io::Write as _;

/// Journal files that a busy bookie needs in addition to those that hold the write cache's entries: the
/// current one, the previous one and a spare.
const JOURNAL_FILES: u64 = 3;

/// The results of one repetition of the benchmark.
struct Round {
    /// Entries that the bookie stored per second.
    rate: f64,
    /// Bytes per second written to the journal; `segments` is the same for segments.
    journal: f64,
    segments: f64,
    /// Mean bytes per journal write.
    batch: f64,
    /// The bookie's CPU seconds per GB of payload.
    cpu_per_gb: f64,
    /// The disk's bytes per second in a plain loop of synced writes: with one writer, with four, and with
    /// four on busy cores.
    disk: [f64; 3],
    /// p50, p99 and p99.9 latency at half the maximum rate, in microseconds.
    half: [u64; 3],
}

async fn round(args: &Args, node: &mut Node, size: usize) -> Result<Round> {
    let mut load = Load::new(node.address.clone(), node.store.clone(), size, 1);
    run_in(args, node, &mut load).await?;
    let before = node.ask("figures")?;
    let taken = load.run(args.secs, None).await?;
    let after = node.ask("figures")?;
    let secs = taken.took.as_secs_f64();
    let rate = taken.entries as f64 / secs;
    let per_second = |of: fn(&Done) -> f64| (of(&after) - of(&before)) / secs;
    let batch = (after.journal - before.journal) / (after.writes - before.writes).max(1.0);
    let half = load.run(args.secs, Some(rate / 2.0)).await?.latency_us;
    load.end().await;
    let dir = args.journal.as_ref().unwrap_or(&args.dir).clone();
    let bytes = batch as usize;
    let each = args.secs.div_ceil(2);
    let probes = move || {
        anyhow::Ok([
            probe::synced_writes(&dir, bytes, 1, each)?,
            probe::synced_writes(&dir, bytes, 4, each)?,
            probe::synced_writes_on_busy_cores(&dir, bytes, 4, each)?,
        ])
    };
    let disk = tokio::task::spawn_blocking(probes).await??;
    Ok(Round {
        rate,
        journal: per_second(|d| d.journal),
        segments: per_second(|d| d.segments),
        batch,
        cpu_per_gb: (after.cpu - before.cpu) / (taken.entries as f64 * size as f64 / 1e9),
        disk,
        half: [0.5, 0.99, 0.999].map(|q| half.value_at_quantile(q)),
    })
}

/// Warms up until journal files are recycled. A new store zero-fills each file, which doubles
/// the journal's I/O.
async fn run_in(args: &Args, node: &mut Node, load: &mut Load) -> Result<()> {
    let config = node::config("any", &args.dir, args.shards)?;
    let files = JOURNAL_FILES * config.journal_file_size * u64::from(args.shards);
    while node.ask("figures")?.journal < (files + config.write_cache as u64) as f64 {
        load.run(1, None).await?;
    }
    Ok(())
}

/// Runs one repetition of the benchmark on a new store and then deletes the store, so that disk use does not
/// grow.
async fn round_of_new_store(args: &Args, size: usize) -> Result<Round> {
    let name = format!("b{size}");
    std::fs::create_dir_all(args.dir.join(&name))?;
    let mut node = Node::with_journal(&args.dir.join(&name), args.journal.as_deref(), args.shards)?;
    let round = round(args, &mut node, size).await;
    node.kill()?;
    for dir in [Some(&args.dir), args.journal.as_ref()].into_iter().flatten() {
        std::fs::remove_dir_all(dir.join(&name))?;
    }
    round
}

pub(crate) async fn run(args: Args) -> Result<()> {
    let sizes = if args.sizes.is_empty() { vec![4 << 10, 64 << 10, 1 << 20] } else { args.sizes.clone() };
    say(
        "| entry | adds/s | MB/s | batch KiB | journal MB/s | segment MB/s | loop MB/s, 1 at a time | 4 | 4, cores busy | journal : loop 1 | : loop 4 | both : loop 4 | CPU-s per GB | p50 ms | p99 ms | p99.9 ms |",
    )?;
    say("|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|")?;
    for size in sizes {
        let mut rounds = Vec::new();
        for n in 0..args.rounds {
            let round = round_of_new_store(&args, size).await?;
            let journal = round.journal / 1e6;
            let disk = round.disk[0] / 1e6;
            writeln!(
                std::io::stderr(),
                "{size} bytes, round {n}: journal {journal:.0} MB/s, loop {disk:.0}: {:.2}",
                journal / disk
            )?;
            rounds.push(round);
        }
        let of = |of: &dyn Fn(&Round) -> f64| median(rounds.iter().map(of).collect());
        let half = [0, 1, 2].map(|n| of(&|r| r.half[n] as f64 / 1000.0));
        say(&format!(
            "| {size} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} |",
            of(&|r| r.rate),
            of(&|r| r.rate * size as f64 / 1e6),
            of(&|r| r.batch / 1024.0),
            of(&|r| r.journal / 1e6),
            of(&|r| r.segments / 1e6),
            of(&|r| r.disk[0] / 1e6),
            of(&|r| r.disk[1] / 1e6),
            of(&|r| r.disk[2] / 1e6),
            of(&|r| r.journal / r.disk[0]),
            of(&|r| r.journal / r.disk[1]),
            of(&|r| (r.journal + r.segments) / r.disk[1]),
            of(&|r| r.cpu_per_gb),
            half[0],
            half[1],
            half[2],
        ))?;
    }
    Ok(())
}
