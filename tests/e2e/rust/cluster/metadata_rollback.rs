//! Metadata rollback in a cluster: after an old etcd backup is restored, nothing serves until an operator
//! accepts it, and ledger ids are not reused afterwards.

use crate::{Cluster, again, keep, publish, read};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::client::Received;
use geminga_tests::process::binary;
use std::path::Path;
use std::process::{Command, Stdio};

fn accept(etcd: &str, flags: &[&str]) -> Result<(bool, String)> {
    let output = Command::new(binary()?)
        .args([&["admin", "accept-metadata"], flags].concat())
        .env("GEMINGA_BROKER_CLUSTER", "local")
        .env("GEMINGA_BROKER_METADATA_URL", format!("etcd:{etcd}"))
        .output()?;
    let said = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8_lossy(&said).into_owned()))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-r").args([from, to]).status()?;
    ensure!(copied.success(), "{} is not copied", from.display());
    Ok(())
}

/// The highest ledger id among the messages.
fn highest(messages: &[Received]) -> Option<u64> {
    messages.iter().map(|message| message.position.0).max()
}

#[test]
fn cluster_serves_only_after_a_metadata_rollback_is_accepted() -> Result<()> {
    let Some(mut cluster) = Cluster::up("older metadata in a cluster")? else { return Ok(()) };
    let now = cluster.dir.path().join("etcd");
    let backup = cluster.dir.path().join("etcd.backup");
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "early", 0..40)?;
    cluster.down()?;
    copy(&now, &backup)?;
    cluster.start()?;
    publish(&cluster.pulsar, "late", 0..40)?;
    let before = highest(&read(&cluster.pulsar, "before", 80)?).context("messages were read")?;
    cluster.down()?;
    std::fs::remove_dir_all(&now)?;
    std::fs::rename(&backup, &now)?;

    cluster.start_only(&["etcd"])?;
    let etcd = cluster.address("etcd")?;
    let path = cluster.etcd.to_str().context("the path is text")?;
    let mut up = Command::new(binary()?)
        .args(["cluster", "up", "--etcd", path, "--dir"])
        .arg(cluster.dir.path())
        .stdout(Stdio::null())
        .spawn()?;
    again(|| {
        let (done, said) = accept(&etcd, &[])?;
        ensure!(
            !done && said.contains("GM-1004") && said.matches(" saw the version of ").count() == 3,
            "{said}"
        );
        Ok(())
    })?;
    ensure!(cluster.logs().contains("GM-5026"), "{}", cluster.logs());
    ensure!(up.try_wait()?.is_none(), "the cluster serves over older metadata");
    let (done, said) = accept(&etcd, &["--yes"])?;
    ensure!(done, "{said}");
    ensure!(up.wait()?.success(), "the cluster does not go on: {}", cluster.logs());

    cluster.start()?;
    publish(&cluster.pulsar, "again", 0..40).with_context(|| cluster.logs())?;
    let after = read(&cluster.pulsar, "after", 80).with_context(|| cluster.logs())?;
    ensure!(
        highest(&after) > Some(before),
        "a ledger id was given twice: {before}, then {:?}",
        highest(&after)
    );
    let (done, said) = accept(&etcd, &[])?;
    ensure!(done && said.contains("no bookie"), "{said}");
    Ok(())
}
