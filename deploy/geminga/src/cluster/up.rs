//! `up`: etcd, then bookies, then the broker. Each kind is waited for before the next one starts, what ran already too. A bookie that does
//! not start keeps the others and the broker from nothing: they go on without it, and the command fails at its end and names it.

use super::process::{self, Patience, Standing};
use super::state::{self, Cluster, Kind};
use super::{UpArgs, say, settings};
use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest wait for the processes of one kind to be ready.
const READY: Duration = Duration::from_secs(60);

pub(super) fn up(args: &UpArgs) -> Result<()> {
    let mut patience = Patience::new()?;
    let dir = made(&args.dir.dir)?;
    let _lock = state::lock(&dir)?;
    let mut cluster = match Cluster::load(&dir)? {
        Some(cluster) => cluster,
        None => {
            let (pulsar, http) = (args.pulsar_port.unwrap_or(6650), args.http_port.unwrap_or(8080));
            Cluster::new(&dir, args.bookies.unwrap_or(3), pulsar, http)?
        }
    };
    let wanted = cluster.wanted(&args.names)?;
    adapt(&mut cluster, &dir, args, &mut patience)?;
    let (mut failed, mut serves) = (Vec::new(), false);
    for kind in [Kind::Etcd, Kind::Bookie, Kind::Broker] {
        let of_kind: Vec<usize> =
            wanted.iter().copied().filter(|n| cluster.processes[*n].kind == kind).collect();
        let before = failed.len();
        start(&dir, &mut cluster, &of_kind, &mut patience, &mut failed)?;
        if !of_kind.is_empty() && failed.len() - before == of_kind.len() {
            // Nothing can stand on what is not there.
            break;
        }
        serves = kind == Kind::Broker && !of_kind.is_empty();
    }
    patience.interrupted()?;
    if serves {
        let broker = cluster.of(Kind::Broker);
        let (pulsar, http, doing) =
            (broker.port, broker.second_port, if failed.is_empty() { "ready" } else { "runs" });
        say(format_args!(
            "{doing}: pulsar://127.0.0.1:{pulsar} http://127.0.0.1:{http} dir {}",
            dir.display()
        ))?;
    }
    let Some((_, first)) = failed.pop() else { return Ok(()) };
    // One says all that there is to say; of several each says who it is.
    Err(failed.into_iter().rev().fold(first, |all, (_, error)| {
        anyhow::anyhow!("{}; {}", crate::failure::line(&error), crate::failure::line(&all))
    }))
}

fn made(dir: &Path) -> Result<PathBuf> {
    let refused = |error| crate::failure::disk(&error, "making the directory of the cluster", dir);
    std::fs::create_dir_all(dir).map_err(refused)?;
    dir.canonicalize().map_err(refused)
}

/// Starts what does not run of these processes of one kind, and waits until all of them serve.
fn start(
    dir: &Path,
    cluster: &mut Cluster,
    these: &[usize],
    patience: &mut Patience,
    failed: &mut Vec<(String, anyhow::Error)>,
) -> Result<()> {
    let mut begun = Vec::new();
    let mut waited_for = Vec::new();
    for n in these.iter().copied() {
        let name = cluster.processes[n].name.clone();
        match process::standing(&cluster.processes[n]) {
            // That it runs does not say that it serves.
            Standing::Running => {}
            // A second one beside it would find the ports and the directory taken.
            Standing::Stopped => {
                let id = cluster.processes[n].running.map_or(0, |running| running.id);
                let why = anyhow::anyhow!(
                    "{name} is paused by a signal: `kill -CONT {id}` lets it go on, `geminga cluster down {name}` ends it"
                );
                failed.push((name, why));
                continue;
            }
            Standing::Ending | Standing::Down => {
                process::wait_gone(&cluster.processes[n], READY, patience)?;
                patience.interrupted()?;
                cluster.ensure_second_port(n)?;
                let started = process::start(dir, cluster, n)?;
                cluster.processes[n].running = Some(started);
                // Written before it is waited for: whatever happens, `down` knows of it.
                cluster.store(dir)?;
                begun.push(n);
            }
        }
        waited_for.push(n);
    }
    let until = Instant::now() + READY;
    for n in waited_for {
        let process = &cluster.processes[n];
        let name = &process.name;
        let ready = process::wait_ready(dir, process, until, patience).with_context(|| {
            let log = state::log(dir, name);
            format!("{name} did not become ready; its log is {}", log.display())
        });
        patience.interrupted()?;
        match ready {
            Err(error) => failed.push((name.clone(), error)),
            Ok(()) if begun.contains(&n) => {
                let id = process.running.map_or(0, |running| running.id);
                say(format_args!("{name} runs as process {id}"))?;
            }
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Does what the flags ask for that the directory says otherwise, or refuses it.
fn adapt(cluster: &mut Cluster, dir: &Path, args: &UpArgs, patience: &mut Patience) -> Result<()> {
    cluster.keep_bookies(dir, args.bookies)?;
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
            |kind| cluster.processes.iter().any(|p| p.kind == kind && process::standing(p) != Standing::Down);
        if cluster.config.as_ref() != Some(&found) && (runs(Kind::Bookie) || runs(Kind::Broker)) {
            say(format_args!(
                "what runs keeps its settings; {} holds for whatever starts from now on",
                found.display()
            ))?;
        }
        cluster.config = Some(found);
    }
    if args.pulsar_port.or(args.http_port).is_some() {
        let broker = cluster.of(Kind::Broker);
        // One that was killed may hold its ports for a while.
        process::wait_gone(broker, READY, patience)?;
        let runs = process::standing(broker) != Standing::Down;
        cluster.change_ports(dir, args.pulsar_port, args.http_port, runs)?;
    }
    // All of it or, where something was refused, nothing.
    cluster.store(dir)?;
    settings::write_for_admin(dir, cluster)
}
