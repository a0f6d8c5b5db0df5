//! Measures catch-up read throughput, and its effect on the latency of concurrent adds.

use crate::load::{LEDGERS, Load};
use crate::node::Node;
use crate::{Args, median, say};
use anyhow::{Context as _, Result, bail, ensure};
use geminga_bookie_client::rpc::{BookieRef, BookieRpc, Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::ids::{BookieId, EntryId, Incarnation, LedgerId};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// Number of ledgers read concurrently.
const READERS: u64 = 4;
/// Entry size in bytes.
const SIZE: usize = 4 << 10;

/// A child process (`ingest drain`) that rereads the ledgers until its stdin closes. It stands in for
/// consumers on other machines, so it runs at the lowest CPU priority.
struct Reader {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Reader {
    fn start(dir: &Path, node: &Node, first: u64, entries: u64) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["drain", "--dir"])
            .arg(dir)
            .arg("--of")
            .arg(format!("{} {} {first} {entries}", node.address, node.store.incarnation.0))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut stdout = BufReader::new(child.stdout.take().context("a pipe")?);
        let mut line = String::new();
        stdout.read_line(&mut line)?;
        ensure!(line.trim() == "reading", "the reader did not start: {line:?}");
        Ok(Self { child, stdout })
    }

    /// Stops the reader and returns its throughput in bytes per second.
    fn end(mut self) -> Result<f64> {
        drop(self.child.stdin.take());
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        ensure!(self.child.wait()?.success(), "the reader failed");
        Ok(line.trim().parse()?)
    }
}

/// The main function of the child process (`ingest drain`) that rereads the ledgers.
pub(crate) async fn drain(args: Args) -> Result<()> {
    let words: Vec<&str> = args.of.split(' ').collect();
    let [address, incarnation, first, entries] = words[..] else { bail!("--of wants four words") };
    let first: u64 = first.parse()?;
    let entries: u64 = entries.parse()?;
    let name = args.dir.file_name().and_then(|name| name.to_str()).context("a directory with a name")?;
    let to = BookieRef {
        id: BookieId::new(name).context("a name for a bookie")?,
        incarnation: Incarnation(incarnation.parse()?),
    };
    let load = Load::new(address.to_owned(), to, 0, first);
    let stop = Arc::new(AtomicBool::new(false));
    let bytes = Arc::new(AtomicU64::new(0));
    let reading = |n: u64| {
        let rpc = load.rpc();
        let to = load.to();
        let stop = stop.clone();
        let bytes = bytes.clone();
        tokio::spawn(async move {
            for ledger in (0..LEDGERS).filter(|ledger| ledger % READERS == n).cycle() {
                read_ledger(&*rpc, &to, LedgerId(first + ledger), entries / LEDGERS, &stop, &bytes).await?;
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            anyhow::Ok(())
        })
    };
    let tasks: Vec<_> = (0..READERS).map(reading).collect();
    let begun = Instant::now();
    say("reading")?;
    tokio::task::spawn_blocking(|| std::io::stdin().lock().lines().count()).await?;
    let rate = bytes.load(Ordering::Relaxed) as f64 / begun.elapsed().as_secs_f64();
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await??;
    }
    load.end().await;
    say(&format!("{rate}"))
}

async fn read_ledger(
    rpc: &dyn BookieRpc,
    to: &BookieRef,
    ledger: LedgerId,
    entries: u64,
    stop: &AtomicBool,
    bytes: &AtomicU64,
) -> Result<()> {
    let mut next = 0;
    while next < entries && !stop.load(Ordering::Relaxed) {
        let last = EntryId(entries - 1);
        let read = Read {
            ledger,
            first: EntryId(next),
            last,
            bytes_max: 1 << 20,
            class: ReadClass::CatchUp,
            skipped: Skipped::NONE,
        };
        match rpc.read(to, read).await {
            ReadAnswer::Found(found) => {
                next += found.len() as u64;
                bytes.fetch_add(found.iter().map(|e| e.payload.len() as u64).sum(), Ordering::Relaxed);
            }
            other => bail!("entry {next} of ledger {ledger}: {other:?}"),
        }
    }
    Ok(())
}

pub(crate) async fn run(args: Args) -> Result<()> {
    let dir = args.dir.join("beside");
    std::fs::create_dir_all(&dir)?;
    let node = Node::start(&dir, args.shards)?;
    let mut load = Load::new(node.address.clone(), node.store.clone(), SIZE, 1);
    let wanted = (args.gb * 1e9) as u64 / SIZE as u64;
    let mut there = 0;
    let mut capacity = 0.0_f64;
    while there < wanted {
        let taken = load.run(2, None).await?;
        there += taken.entries;
        capacity = capacity.max(taken.entries as f64 / taken.took.as_secs_f64());
    }
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let alone = load.run(args.secs, Some(capacity / 4.0)).await?.latency_us;
        let reader = Reader::start(&dir, &node, load.first_ledger(), there)?;
        let beside = load.run(args.secs, Some(capacity / 4.0)).await?.latency_us;
        let drained = reader.end()?;
        let both = [0.5, 0.99, 0.999].map(|q| [alone.value_at_quantile(q), beside.value_at_quantile(q)]);
        rounds.push((both, drained));
    }
    let of = |of: &dyn Fn(&([[u64; 2]; 3], f64)) -> f64| median(rounds.iter().map(of).collect());
    say(&format!(
        "catch-up of {:.1} GB beside adds of {SIZE} bytes at {:.0} a second, a quarter of what it takes: drained at {:.0} MB/s",
        there as f64 * SIZE as f64 / 1e9,
        capacity / 4.0,
        of(&|r| r.1 / 1e6),
    ))?;
    for (at, name) in ["p50", "p99", "p99.9"].into_iter().enumerate() {
        say(&format!(
            "{name} of an add: {:.2} ms alone, {:.2} ms beside it, {:.2}x",
            of(&|r| r.0[at][0] as f64 / 1000.0),
            of(&|r| r.0[at][1] as f64 / 1000.0),
            of(&|r| r.0[at][1] as f64 / r.0[at][0].max(1) as f64),
        ))?;
    }
    load.end().await;
    node.kill()?;
    std::fs::remove_dir_all(&dir).map_err(Into::into)
}
