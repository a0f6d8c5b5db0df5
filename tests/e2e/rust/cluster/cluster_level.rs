//! The cluster level from the operator's side: `geminga admin cluster-level`, and nodes that refuse to start.

use super::Cluster;
use anyhow::{Context as _, Result, ensure};
use geminga_common::ids::BookieId;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::etcd::{Config, EtcdStore};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore as _, Op, Txn};
use geminga_common::tasks::TaskGroup;
use geminga_tests::process::binary;
use std::process::Command;
use tokio::runtime::Runtime;

/// Runs `geminga admin cluster-level`, and checks its exit status and that its output contains `texts`.
fn expect(cluster: &Cluster, flags: &[&str], success: bool, texts: &[&str]) -> Result<()> {
    let mut command = Command::new(binary()?);
    command.args(["admin", "cluster-level", "--config"]).arg(cluster.dir.path().join("admin.toml"));
    let output = command.args(flags).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(output.status.success() == success && texts.iter().all(|part| text.contains(part)), "{text}");
    Ok(())
}

#[test]
fn the_level_is_raised_only_when_all_nodes_support_it_and_older_nodes_are_refused() -> Result<()> {
    let Some(mut cluster) = Cluster::up("the cluster level")? else { return Ok(()) };
    let runtime = Runtime::new()?;
    let tasks = TaskGroup::new();
    let keys = Keys::new("local");
    let store =
        runtime.block_on(EtcdStore::connect(Config::plain(vec![cluster.address("etcd")?]), &tasks))?;
    let write = |op| runtime.block_on(store.txn(Txn { compares: Vec::new(), ops: vec![op] }));
    let current = Level::SUPPORTED;
    let is_current = format!("is at level {current}.");
    expect(&cluster, &[], true, &[&is_current, &format!("bookie-0 running {current}"), "broker 127.0.0.1:"])?;

    // A stopped bookie still counts with the level that it supported when it last ran.
    write(Op::put(keys.cluster_level(), Level::MINIMUM.encode()))?;
    cluster.stop("bookie-1")?;
    expect(&cluster, &[], true, &["is at level 7.", &format!("bookie-1 stopped {current}"), "--raise"])?;

    // Imitate a downgraded bookie: it rewrites its record but not its supported level, so it counts as level
    // 0.
    let key = keys.bookie(&BookieId::new("bookie-1").context("a valid id")?);
    let record = runtime.block_on(store.get(&key))?.context("bookie-1 is registered")?;
    write(Op::put(key, record.value))?;
    expect(&cluster, &["--raise"], false, &["GM-1004", "blocked by bookie bookie-1."])?;

    cluster.start()?;
    expect(&cluster, &[], true, &["is at level 7."])?;
    expect(&cluster, &["--raise"], true, &["Raised", &is_current])?;
    expect(&cluster, &["--raise"], true, &[&is_current])?;

    write(Op::put(keys.cluster_level(), Level(current.0 + 1).encode()))?;
    for name in ["broker", "bookie-2"] {
        cluster.stop(name)?;
        let refusal = cluster.start_only(&[name]).err().context("the node started")?.to_string();
        ensure!(refusal.lines().next().is_some_and(|line| line.contains("GM-6015")), "{refusal}");
    }
    tasks.stop();
    Ok(())
}
