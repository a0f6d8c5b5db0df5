//! `geminga cluster`: runs etcd, bookies and brokers as local processes, for development and tests.
//!
//! | Module | Contents |
//! |---|---|
//! | `state` | `cluster.json`: ports and process ids |
//! | `optional_ports` | the ports of the protocols that are off by default, as flags and in `cluster.json` |
//! | `process` | starting, checking and stopping processes |
//! | `up` | start-up order and readiness |
//! | `scale` | adding and removing brokers and bookies |
//! | `security` | certificates and settings for `--secure` |
//! | `settings` | the shared configuration file and `admin.toml` |
//!
//! One directory holds everything: `cluster.json`, `admin.toml`, `logs/`, `etcd/` and `bookie-N/`. `up`
//! starts the processes that are not running, so it also restarts killed ones, on the same ports unless flags
//! change them. `down` stops the brokers, the bookies and etcd in that order, and keeps the data. All
//! processes listen on loopback.
#![allow(clippy::disallowed_methods)] // manages real files and processes, and is never simulated

mod optional_ports;
mod process;
mod scale;
mod security;
mod settings;
mod shared_settings;
mod state;
mod up;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use process::Status;
use state::{Cluster, Kind};
use std::io::{BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a process may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Subcommands of `cluster`.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Command {
    /// Start etcd, the bookies and the brokers. Processes that are already running are left alone.
    Up(UpArgs),
    /// Add or remove brokers and bookies while the cluster runs.
    ///
    /// Those with the highest numbers are removed. A broker hands its topics over first. A bookie is drained
    /// first, and its directory is then deleted. The quorum does not change.
    Scale(ScaleArgs),
    /// Show the state and ports of each process.
    Status(Dir),
    /// Show the last lines of each process's log.
    Logs(LogsArgs),
    /// Stop all processes, or the named ones. The data is kept.
    Down(DownArgs),
}

/// The flag that selects a cluster.
#[derive(Args, Clone, Debug)]
pub(crate) struct Dir {
    /// Directory for the cluster's data, logs and state.
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
}

/// Flags of `up`. Their values are saved in `cluster.json` for later starts.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    dir: Dir,
    /// Processes to start, such as `bookie-1`. Default: all.
    names: Vec<String>,
    /// Number of brokers at the first start, 1 to 9. Default 1. They are named `broker`, `broker-1` and so
    /// on. The port flags apply to the first; the others get free ports.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    brokers: Option<u16>,
    /// Number of bookies at the first start, 0 to 9. Default 3. The quorum is 3/3/2, or lower with fewer than
    /// three bookies. With 0, topics are stored in the object store of `--config`, or else in `DIR/bucket`.
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=9))]
    bookies: Option<u16>,
    /// Configuration file (TOML) for the brokers and the bookies, for example with a `[broker.offload]` table.
    /// This command overrides its ports, metadata URL and quorum. The path is remembered for later starts.
    #[arg(long)]
    config: Option<PathBuf>,
    /// Path of the etcd binary, version 3.4 or later. It is remembered for later starts. Default: `etcd` on
    /// PATH.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Port of the Pulsar protocol; 0 picks a free port. It is remembered, and can be changed while the
    /// broker is stopped. Default 6650, or 6651 with `--secure`.
    #[arg(long)]
    pulsar_port: Option<u16>,
    /// Port of the REST API and metrics; 0 picks a free port. It is remembered, and can be changed while the
    /// broker is stopped. Default 8080, or 8443 with `--secure`.
    #[arg(long)]
    http_port: Option<u16>,
    #[command(flatten)]
    optional: optional_ports::OptionalPorts,
    /// Use TLS on all ports, mutual TLS between the processes, and tokens for clients. Certificates and a
    /// token for the super user `admin` are generated in `DIR/security`. It is remembered for later starts.
    #[arg(long)]
    secure: bool,
}

