//! Runs a bookie without metadata in a child process (`ingest serve`).

use crate::{Args, say};
use anyhow::{Context as _, Result, ensure};
use geminga_bookie::service::{self, Service};
use geminga_bookie::{Bookie, Config, InProcess};
use geminga_bookie_client::rpc::BookieRef;
use geminga_common::clock::SystemClock;
use geminga_common::disk::RealDisk;
use geminga_common::ids::{BookieId, Incarnation};
use geminga_common::tasks::{OnFailure, TaskGroup};
use serde_json::Value;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

pub(crate) const CLUSTER: &str = "ingest";

/// Returns the default store configuration with the given number of shards.
pub(crate) fn config(name: &str, dir: &Path, shards: u16) -> Result<Config> {
    let mut config =
        Config::new(BookieId::new(name).context("a name for a bookie")?, dir.to_owned(), CLUSTER);
    config.shards = shards;
    Ok(config)
}

/// The main function of the bookie child process. Serves until stdin closes, and answers each input line with
/// the store's counters.
pub(crate) async fn serve(args: &Args) -> Result<()> {
    let name = args.dir.file_name().and_then(|name| name.to_str()).context("a directory with a name")?;
    let mut config = config(name, &args.dir, args.shards)?;
    config.journal_dirs.extend(args.journal.as_ref().map(|journal| journal.join(name)));
    let settings = service::Config::new(&config);
    let edge = TaskGroup::new();
    let storage = TaskGroup::new();
    let bookie = Bookie::open(config, RealDisk::shared(), SystemClock::shared(), &storage)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    say(&format!("ready {} {}", listener.local_addr()?, bookie.incarnation().0))?;
    let served =
        Service::new(bookie.clone(), CLUSTER, settings, Arc::new(InProcess::default()), edge.clone());
    edge.spawn("service", OnFailure::Log, async move { drop(served.serve(listener, None).await) });
    let told = tokio::task::spawn_blocking(move || {
        for line in std::io::stdin().lock().lines() {
            if line? == "flush" {
                bookie.flush_soon();
            }
            let figures = bookie.stats();
            say(&serde_json::json!({
                "writes": figures.journal_writes,
                "journal": figures.journal_bytes,
                "segments": figures.segment_bytes,
                "cached": figures.cached_bytes,
                "ledgers": figures.ledgers,
            })
            .to_string())?;
        }
        anyhow::Ok(())
    });
    told.await??;
    edge.stop();
    edge.join(Duration::from_secs(10)).await;
    storage.stop();
    storage.join(Duration::from_secs(30)).await;
    Ok(())
}

/// A snapshot of a store's counters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Done {
    pub(crate) writes: f64,
    pub(crate) journal: f64,
    pub(crate) segments: f64,
    pub(crate) cached: f64,
    /// CPU seconds that the bookie's process has used.
    pub(crate) cpu: f64,
}

/// The parent's handle to a bookie process.
pub(crate) struct Node {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    pub(crate) address: String,
    pub(crate) store: BookieRef,
    /// Time from spawning the bookie process until it reported that it is ready.
    pub(crate) ready: Duration,
}

impl Node {
    pub(crate) fn start(dir: &Path, shards: u16) -> Result<Self> {
        Self::with_journal(dir, None, shards)
    }

    /// Starts a bookie process, optionally with its journal in a separate directory.
    pub(crate) fn with_journal(dir: &Path, journal: Option<&Path>, shards: u16) -> Result<Self> {
        let begun = Instant::now();
        let mut child = Command::new(std::env::current_exe()?)
            .args(["serve", "--shards", &shards.to_string(), "--dir"])
            .arg(dir)
            .args(journal.iter().flat_map(|journal| [Path::new("--journal"), journal]))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdin = child.stdin.take().context("a pipe")?;
        let mut stdout = BufReader::new(child.stdout.take().context("a pipe")?);
        let mut line = String::new();
        stdout.read_line(&mut line)?;
        let words: Vec<&str> = line.split_whitespace().collect();
        ensure!(words.len() == 3, "a bookie did not start: {line:?}");
        let name = dir.file_name().and_then(|name| name.to_str()).context("a directory with a name")?;
        let store = BookieRef {
            id: BookieId::new(name).context("a name for a bookie")?,
            incarnation: Incarnation(words[2].parse()?),
        };
        let address = words[1].to_owned();
        Ok(Self { child, stdin, stdout, address, store, ready: begun.elapsed() })
    }

    /// Sends the bookie process `figures` (report only) or `flush` (flush first), and returns its counters.
    pub(crate) fn ask(&mut self, word: &str) -> Result<Done> {
        writeln!(self.stdin, "{word}")?;
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        let told: Value = serde_json::from_str(&line)?;
        let of = |key: &str| told[key].as_f64().with_context(|| format!("no {key} in {line}"));
        Ok(Done {
            writes: of("writes")?,
            journal: of("journal")?,
            segments: of("segments")?,
            cached: of("cached")?,
            cpu: cpu_seconds(self.child.id())?,
        })
    }

    /// Current and peak resident memory, in MB.
    pub(crate) fn memory(&self) -> Result<(f64, f64)> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let of = |key: &str| {
            let line = status.lines().find(|line| line.starts_with(key));
            line.and_then(|line| line.split_whitespace().nth(1)).and_then(|kb| kb.parse::<f64>().ok())
        };
        let kb = of("VmRSS:").zip(of("VmHWM:")).context("no memory in /proc")?;
        Ok((kb.0 / 1000.0, kb.1 / 1000.0))
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop).map_err(Into::into)
    }
}

/// User and system time of a process, in seconds; Linux counts in hundredths.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let rest = stat.rsplit(')').next().context("no stat")?;
    let ticks: Vec<f64> =
        rest.split_whitespace().skip(11).take(2).map(str::parse).collect::<Result<_, _>>()?;
    Ok(ticks.iter().sum::<f64>() / 100.0)
}
