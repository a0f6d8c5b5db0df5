//! `geminga cluster scale`: adds and removes brokers and bookies of a running cluster.
//!
//! `cluster.json` is saved after each process, so an interrupted command can be repeated.

use super::process::{self, Poller, Status};
use super::security::Security;
use super::state::{self, Cluster, Kind};
use super::{STOP_TIMEOUT, ScaleArgs, existing, print_line, up};
use crate::failure;
use anyhow::{Context as _, Result};
use geminga_admin::{Client, Credentials, drain_if_registered};
use geminga_bookie_client::repair::decommission::{self, Removed};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::TaskGroup;
use std::path::Path;
use std::time::Duration;

/// How long the lease of a stopped bookie may take to end. It is above the longest `lease_ms`.
const LEASE_TIMEOUT: Duration = Duration::from_secs(70);

pub(super) fn scale(args: &ScaleArgs) -> Result<()> {
    let mut poller = Poller::new()?;
    let (dir, _) = existing(&args.dir.dir)?;
    let _lock = state::lock(&dir)?;
    // Read the state again: another command may have changed it before the lock was taken.
    let (dir, mut cluster) = existing(&dir)?;
    let count = |given: Option<u16>, kind| given.map_or(cluster.count(kind), usize::from);
    let bookies = count(args.bookies, Kind::Bookie);
    let brokers = count(args.brokers, Kind::Broker);
    check(&dir, &cluster, bookies)?;
    add(&dir, &mut cluster, Kind::Bookie, bookies, &mut poller)?;
    add(&dir, &mut cluster, Kind::Broker, brokers, &mut poller)?;
    while let Some(n) = cluster.surplus(Kind::Bookie, bookies) {
        retire_bookie(&dir, &cluster, n, &args.credentials, &mut poller)?;
        forget(&dir, &mut cluster, n)?;
    }
    while let Some(n) = cluster.surplus(Kind::Broker, brokers) {
        poller.interrupted()?;
        stop(&cluster, n)?;
        forget(&dir, &mut cluster, n)?;
    }
    print_line(format_args!("scaled: brokers {brokers} bookies {bookies} dir {}", dir.display()))
}

fn check(dir: &Path, cluster: &Cluster, bookies: usize) -> Result<()> {
    if process::status_of(cluster.of(Kind::Etcd)) != Status::Running {
        let dir = dir.display();
        let text = format_args!("the cluster is not running. Start it with `geminga cluster up --dir {dir}`");
        return Err(failure::coded(Code::PRECONDITION_FAILED, text));
    }
    if bookies < cluster.copies() {
        let text =
            format_args!("--bookies is {bookies}, but the cluster's quorum needs {}", cluster.copies());
        return Err(failure::coded(Code::PRECONDITION_FAILED, text));
    }
    Ok(())
}

/// Starts new processes until there are `count` of this kind.
fn add(dir: &Path, cluster: &mut Cluster, kind: Kind, count: usize, poller: &mut Poller) -> Result<()> {
    let added = cluster.grow(kind, count)?;
    if let Some(security) = Security::of(dir, cluster)? {
        security.generate_nodes(cluster)?;
    }
    let mut failed = Vec::new();
    up::start(dir, cluster, &added, poller, &mut failed)?;
    up::join_errors(failed)
}

/// Drains bookie `n`, stops it, removes it from the metadata and deletes its data.
fn retire_bookie(
    dir: &Path,
    cluster: &Cluster,
    n: usize,
    given: &Credentials,
    poller: &mut Poller,
) -> Result<()> {
    let name = &cluster.processes[n].name;
    let is_broker = |p: &&state::Process| p.kind == Kind::Broker && process::status_of(p) == Status::Running;
    let broker = cluster.processes.iter().find(is_broker).with_context(|| {
        format!(
            "{}: draining {name} needs a running broker. Start one with `geminga cluster up`",
            Code::PRECONDITION_FAILED
        )
    })?;
    let mut credentials = given.clone();
    if let Some(generated) = Security::of(dir, cluster)?.map(|security| security.instructions()) {
        credentials.tls_ca_file = credentials.tls_ca_file.or(generated.ca_file);
        credentials.token_file = credentials.token_file.or(generated.token_file);
    }
    let client = Client::new(&cluster.http_url(broker.second_port), &credentials)?;
    // The bookie may never have registered, or an earlier command may have removed it.
    if let Some(state) = poller.run(drain_if_registered(&client, name))? {
        print_line(format_args!("{state}"))?;
    }
    stop(cluster, n)?;
    // A bookie that was removed without a drain may have the last copy of an entry, so its data is kept.
    if poller.run(deregister(dir, name))? == Removed::Drained && dir.join(name).exists() {
        let data = dir.join(name);
        std::fs::remove_dir_all(&data).map_err(|error| failure::disk(&error, "deleting", &data))?;
    }
    Ok(())
}

async fn deregister(dir: &Path, name: &str) -> Result<Removed> {
    let tasks = TaskGroup::new();
    let id = BookieId::new(name).context("cluster.json names an invalid bookie")?;
    let storage = crate::storage::of_cluster(Some(&dir.join("admin.toml")), &tasks).await?;
    let keys = Keys::new(process::CLUSTER);
    let until = tokio::time::Instant::now() + LEASE_TIMEOUT;
    let removed = loop {
        match decommission::remove(&*storage.metadata, &keys, &id, false).await {
            Ok(Removed::Alive) if tokio::time::Instant::now() < until => {
                tokio::time::sleep(Duration::from_millis(200)).await
            }
            outcome => break outcome,
        }
    };
    tasks.stop();
    match removed.map_err(|error| failure::coded(error.code(), format_args!("removing {name}: {error}")))? {
        Removed::Alive | Removed::OtherAway(_) => {
            let text = format_args!("{name} is still running, or is no longer drained. Repeat the command");
            Err(failure::coded(Code::PRECONDITION_FAILED, text))
        }
        removed => Ok(removed),
    }
}

fn stop(cluster: &Cluster, n: usize) -> Result<()> {
    let process = &cluster.processes[n];
    let how = process::stop(process, STOP_TIMEOUT)?;
    how.map_or(Ok(()), |how| print_line(format_args!("{} {how}", process.name)))
}

fn forget(dir: &Path, cluster: &mut Cluster, n: usize) -> Result<()> {
    let name = cluster.processes[n].name.clone();
    cluster.remove(n);
    cluster.store(dir)?;
    print_line(format_args!("{name} is removed"))
}
