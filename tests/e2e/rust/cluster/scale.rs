//! `geminga cluster up --brokers` and `geminga cluster scale`.

use super::{Cluster, run};
use anyhow::{Result, ensure};
use geminga_common::metadata::etcd::local;
use geminga_tests::process;

fn names(cluster: &Cluster) -> Result<String> {
    let (all_run, status) = cluster.status()?;
    ensure!(all_run, "{status}");
    Ok(status.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" "))
}

#[test]
fn a_secure_cluster_grows_and_shrinks_and_keeps_its_messages() -> Result<()> {
    let Some(etcd) = local::find("scaling a cluster", None) else { return Ok(()) };
    let up = format!(
        "up --secure --brokers 2 --bookies 2 --pulsar-port 0 --http-port 0 --etcd {}",
        etcd.display()
    );
    let dir = tempfile::tempdir()?;
    let settings = Vec::new();
    let cluster = Cluster { dir, etcd, pulsar: String::new(), http: String::new(), settings };
    let dir = cluster.dir.path();
    let command = |line: &str| run(&format!("cluster {line}").split(' ').collect::<Vec<_>>(), dir);
    let succeeds = |line: &str| {
        let (succeeded, output) = command(line)?;
        ensure!(succeeded, "{line}: {output}\n{}", cluster.logs());
        Ok(output)
    };
    let perf = |broker: &str, line: &str| {
        let url = cluster.address(broker)?.replace("http", "pulsar+ssl");
        let files = dir.join("security");
        let access = format!("--tls-ca-file {0}/ca.crt --token-file {0}/admin.token", files.display());
        let line = format!("perf {line} --topic kept --messages 50 --warmup 0 --url {url} {access}");
        let (succeeded, output, error) = process::run(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(succeeded, "{line}: {error}\n{}", cluster.logs());
        Ok(output)
    };
    succeeds(&up)?;
    assert_eq!(names(&cluster)?, "etcd bookie-0 bookie-1 broker broker-1");
    let (succeeded, output) = command("up --brokers 3")?;
    ensure!(!succeeded && output.contains("cluster scale --brokers 3"), "{output}");

    succeeds("scale --brokers 3 --bookies 3")?;
    assert_eq!(names(&cluster)?, "etcd bookie-0 bookie-1 bookie-2 broker broker-1 broker-2");
    // Without a subscription, the topic would not keep its messages.
    perf("broker-2", "consume --duration 1")?;
    perf("broker-2", "produce")?;

    let (succeeded, output) = command("scale --brokers 1 --bookies 1")?;
    ensure!(!succeeded && output.contains("quorum needs 2"), "{output}");
    let output = succeeds("scale --brokers 1 --bookies 2")?;
    ensure!(output.contains("bookie-2: drained") && !dir.join("bookie-2").exists(), "{output}");
    ensure!(output.contains("broker-2 stopped") && output.contains("broker-1 is removed"), "{output}");
    assert_eq!(names(&cluster)?, "etcd bookie-0 bookie-1 broker");
    let output = perf("broker", "consume --duration 60")?;
    ensure!(output.contains(" 50 in "), "{output}");
    // The name of a removed bookie can be used again.
    succeeds("scale --bookies 3")?;

    cluster.down()?;
    let (succeeded, output) = command("scale --brokers 2")?;
    ensure!(!succeeded && output.contains("GM-1004") && output.contains("cluster up"), "{output}");
    Ok(())
}
