//! `geminga cluster up`: starts etcd, then the bookies, then the brokers. It waits until all processes of one
//! kind are ready, including those that were already running, before it starts the next kind. If only some
//! bookies fail, the brokers still start, and the command then fails and names them.

use super::process::{self, Poller, Status};
use super::security::Security;
use super::state::{self, Cluster, Kind};
use super::{UpArgs, print_line, settings};
use anyhow::{Context as _, Result};
use geminga_common::disk::{Disk as _, RealDisk};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long all processes of one role (etcd, bookie or broker) may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn up(args: &UpArgs) -> Result<()> {
    let mut poller = Poller::new()?;
    let dir = create_dir(&args.dir.dir)?;
    let _lock = state::lock(&dir)?;
    let mut cluster = match Cluster::load(&dir)? {
        Some(cluster) => cluster,
        None => {
            let (pulsar, http) = if args.secure { (6651, 8443) } else { (6650, 8080) };
            let pulsar = args.pulsar_port.unwrap_or(pulsar);
            let http = args.http_port.unwrap_or(http);
            let mut cluster = Cluster::new(&dir, args.bookies.unwrap_or(3), pulsar, http)?;
            cluster.grow(Kind::Broker, args.brokers.unwrap_or(1).into())?;
            cluster.store(&dir)?;
            cluster
        }
    };
    let wanted = cluster.wanted(&args.names)?;
    apply_flags(&mut cluster, &dir, args, &mut poller)?;
    let mut failed = Vec::new();
    let mut serves = None;
    for kind in [Kind::Etcd, Kind::Bookie, Kind::Broker] {
        let of_kind: Vec<usize> =
            wanted.iter().copied().filter(|n| cluster.processes[*n].kind == kind).collect();
        let before = failed.len();
        start(&dir, &mut cluster, &of_kind, &mut poller, &mut failed)?;
        if !of_kind.is_empty() && failed.len() - before == of_kind.len() {
            // Every process of this role (etcd, bookie or broker) failed. Later roles cannot run without it.
            break;
        }
        let is_ready = |n: &usize| failed.iter().all(|(name, _)| *name != cluster.processes[*n].name);
        serves = of_kind.into_iter().find(is_ready).filter(|_| kind == Kind::Broker);
    }
    poller.interrupted()?;
    if let Some(broker) = serves.map(|n| &cluster.processes[n]) {
        let pulsar = cluster.pulsar_url(broker);
        let http = cluster.http_url(broker.second_port);
        let doing = if failed.is_empty() { "ready" } else { "runs" };
        let others = cluster.optional_urls(broker);
        // Scripts may take the last line for the ready line.
        print_line(format_args!("{}", crate::process::console_line(&http)))?;
        print_line(format_args!("{doing}: {pulsar} {http} dir {}{others}", dir.display()))?;
        if let Some(security) = Security::of(&dir, &cluster)? {
            print_line(format_args!("{}", security.instructions().text(&pulsar, &http)))?;
        }
    }
    join_errors(failed)
}

/// Joins the errors of the processes that did not start. Each names its process.
pub(super) fn join_errors(mut failed: Vec<(String, anyhow::Error)>) -> Result<()> {
    let Some((_, first)) = failed.pop() else { return Ok(()) };
    Err(failed.into_iter().rev().fold(first, |all, (_, error)| {
        anyhow::anyhow!("{}; {}", crate::failure::line(&error), crate::failure::line(&all))
    }))
}

fn create_dir(dir: &Path) -> Result<PathBuf> {
    let refused = |error| crate::failure::disk(&error, "creating the cluster directory", dir);
    RealDisk.create_dir_all(dir).map_err(refused)?;
    dir.canonicalize().map_err(refused)
}

