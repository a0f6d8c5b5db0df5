//! The health check fails while etcd or the bookies are down; the liveness check does not.

use super::{Cluster, again};
use anyhow::{Result, ensure};

fn expect_status(cluster: &Cluster, path: &str, status: u16) -> Result<()> {
    let answer = cluster.get(path)?;
    ensure!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {answer}");
    Ok(())
}

#[test]
fn health_follows_etcd_and_bookies_and_liveness_does_not() -> Result<()> {
    const HEALTH: &str = "/admin/v2/brokers/health";
    let Some(mut cluster) = Cluster::up("the health check")? else { return Ok(()) };
    for stopped in [&["bookie-1", "bookie-2"][..], &["etcd"]] {
        again(|| expect_status(&cluster, HEALTH, 200))?;
        for name in stopped {
            cluster.signal(name, "-KILL")?;
        }
        expect_status(&cluster, HEALTH, 503)?;
        expect_status(&cluster, "/status.html", 200)?;
        cluster.start()?;
    }
    again(|| expect_status(&cluster, HEALTH, 200))
}
