//! Disks of bookies are lost or replaced, and the cluster says when the next one may go.

use super::{Cluster, again, keep, publish, read, run_with};
use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

const MESSAGES: u64 = 300;

/// A cluster that keeps some messages.
fn with_messages(what: &str) -> Result<Option<Cluster>> {
    let Some(cluster) = Cluster::up_with(what, &[("GEMINGA_BOOKIE_STORE_FLUSH_MS", "300")])? else {
        return Ok(None);
    };
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "disks", 0..MESSAGES)?;
    Ok(Some(cluster))
}

/// Every message, in order and whole, by a subscription that is made for it.
fn all_is_there(cluster: &Cluster, subscription: &str) -> Result<()> {
    let found = read(&cluster.pulsar, subscription, MESSAGES as usize).with_context(|| cluster.logs())?;
    for (message, n) in found.iter().zip(0..) {
        ensure!(
            message.payload == super::payload("disks", n),
            "message {n} is another one to {subscription}"
        );
    }
    Ok(())
}

fn until_whole(cluster: &Cluster) -> Result<()> {
    again(|| {
        let said = cluster.get("/admin/v2/bookies/repair")?;
        ensure!(said.contains("\"whole\":true"), "{said}");
        Ok(())
    })
    .with_context(|| cluster.logs())
}

fn first_store(cluster: &Cluster) -> PathBuf {
    cluster.dir.path().join("bookie-0/bookie")
}

/// Hurts the first bookie's store under ledgers that are open and idle. Once all is called whole, that store alone must have everything.
fn is_healed(mut cluster: Cluster, harm: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let (done, said) = run_with(&[], &["cluster", "down", "bookie-0"], cluster.dir.path())?;
    ensure!(done, "{said}");
    harm(&first_store(&cluster))?;
    cluster.start()?;
    until_whole(&cluster)?;
    cluster.down()?;
    for name in ["bookie-1", "bookie-2"] {
        std::fs::remove_dir_all(cluster.dir.path().join(name))?;
    }
    cluster.start()?;
    all_is_there(&cluster, "from the healed store")
}

#[test]
fn segments_that_are_lost_under_open_ledgers_are_copied_back_before_all_is_called_whole() -> Result<()> {
    let Some(cluster) = with_messages("segments lost under open ledgers")? else { return Ok(()) };
    let segments = first_store(&cluster).join("segments");
    again(|| {
        let lengths = std::fs::read_dir(&segments)?.map(|file| Ok(file?.metadata()?.len()));
        ensure!(lengths.sum::<Result<u64>>()? > 100 * MESSAGES, "messages are not flushed");
        Ok(())
    })?;
    is_healed(cluster, |_| {
        std::fs::read_dir(segments)?.try_for_each(|file| Ok(std::fs::remove_file(file?.path())?))
    })
}

#[test]
fn a_store_that_lost_its_manifest_under_idle_ledgers_is_healed() -> Result<()> {
    let Some(cluster) = with_messages("a manifest lost under idle ledgers")? else { return Ok(()) };
    is_healed(cluster, |store| Ok(std::fs::remove_file(store.join("manifest.redb"))?))
}

#[test]
fn a_snapshot_of_a_running_bookie_that_is_put_back_is_noticed_and_healed() -> Result<()> {
    let Some(cluster) = Cluster::up("a snapshot of a bookie put back")? else { return Ok(()) };
    let snapshot = cluster.dir.path().join("snapshot");
    cluster.signal("bookie-0", "-STOP")?;
    ensure!(Command::new("cp").arg("-a").arg(first_store(&cluster)).arg(&snapshot).status()?.success());
    cluster.signal("bookie-0", "-CONT")?;
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "disks", 0..MESSAGES)?;
    is_healed(cluster, |store| {
        std::fs::remove_dir_all(store)?;
        Ok(std::fs::rename(snapshot, store)?)
    })
}

#[test]
fn every_disk_is_replaced_when_the_broker_says_that_all_is_whole() -> Result<()> {
    let Some(mut cluster) = with_messages("disks replaced one after the other")? else { return Ok(()) };
    for n in 0..3 {
        let name = format!("bookie-{n}");
        cluster.signal(&name, "-KILL")?;
        std::fs::remove_dir_all(cluster.dir.path().join(&name))?;
        cluster.start()?;
        until_whole(&cluster).with_context(|| format!("after {name}"))?;
    }
    all_is_there(&cluster, "after three disks")
}

#[test]
fn nothing_is_called_whole_while_the_lease_of_a_bookie_outlives_it() -> Result<()> {
    let Some(cluster) = with_messages("a bookie hung or dead under its lease")? else { return Ok(()) };
    let is_missed = || {
        let said = cluster.get("/admin/v2/bookies/repair")?;
        let away = said.split("\"bookiesAway\":[").nth(1).and_then(|rest| rest.split(']').next());
        let named = away.is_some_and(|away| away.contains("bookie-1"));
        ensure!(named && said.contains("\"whole\":false"), "{said}");
        Ok(())
    };
    until_whole(&cluster)?;
    cluster.signal("bookie-1", "-STOP")?;
    let hung = is_missed();
    cluster.signal("bookie-1", "-CONT")?;
    hung?;
    until_whole(&cluster)?;
    cluster.signal("bookie-1", "-KILL")?;
    is_missed()
}

#[test]
fn nothing_is_called_whole_without_metadata() -> Result<()> {
    let Some(cluster) = with_messages("whole while etcd stands still")? else { return Ok(()) };
    until_whole(&cluster)?;
    cluster.signal("etcd", "-STOP")?;
    let said = cluster.get("/admin/v2/bookies/repair");
    cluster.signal("etcd", "-CONT")?;
    let said = said?;
    ensure!(said.contains("\"whole\":false"), "{said}");
    until_whole(&cluster)
}

/// Nothing is open after an orderly end, so that nothing is to be decided by a quorum: one copy of everything is enough.
#[test]
fn after_an_orderly_end_one_bookie_of_three_has_all() -> Result<()> {
    let Some(mut cluster) = with_messages("two disks lost at rest")? else { return Ok(()) };
    cluster.down()?;
    for name in ["bookie-0", "bookie-1"] {
        std::fs::remove_dir_all(cluster.dir.path().join(name))?;
    }
    cluster.start()?;
    all_is_there(&cluster, "after two disks")
}

#[test]
fn a_bookie_that_does_not_start_is_named_and_keeps_nobody_else() -> Result<()> {
    let Some(mut cluster) = with_messages("a bookie that does not start")? else { return Ok(()) };
    cluster.down()?;
    let store = cluster.dir.path().join("bookie-2");
    std::fs::remove_file(store.join("bookie/FORMAT"))?;
    let (done, said) = run_with(&cluster.settings, &["cluster", "up"], cluster.dir.path())?;
    ensure!(!done && said.contains("GM-4005") && said.contains("move the whole directory away"), "{said}");
    ensure!(said.contains("runs: pulsar://") && !said.contains("ready: "), "{said}");
    // Told again, it does not say that all is well.
    let (done, said) = run_with(&cluster.settings, &["cluster", "up"], cluster.dir.path())?;
    ensure!(!done && said.contains("bookie-2 did not become ready"), "{said}");
    all_is_there(&cluster, "on two bookies")?;
    std::fs::rename(&store, cluster.dir.path().join("away"))?;
    cluster.start()
}
