//! Manual offloading to a directory with `geminga admin offload`.

use super::says;
use anyhow::{Context as _, Result, ensure};
use geminga_tests::process::{Standalone, binary};
use std::path::Path;
use std::process::{Command, Output};

fn offload(server: &Standalone, topic: &str, more: &[&str]) -> Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(["admin", "offload", topic, "--http", &server.http]).args(more);
    Ok(command.output()?)
}

fn said(output: &Output) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr))
}

/// Starts a server that offloads to a directory and deletes the bookies' copies immediately.
pub(crate) fn start(dir: &Path) -> Result<Standalone> {
    let bucket = dir.join("bucket");
    let file = dir.join("geminga.toml");
    let settings =
        format!("[standalone.offload]\nurl = \"file://{}\"\ndeletion_lag_s = 0\n", bucket.display());
    std::fs::write(&file, settings)?;
    Standalone::start(&dir.join("data"), &["--config", file.to_str().context("the path is text")?])
}

/// Creates `count` closed ledgers, each with 100 messages of 1 KiB.
fn closed_ledgers(server: &Standalone, topic: &str, count: usize) -> Result<()> {
    for _ in 0..count {
        let produce = ["produce", "--topic", topic, "--messages", "100", "--rate", "0", "--size", "1024"];
        let sent = server.perf(&produce)?;
        ensure!(sent["messages"] == 100 && sent["failed"] == 0, "{sent}");
        let (status, body) =
            server.request("PUT", &format!("/admin/v2/persistent/public/default/{topic}/unload"))?;
        ensure!(status == 204, "{status} {body}");
    }
    Ok(())
}

#[test]
fn manual_offload_reports_its_progress() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(dir.path())?;
    let (status, body) =
        server.request("PUT", "/admin/v2/persistent/public/default/kept/subscription/all")?;
    ensure!(status == 204, "{status} {body}");
    closed_ledgers(&server, "kept", 3)?;
    let (shown, _) = said(&offload(&server, "kept", &["--status"])?);
    says(&shown, &["persistent://public/default/kept", "no offload was requested"])?;

    let some = offload(&server, "kept", &["--wait", "--keep", "150KiB"])?;
    let (shown, told) = said(&some);
    ensure!(some.status.success(), "{shown}{told}");
    says(&shown, &["done, 2 of 2 ledgers offloaded"])?;
    let all = offload(&server, "persistent://public/default/kept", &["--wait"])?;
    says(&said(&all).0, &["done, 1 of 1 ledgers offloaded"])?;
    says(&said(&offload(&server, "kept", &["--status"])?).0, &["done, 1 of 1"])?;
    let got = server.perf(&["consume", "--topic", "kept", "--subscription", "all", "--messages", "300"])?;
    ensure!(got["messages"] == 300, "{got}");
    Ok(())
}

#[test]
fn offload_covers_all_partitions_and_exits_nonzero_on_failure() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(dir.path())?;
    let path = "/admin/v2/persistent/public/default/many";
    let (status, body) = server.request_with("PUT", &format!("{path}/partitions"), "2")?;
    ensure!(status == 204, "{status} {body}");
    let (status, body) = server.request("PUT", &format!("{path}/subscription/all"))?;
    ensure!(status == 204, "{status} {body}");
    closed_ledgers(&server, "many-partition-0", 1)?;
    closed_ledgers(&server, "many-partition-1", 1)?;
    // Make the bucket unavailable.
    let bucket = dir.path().join("bucket");
    let away = dir.path().join("away");
    ensure!(offload(&server, "many-partition-0", &["--wait"])?.status.success());
    std::fs::rename(&bucket, &away)?;
    let output = offload(&server, "many", &["--wait"])?;
    let (shown, told) = said(&output);
    ensure!(!output.status.success(), "{shown}{told}");
    says(&told, &["many-partition-1", "failed, 0 of 1 ledgers", "GM-6011"])?;
    let (_, metrics) = server.request("GET", "/metrics/")?;
    says(&metrics, &["geminga_offload_waiting{cluster=\"standalone\",code=\"GM-6011\"} "])?;
    std::fs::rename(&away, &bucket)?;
    let output = offload(&server, "many", &["--wait"])?;
    let (shown, told) = said(&output);
    ensure!(output.status.success(), "{shown}{told}");
    says(
        &shown,
        &[
            "many-partition-0: done, 0 of 0 ledgers",
            "only after it closes",
            "many-partition-1: done, 1 of 1 ledgers",
        ],
    )?;

    let unknown = said(&offload(&server, "nobodys", &["--status"])?).1;
    says(&unknown, &["geminga: GM-", "nobodys"])?;
    server.kill()?;
    Ok(())
}
