//! Drains, persistence policies, racks and bookie affinity in a cluster of real processes.

use super::{Cluster, PATIENCE, again, payload, request, run};
use anyhow::{Context as _, Result, ensure};
use geminga_bookie_client::record::ClosedLedger;
use geminga_bookie_client::repair::former_holders::members;
use geminga_tests::audit::Auditor;
use geminga_tests::client::Client;
use geminga_tests::process;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;

const NAMESPACE: &str = "/namespaces/public/default";
const TOPICS: &str = "/persistent/public/default";

/// A cluster of four bookies whose ledgers hold ten entries.
struct Scene {
    auditor: Auditor,
    runtime: tokio::runtime::Runtime,
    cluster: Cluster,
}

fn topic(name: &str) -> String {
    format!("persistent://public/default/{name}")
}

fn persistence(ensemble: u32, write: u32, ack: u32) -> Value {
    json!({ "bookkeeperEnsemble": ensemble, "bookkeeperWriteQuorum": write, "bookkeeperAckQuorum": ack })
}

fn bookies_of(ledger: &ClosedLedger) -> Vec<String> {
    members(&ledger.fragments).iter().map(|member| member.id.to_string()).collect()
}

impl Scene {
    fn new(what: &str) -> Result<Option<Self>> {
        let settings = [("GEMINGA_BROKER_SERVICE_LEDGER_ENTRIES", "10")];
        let Some(cluster) = Cluster::up_with(what, &settings)? else { return Ok(None) };
        let (scaled, output) = run(&["cluster", "scale", "--bookies", "4"], cluster.dir.path())?;
        ensure!(scaled, "{output}");
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let scene =
            Self { auditor: runtime.block_on(Auditor::new(cluster.address("etcd")?))?, runtime, cluster };
        again(|| {
            let all = scene.rest("GET", "/bookies/status", Value::Null, 200)?;
            let reports = |n: usize| all[n]["running"] == true && all[n]["freeBytes"].as_u64() > Some(0);
            ensure!((0..4).all(reports), "{all}");
            Ok(())
        })?;
        Ok(Some(scene))
    }

    /// Sends an admin request that must be answered with `status`, and returns the response's body.
    fn rest(&self, method: &str, path: &str, body: Value, status: u16) -> Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = request(&self.cluster.http, method, &format!("/admin/v2{path}"), &body)?;
        ensure!(response.starts_with(&format!("HTTP/1.1 {status}")), "{method} {path}: {response}");
        let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
        Ok(if body.is_empty() { Value::Null } else { serde_json::from_str(body)? })
    }

    /// Runs `geminga admin bookies LINE`, and returns whether it succeeded and all its output.
    fn bookies(&self, line: &str) -> Result<(bool, String)> {
        let line = format!("admin bookies {line} --http {}", self.cluster.http);
        let (succeeded, output, error) = process::run(&line.split(' ').collect::<Vec<_>>())?;
        Ok((succeeded, output + &error))
    }

    fn read(&self, name: &str, subscription: &str, count: u64) -> Result<()> {
        let received = again(|| {
            let mut client = Client::connect(&self.cluster.pulsar, Duration::from_secs(2))?;
            client.read(&topic(name), subscription, count as usize, PATIENCE)
        })?;
        ensure!(received.iter().zip(0..).all(|(got, n)| got.payload == payload(name, n)), "{name} differs");
        Ok(())
    }

    fn publish(&self, name: &str, range: Range<u64>) -> Result<()> {
        self.read(name, "keeper", 0)?;
        let mut client = Client::connect(&self.cluster.pulsar, PATIENCE)?;
        let producer_name = format!("from {}", range.start);
        let producer = client.producer(&topic(name), &producer_name)?;
        for n in range {
            client.write(producer, &producer_name, n, &payload(name, n))?;
            client.receipt()?.context("no receipt")?;
        }
        Ok(())
    }

    fn closed_ledgers(&self) -> Result<Vec<ClosedLedger>> {
        self.runtime.block_on(self.auditor.ledgers())
    }
}

#[test]
fn a_drain_survives_restarts_and_the_bookie_is_removed_without_a_repair() -> Result<()> {
    let Some(mut scene) = Scene::new("draining a bookie")? else { return Ok(()) };
    scene.rest("PUT", &format!("{TOPICS}/single"), Value::Null, 204)?;
    scene.rest("POST", &format!("{TOPICS}/single/persistence"), persistence(1, 1, 1), 204)?;
    scene.publish("single", 0..45)?;
    scene.publish("triple", 0..45)?;
    // The chosen bookie has the only copy of some entries.
    let single = scene.closed_ledgers()?.into_iter().find(|ledger| ledger.quorum.ensemble() == 1);
    let leaving = bookies_of(&single.context("the topic's policy was ignored")?).remove(0);
    let other = if leaving == "bookie-0" { "bookie-1" } else { "bookie-0" };

    let (started, output) = scene.bookies(&format!("drain {leaving}"))?;
    ensure!(started && output.starts_with(&format!("{leaving}: draining, 0 of")), "{output}");
    let (started, output) = scene.bookies(&format!("drain {other}"))?;
    ensure!(!started && output.contains("GM-1004") && output.contains("needs 3 bookies"), "{output}");
    let (started, output) = scene.bookies("drain bookie-7")?;
    ensure!(!started && output.contains("GM-1009"), "{output}");

    scene.cluster.stop("broker")?;
    scene.cluster.stop(&leaving)?;
    scene.cluster.start()?;
    scene.publish("triple", 45..70)?;
    scene.publish("single", 45..50)?;
    let (drained, output) = scene.bookies(&format!("drain {leaving} --wait"))?;
    ensure!(drained && output.contains(&format!("{leaving}: drained")), "{output}\n{}", scene.cluster.logs());
    ensure!(scene.closed_ledgers()?.iter().all(|ledger| !bookies_of(ledger).contains(&leaving)));

    scene.cluster.stop(&leaving)?;
    let config = scene.cluster.dir.path().join("admin.toml").display().to_string();
    let (_, output, error) = process::run(&["admin", "remove-bookie", &leaving, "--config", &config])?;
    ensure!(output.contains("no repair is needed"), "{output}{error}");
    let listed = scene.bookies("list")?.1 + &scene.rest("GET", "/bookies/all", Value::Null, 200)?.to_string();
    ensure!(listed.matches(other).count() == 2 && !listed.contains(&leaving), "{listed}");
    scene.read("single", "all", 50)?;
    scene.read("triple", "all", 70)?;
    let repair = again(|| {
        let repair = scene.rest("GET", "/bookies/repair", Value::Null, 200)?;
        ensure!(repair["whole"] == true, "{repair}");
        Ok(repair)
    })?;
    ensure!(repair["bytesCopied"] == 0, "{repair}");
    scene.runtime.block_on(scene.auditor.whole(PATIENCE)).map(drop)
}

