//! Repair in a cluster of three bookies, one of which restarts with or without its data.
//!
//! Publishing must continue throughout, across rollovers and new topics. Afterwards every closed ledger must
//! be fully replicated, according to metadata and the bookies themselves, not the broker.

use super::{Cluster, PATIENCE, again, payload};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::audit::Auditor;
use geminga_tests::client::Client;
use geminga_tests::process::binary;
use std::time::Duration;

/// Small ledgers and short bookie timeouts.
const SETTINGS: [(&str, &str); 4] = [
    ("GEMINGA_BROKER_SERVICE_LEDGER_ENTRIES", "100"),
    ("GEMINGA_BROKER_REPAIR_AFTER_MS", "5000"),
    ("GEMINGA_BROKER_BOOKIE_GRACE_MS", "1000"),
    ("GEMINGA_BOOKIE_LEASE_MS", "2000"),
];
/// Time limit for all repairs to finish.
const WHOLE_WITHIN: Duration = Duration::from_secs(90);

fn topic(name: &str) -> String {
    format!("persistent://public/default/{name}")
}

fn keep(url: &str, name: &str) -> Result<()> {
    again(|| {
        let at = Client::connect(url, PATIENCE)?.lookup(&topic(name))?;
        Client::connect(&at, Duration::from_secs(2))?.read(&topic(name), "keeper", 0, PATIENCE).map(drop)
    })
}

fn publish(url: &str, name: &str, range: std::ops::Range<u64>) -> Result<()> {
    let (mut client, producer) = again(|| {
        let mut client = Client::connect(url, PATIENCE)?;
        let producer = client.producer(&topic(name), name)?;
        Ok((client, producer))
    })?;
    for n in range {
        client.write(producer, name, n, &payload(name, n))?;
        let (sequence, ..) = client.receipt()?.with_context(|| format!("no receipt for {name} {n}"))?;
        ensure!(sequence == n, "receipt {sequence} instead of {n}");
    }
    Ok(())
}

fn read_all(url: &str, name: &str, count: u64) -> Result<()> {
    let got = again(|| {
        let at = Client::connect(url, PATIENCE)?.lookup(&topic(name))?;
        let mut client = Client::connect(&at, Duration::from_secs(2))?;
        client.read(&topic(name), "all", count as usize, Duration::from_secs(30))
    })?;
    for (n, message) in got.iter().enumerate() {
        ensure!(message.payload == payload(name, n as u64), "message {n} of {name} has other bytes");
    }
    ensure!(got.windows(2).all(|pair| pair[0].position < pair[1].position), "positions go back");
    Ok(())
}

/// Runs `geminga admin remove-bookie`.
fn remove_bookie(cluster: &Cluster, id: &str) -> Result<(bool, String)> {
    let output = std::process::Command::new(binary()?)
        .args(["admin", "remove-bookie", id])
        .env("GEMINGA_BROKER_CLUSTER", "local")
        .env("GEMINGA_BROKER_METADATA_URL", format!("etcd:{}", cluster.address("etcd")?))
        .output()?;
    let said = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8_lossy(&said).into_owned()))
}

#[test]
fn restarted_and_wiped_bookies_are_repaired() -> Result<()> {
    let Some(mut cluster) = Cluster::up_with("repair in a cluster", &SETTINGS)? else { return Ok(()) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let auditor = runtime.block_on(Auditor::new(cluster.address("etcd")?))?;
    for name in ["a", "b"] {
        keep(&cluster.pulsar, name)?;
    }
    publish(&cluster.pulsar, "a", 0..250).with_context(|| cluster.logs())?;

    // While a bookie is down, rollovers and new topics work with two copies.
    cluster.signal("bookie-1", "-KILL")?;
    publish(&cluster.pulsar, "a", 250..620).with_context(|| cluster.logs())?;
    publish(&cluster.pulsar, "b", 0..130).with_context(|| cluster.logs())?;
    let wrong = runtime.block_on(auditor.wrong())?;
    ensure!(wrong.is_some(), "with a bookie down every ledger is whole: the audit sees nothing");
    cluster.start()?;
    let took = runtime.block_on(auditor.whole(WHOLE_WITHIN)).with_context(|| cluster.logs())?;
    println!("whole {} ms after the bookie came back", took.as_millis());

    // A wiped bookie returns as a new incarnation under the same name.
    cluster.signal("bookie-2", "-KILL")?;
    std::fs::remove_dir_all(cluster.dir.path().join("bookie-2"))?;
    publish(&cluster.pulsar, "b", 130..300).with_context(|| cluster.logs())?;
    cluster.start()?;
    let took = runtime.block_on(auditor.whole(WHOLE_WITHIN)).with_context(|| cluster.logs())?;
    println!("whole {} ms after the bookie came back empty", took.as_millis());

    publish(&cluster.pulsar, "a", 620..700).with_context(|| cluster.logs())?;
    read_all(&cluster.pulsar, "a", 700).with_context(|| cluster.logs())?;
    read_all(&cluster.pulsar, "b", 300).with_context(|| cluster.logs())?;

    // A running bookie cannot be removed, and a removed bookie cannot start again.
    let (done, said) = remove_bookie(&cluster, "bookie-7")?;
    ensure!(!done && said.contains("GM-1009"), "{said}");
    let (done, said) = remove_bookie(&cluster, "bookie-0")?;
    ensure!(!done && said.contains("GM-1004") && said.contains("running"), "{said}");
    cluster.signal("bookie-0", "-KILL")?;
    again(|| {
        let (done, said) = remove_bookie(&cluster, "bookie-0")?;
        ensure!(done && said.contains("is removed"), "{said}");
        Ok(())
    })?;
    ensure!(cluster.start().is_err(), "a bookie that was given up starts again");
    ensure!(cluster.logs().contains("GM-5025"), "{}", cluster.logs());
    read_all(&cluster.pulsar, "a", 700).with_context(|| cluster.logs())?;
    Ok(())
}
