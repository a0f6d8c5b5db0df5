//! Lost and replaced bookie disks: repair restores the copies, and the repair status reports `"whole":true`
//! (fully replicated) only when it is safe to lose the next disk.

use super::{Cluster, again, keep, publish, read, run_with};
use anyhow::{Context as _, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

const MESSAGES: u64 = 300;

/// Starts a cluster and publishes messages that a subscription retains.
fn with_messages(what: &str) -> Result<Option<Cluster>> {
    let Some(cluster) = Cluster::up_with(what, &[("GEMINGA_BOOKIE_STORE_FLUSH_MS", "300")])? else {
        return Ok(None);
    };
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "disks", 0..MESSAGES)?;
    Ok(Some(cluster))
}

/// Checks with a new subscription that every message is intact and in order.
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

/// Damages the first bookie's store while its ledgers are open and idle. After repair, wipes the other two
/// bookies and checks that this store alone has every message.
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
fn lost_segments_of_open_ledgers_are_repaired() -> Result<()> {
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
fn lost_manifest_is_repaired_while_ledgers_are_idle() -> Result<()> {
    let Some(cluster) = with_messages("a manifest lost under idle ledgers")? else { return Ok(()) };
    is_healed(cluster, |store| Ok(std::fs::remove_file(store.join("manifest.redb"))?))
}

#[test]
fn restored_bookie_snapshot_is_detected_and_repaired() -> Result<()> {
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
fn all_disks_can_be_replaced_in_turn_after_each_repair() -> Result<()> {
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
fn repair_status_reports_an_unreachable_bookie_before_its_lease_expires() -> Result<()> {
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
fn repair_status_is_not_fully_replicated_without_etcd() -> Result<()> {
    let Some(cluster) = with_messages("whole while etcd stands still")? else { return Ok(()) };
    until_whole(&cluster)?;
    cluster.signal("etcd", "-STOP")?;
    let said = cluster.get("/admin/v2/bookies/repair");
    cluster.signal("etcd", "-CONT")?;
    let said = said?;
    ensure!(said.contains("\"whole\":false"), "{said}");
    until_whole(&cluster)
}

/// A clean shutdown closes all ledgers. None needs recovery afterwards, so one surviving copy is enough.
#[test]
fn one_bookie_of_three_suffices_after_a_clean_shutdown() -> Result<()> {
    let Some(mut cluster) = with_messages("two disks lost at rest")? else { return Ok(()) };
    cluster.down()?;
    for name in ["bookie-0", "bookie-1"] {
        std::fs::remove_dir_all(cluster.dir.path().join(name))?;
    }
    cluster.start()?;
    all_is_there(&cluster, "after two disks")
}

#[test]
fn bookie_that_fails_to_start_is_reported_and_the_others_run() -> Result<()> {
    let Some(mut cluster) = with_messages("a bookie that does not start")? else { return Ok(()) };
    cluster.down()?;
    let store = cluster.dir.path().join("bookie-2");
    std::fs::remove_file(store.join("bookie/FORMAT"))?;
    let (done, said) = run_with(&cluster.settings, &["cluster", "up"], cluster.dir.path())?;
    ensure!(!done && said.contains("GM-4005") && said.contains("move the whole directory away"), "{said}");
    ensure!(said.contains("runs: pulsar://") && !said.contains("ready: "), "{said}");
    // A second `cluster up` must also fail while the bookie's store is unusable.
    let (done, said) = run_with(&cluster.settings, &["cluster", "up"], cluster.dir.path())?;
    ensure!(!done && said.contains("bookie-2 did not become ready"), "{said}");
    all_is_there(&cluster, "on two bookies")?;
    std::fs::rename(&store, cluster.dir.path().join("away"))?;
    cluster.start()
}