#[test]
fn idle_topics_and_cursor_logs_leave_a_draining_bookie() -> Result<()> {
    let Some(scene) = Scene::new("open ledgers on a draining bookie")? else { return Ok(()) };
    // With the fourth bookie drained, all ledgers use the other three.
    ensure!(scene.bookies("drain bookie-3 --wait")?.0);
    scene.publish("idle", 0..5)?;
    let (undrained, output) = scene.bookies("undrain bookie-3")?;
    ensure!(undrained && !output.contains("drain"), "{output}");

    let started = scene.rest("PUT", "/bookies/drain/bookie-0", Value::Null, 200)?;
    ensure!(started["drain"]["openLedgers"] == 2, "a topic and a cursor log: {started}");
    let (drained, output) = scene.bookies("drain bookie-0 --wait")?;
    ensure!(
        drained && output.contains("drained, 1 of 1 ledgers moved"),
        "{output}\n{}",
        scene.cluster.logs()
    );
    let closed = scene.closed_ledgers()?;
    assert_eq!(closed.iter().map(bookies_of).collect::<Vec<_>>(), [["bookie-1", "bookie-2", "bookie-3"]]);
    scene.runtime.block_on(scene.auditor.whole(PATIENCE)).map(drop)
}

#[test]
fn ledgers_follow_persistence_policies_and_bookie_affinity() -> Result<()> {
    let Some(scene) = Scene::new("persistence and affinity")? else { return Ok(()) };
    let policy = format!("{NAMESPACE}/persistence");
    let affinity = format!("{NAMESPACE}/persistence/bookieAffinity");
    let gold = json!({ "bookkeeperAffinityGroupPrimary": "gold" });
    let rack = json!({ "rack": "/z/r" });
    scene.rest("POST", &policy, persistence(5, 3, 2), 412)?;
    scene.rest("PUT", "/namespaces/public/wide", json!({ "persistence": persistence(5, 3, 2) }), 412)?;
    scene.rest("POST", "/bookies/racks-info/bookie-7?group=gold", rack.clone(), 404)?;
    scene.rest("POST", "/bookies/racks-info/bookie-1", rack.clone(), 412)?;
    scene.rest("POST", "/bookies/racks-info/bookie-1?group=gold", json!({ "rack": "a/b/c" }), 412)?;
    for bookie in ["bookie-1", "bookie-3"] {
        scene.rest("POST", &format!("/bookies/racks-info/{bookie}?group=gold"), rack.clone(), 204)?;
    }
    let racks = scene.rest("GET", "/bookies/racks-info", Value::Null, 200)?;
    assert_eq!(racks, json!({ "gold": { "bookie-1": rack, "bookie-3": rack } }));
    scene.rest("POST", &affinity, gold.clone(), 412)?;
    scene.rest("POST", &policy, persistence(2, 2, 2), 204)?;
    scene.rest("POST", &affinity, gold.clone(), 204)?;
    assert_eq!(scene.rest("GET", &affinity, Value::Null, 200)?, gold);
    scene.rest("DELETE", &policy, Value::Null, 412)?;
    scene.rest("DELETE", "/bookies/racks-info/bookie-1", Value::Null, 412)?;

    // The first ledger may be older than the broker's view of the affinity.
    scene.publish("a", 0..65)?;
    scene.rest("POST", &format!("{TOPICS}/a/persistence"), persistence(2, 1, 1), 204)?;
    scene.publish("a", 65..85)?;
    let ledgers = scene.closed_ledgers()?;
    ensure!(ledgers[1..].iter().all(|ledger| bookies_of(ledger) == ["bookie-1", "bookie-3"]), "{ledgers:?}");
    let write_quorums: Vec<u32> = ledgers.iter().map(|ledger| ledger.quorum.write()).collect();
    assert_eq!(write_quorums, [2, 2, 2, 2, 2, 2, 2, 1]);
    scene.read("a", "all", 85)?;

    // An affinity ends with its namespace.
    let short_lived = "/namespaces/public/short";
    let narrow = json!({ "persistence": persistence(2, 2, 2) });
    scene.rest("PUT", short_lived, narrow, 204)?;
    scene.rest("POST", &format!("{short_lived}/persistence/bookieAffinity"), gold, 204)?;
    scene.rest("DELETE", short_lived, Value::Null, 204)?;
    scene.rest("PUT", short_lived, Value::Null, 204)?;
    scene.rest("GET", &format!("{short_lived}/persistence/bookieAffinity"), Value::Null, 404).map(drop)
}
