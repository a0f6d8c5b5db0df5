//! `geminga cluster up --secure`.

use super::{Cluster, get, keep, publish, run};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::{https, process};

/// Runs `geminga LINE`, which must succeed, and returns its output.
fn geminga(line: &str) -> Result<String> {
    let (succeeded, output, error) = process::run(&line.split_whitespace().collect::<Vec<_>>())?;
    ensure!(succeeded, "{line}: {error}");
    Ok(output)
}

#[test]
fn a_stopped_cluster_can_be_secured_and_stays_secure() -> Result<()> {
    let Some(mut cluster) = Cluster::up("a secure cluster")? else { return Ok(()) };
    let dir = cluster.dir.path().to_owned();
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "a", 0..10)?;
    let (started, output) = run(&["cluster", "up", "--secure"], &dir)?;
    ensure!(!started && output.contains("GM-6004") && output.contains("cluster down"), "{output}");
    cluster.down()?;

    let (started, output) = run(&["cluster", "up", "--secure"], &dir)?;
    ensure!(started && output.contains("ready: pulsar+ssl://"), "{output}\n{}", cluster.logs());
    let ca = dir.join("security/ca.crt");
    let token = dir.join("security/admin.token");
    let printed = output.lines().find_map(|line| line.strip_prefix("  geminga ")).context("no command")?;
    geminga(printed).with_context(|| cluster.logs())?;

    // A later `up` needs no flag, and the messages from before are still there.
    cluster.down()?;
    cluster.start()?;
    let access =
        format!("--url {} --tls-ca-file {} --token-file {}", cluster.pulsar, ca.display(), token.display());
    geminga(&format!("perf consume --topic kept --initial-position earliest --messages 10 {access}"))?;
    let secret = std::fs::read_to_string(token)?;
    ensure!(!output.contains(&secret) && !cluster.logs().contains(&secret), "the token was printed");

    let (all_run, status) = cluster.status()?;
    ensure!(all_run && !status.contains("http://"), "{status}");
    let ready = https::get(&cluster.http_address("bookie-0")?, "127.0.0.1", &ca, "/ready")?;
    ensure!(ready.starts_with("HTTP/1.1 200"), "{ready}");
    let log = std::fs::read_to_string(dir.join("logs/bookie-0.log"))?;
    assert_eq!(log.matches("/ready on http://").count(), 1, "only the first start opens a plain port");

    // etcd admits only certificates of the cluster, which `admin.toml` names.
    let etcd = cluster.address("etcd")?;
    ensure!(!get(&etcd, "/version").is_ok_and(|response| response.contains("etcdserver")));
    let anonymous = https::get(
        &etcd.replace("http", "https"),
        "127.0.0.1",
        &dir.join("security/cluster-ca.crt"),
        "/version",
    );
    ensure!(anonymous.is_err(), "{anonymous:?}");
    geminga(&format!("admin cluster-level --config {}", dir.join("admin.toml").display())).map(drop)
}
