//! Health checks of brokers and bookies: readiness follows etcd and the bookies, and liveness does not.

use super::{Cluster, again, get, keep, publish, read};
use anyhow::{Context as _, Result, ensure};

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

fn expect_response(url: &str, path: &str, status: u16, text: &str) -> Result<()> {
    let response = get(url, path)?;
    ensure!(
        response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text),
        "{path}: {response}"
    );
    Ok(())
}

/// The sum of a metric over the cluster's bookies.
fn bookie_metric(cluster: &Cluster, name: &str) -> Result<f64> {
    let mut sum = 0.0;
    for bookie in ["bookie-0", "bookie-1", "bookie-2"] {
        let page = get(&cluster.http_address(bookie)?, "/metrics")?;
        let sample = format!("{name}{{cluster=\"local\",bookie=\"{bookie}\"}} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&sample));
        sum += value.with_context(|| format!("no {sample} in {page}"))?.parse::<f64>()?;
    }
    Ok(sum)
}

#[test]
fn a_bookie_serves_metrics_health_and_readiness_over_http() -> Result<()> {
    let settings = [("GEMINGA_BOOKIE_LEASE_MS", "2000")];
    let Some(mut cluster) = Cluster::up_with("a bookie's HTTP port", &settings)? else { return Ok(()) };
    let url = cluster.http_address("bookie-0")?;
    again(|| expect_response(&url, "/ready", 200, "ok"))?;
    expect_response(&url, "/metrics/", 200, "text/plain; version=0.0.4")?;
    expect_response(&url, "/metrics", 200, "# HELP process_cpu_seconds_total ")?;
    expect_response(&url, "/missing", 404, "")?;

    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "a", 0..50)?;
    // A new broker has nothing cached, so it reads from the bookies.
    cluster.stop("broker")?;
    cluster.start()?;
    read(&cluster.pulsar, "all", 50)?;
    for name in [
        "geminga_bookie_ledgers",
        "geminga_bookie_journal_write_latency_seconds_count",
        "geminga_bookie_journal_batch_bytes_sum",
        "geminga_bookie_read_latency_seconds_count",
    ] {
        ensure!(bookie_metric(&cluster, name)? > 0.0, "{name} is 0");
    }

    cluster.signal("etcd", "-KILL")?;
    again(|| expect_response(&url, "/ready", 503, "GM-5001"))?;
    expect_response(&url, "/health", 200, "ok")?;
    cluster.start()?;
    again(|| expect_response(&url, "/ready", 200, "ok"))
}