/// Flags of `scale`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScaleArgs {
    #[command(flatten)]
    dir: Dir,
    /// New number of brokers, 1 to 9.
    #[arg(long, required_unless_present = "bookies", value_parser = clap::value_parser!(u16).range(1..=9))]
    brokers: Option<u16>,
    /// New number of bookies, 1 to 9.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    bookies: Option<u16>,
    // For the drain of a bookie. The files that `--secure` generated are the default.
    #[command(flatten)]
    credentials: geminga_admin::Credentials,
}

/// Flags of `down`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    dir: Dir,
    /// Processes to stop, such as `bookie-1`. Default: all.
    names: Vec<String>,
}

/// Flags of `logs`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    dir: Dir,
    /// Processes to show, such as `broker` or `bookie-1`. Default: all.
    names: Vec<String>,
    /// Number of lines to show from each log.
    #[arg(long, default_value_t = 20)]
    lines: usize,
}

/// Runs one subcommand of `geminga cluster`.
pub(crate) fn main(command: Command) -> Result<()> {
    match command {
        Command::Up(args) => up::up(&args),
        Command::Scale(args) => scale::scale(&args),
        Command::Status(args) => status(&args.dir),
        Command::Logs(args) => logs(&args),
        Command::Down(args) => down(&args),
    }
}

fn print_line(line: std::fmt::Arguments<'_>) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush().context("writing to standard output")
}

fn existing(dir: &Path) -> Result<(PathBuf, Cluster)> {
    let absolute = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let cluster = Cluster::load(&absolute)?;
    let cluster = cluster.with_context(|| {
        format!("there is no cluster in {}. Create one with `geminga cluster up --dir …`", dir.display())
    })?;
    Ok((absolute, cluster))
}

fn status(dir: &Path) -> Result<()> {
    let (_, cluster) = existing(dir)?;
    let mut down = 0;
    for p in &cluster.processes {
        let (label, id) = match (process::status_of(p), p.running) {
            (Status::Running, Some(running)) => ("running", running.id.to_string()),
            (Status::Paused, Some(running)) => ("paused", running.id.to_string()),
            (Status::Ending, Some(running)) => ("ending", running.id.to_string()),
            _ => ("down", "-".to_owned()),
        };
        down += usize::from(label != "running");
        let has_http = p.kind != Kind::Etcd && p.second_port != 0;
        let http = if has_http { format!(" {}", cluster.http_url(p.second_port)) } else { String::new() };
        let others = cluster.optional_urls(p);
        print_line(format_args!(
            "{:<10} {label:<8} process {id:<8} 127.0.0.1:{}{http}{others}",
            p.name, p.port
        ))?;
    }
    anyhow::ensure!(
        down == 0,
        "{down} of {} processes are not running. Start them with `geminga cluster up`",
        cluster.processes.len()
    );
    Ok(())
}

fn logs(args: &LogsArgs) -> Result<()> {
    let (dir, cluster) = existing(&args.dir.dir)?;
    for n in cluster.wanted(&args.names)? {
        let name = &cluster.processes[n].name;
        let path = state::log(&dir, name);
        print_line(format_args!("== {name}: {}", path.display()))?;
        let Ok(file) = std::fs::File::open(&path) else { continue };
        let mut last = std::collections::VecDeque::new();
        for line in std::io::BufReader::new(file).split(b'\n') {
            last.push_back(line?);
            if last.len() > args.lines {
                last.pop_front();
            }
        }
        for line in last {
            print_line(format_args!("{}", String::from_utf8_lossy(&line)))?;
        }
    }
    Ok(())
}

fn down(args: &DownArgs) -> Result<()> {
    let (dir, mut cluster) = existing(&args.dir.dir)?;
    let _lock = state::lock(&dir)?;
    // Stop in reverse start order, so that no process loses a dependency.
    for n in cluster.wanted(&args.names)?.into_iter().rev() {
        let name = cluster.processes[n].name.clone();
        if let Some(how) = process::stop(&cluster.processes[n], STOP_TIMEOUT)? {
            print_line(format_args!("{name} {how}"))?;
        }
        cluster.processes[n].running = None;
        cluster.store(&dir)?;
    }
    if args.names.is_empty() {
        print_line(format_args!("the cluster is stopped; its data is kept in {}", dir.display()))?;
    }
    Ok(())
}