/// Starts those of `these` processes that are not running, and waits until all of them are ready.
pub(super) fn start(
    dir: &Path,
    cluster: &mut Cluster,
    these: &[usize],
    poller: &mut Poller,
    failed: &mut Vec<(String, anyhow::Error)>,
) -> Result<()> {
    let mut begun = Vec::new();
    let mut waited_for = Vec::new();
    for n in these.iter().copied() {
        let name = cluster.processes[n].name.clone();
        match process::status_of(&cluster.processes[n]) {
            // A running process may not be ready yet, so it is waited for too.
            Status::Running => {}
            // Do not start a paused process again: the new one would find its ports and directory in use.
            Status::Paused => {
                let id = cluster.processes[n].running.map_or(0, |running| running.id);
                let why = anyhow::anyhow!(
                    "{name} is paused by a signal. Resume it with `kill -CONT {id}`, or stop it with \
                     `geminga cluster down {name}`"
                );
                failed.push((name, why));
                continue;
            }
            Status::Ending | Status::Down => {
                process::wait_exited(&cluster.processes[n], READY_TIMEOUT, poller)?;
                poller.interrupted()?;
                cluster.ensure_second_port(n)?;
                cluster.ensure_optional_ports(n)?;
                let started = process::start(dir, cluster, n)?;
                cluster.processes[n].running = Some(started);
                // Save the process id before waiting, so that `down` can always stop the process.
                cluster.store(dir)?;
                begun.push(n);
            }
        }
        waited_for.push(n);
    }
    let until = Instant::now() + READY_TIMEOUT;
    for n in waited_for {
        let process = &cluster.processes[n];
        let name = &process.name;
        let ready = process::wait_ready(dir, process, until, poller).with_context(|| {
            let log = state::log(dir, name);
            format!("{name} did not become ready; its log is {}", log.display())
        });
        poller.interrupted()?;
        match ready {
            Err(error) => failed.push((name.clone(), error)),
            Ok(()) if begun.contains(&n) => {
                let id = process.running.map_or(0, |running| running.id);
                print_line(format_args!("{name} runs as process {id}"))?;
            }
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Applies the flags to the saved cluster state, or rejects them.
fn apply_flags(cluster: &mut Cluster, dir: &Path, args: &UpArgs, poller: &mut Poller) -> Result<()> {
    cluster.check_count(dir, Kind::Bookie, "--bookies", args.bookies)?;
    cluster.check_count(dir, Kind::Broker, "--brokers", args.brokers)?;
    if args.secure && !cluster.secure {
        anyhow::ensure!(
            cluster.processes.iter().all(|p| process::status_of(p) == Status::Down),
            "GM-6004: the cluster in {0} is running without --secure. Stop it first with `geminga cluster \
             down --dir {0}`",
            dir.display()
        );
        cluster.secure = true;
    }
    if let Some(etcd) = &args.etcd {
        cluster.etcd = Some(process::etcd_at(etcd)?);
    }
    if let Some(config) = &args.config {
        let found = config.canonicalize();
        let found = found.with_context(|| {
            format!("GM-6005: configuration file {} cannot be read; correct --config", config.display())
        })?;
        settings::check(&found)?;
        let runs =
            |kind| cluster.processes.iter().any(|p| p.kind == kind && process::status_of(p) != Status::Down);
        if cluster.config.as_ref() != Some(&found) && (runs(Kind::Bookie) || runs(Kind::Broker)) {
            print_line(format_args!(
                "running processes keep their settings; {} applies to processes that start from now on",
                found.display()
            ))?;
        }
        cluster.config = Some(found);
    }
    for (protocol, port) in args.optional.iter() {
        let runs =
            cluster.processes.iter().any(|p| p.kind == Kind::Broker && process::status_of(p) != Status::Down);
        cluster.change_optional_port(dir, protocol, port, runs)?;
    }
    if args.pulsar_port.or(args.http_port).is_some() {
        let broker = cluster.of(Kind::Broker);
        // A killed broker may hold its ports for a while.
        process::wait_exited(broker, READY_TIMEOUT, poller)?;
        let runs = process::status_of(broker) != Status::Down;
        cluster.change_ports(dir, args.pulsar_port, args.http_port, runs)?;
    }
    if let Some(security) = Security::of(dir, cluster)? {
        security.generate(cluster)?;
    }
    // Save `cluster.json` last, so that a rejected flag changes nothing.
    cluster.store(dir)?;
    settings::write_for_admin(dir, cluster)
}
