//! Tenant quotas and dispatch rates, from the REST API to the wire and across a restart.

use crate::policies::eventually;
use crate::says;
use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_tests::process::Standalone;
use geminga_tests::wire::Wire;
use std::time::Duration;

const TENANT: &str = "/admin/v2/tenants/public";

fn set_quota(server: &Standalone, quota: &str) -> Result<()> {
    let (status, body) = server.request_with("POST", &format!("{TENANT}/quota"), quota)?;
    ensure!(status == 204, "{status} {body}");
    Ok(())
}

fn usage(server: &Standalone) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(&server.request("GET", &format!("{TENANT}/usage"))?.1)?)
}

fn refusal(result: Result<()>) -> Result<String> {
    Ok(result.err().context("the request was not refused")?.to_string())
}

#[test]
fn a_tenant_is_slowed_by_rates_refused_at_limits_and_loses_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Standalone::start(dir.path(), &[])?;
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.subscribe("kept", "s", 1, SubType::Shared)?;
    wire.producer("kept", 1)?;
    // The quota applies to the clients that are already connected.
    set_quota(
        &server,
        r#"{"publishRateInMsgs":50,"dispatchRateInMsgs":2,"maxTopics":1,"maxConnections":1}"#,
    )?;
    says(&refusal(wire.producer("second", 2))?, &["error 22", "GM-3011"])?;
    says(&refusal(Wire::connect(&server.pulsar)?.producer("kept", 1))?, &["error 22", "GM-3012"])?;
    (0..100).try_for_each(|n| wire.publish(1, n, &[7; 100]))?;
    wire.receipt(99)?;
    wire.flow(1, 1000)?;
    // The third message needs the broker's timer: the client sends nothing more.
    (0..3).try_for_each(|_| wire.message().map(drop))?;
    eventually(Duration::from_secs(20), || {
        Ok(server.stats("kept")?["subscriptions"]["s"]["dispatchThrottledBy"] == "tenant_dispatch_rate")
    })?;
    set_quota(&server, r#"{"maxStorageBytes":10000}"#)?;
    (3..100).try_for_each(|_| wire.message().map(drop))?;
    let before = usage(&server)?;
    ensure!(
        before["msgInCounter"] == 100 && before["msgOutCounter"] == 100 && before["topics"] == 1,
        "{before}"
    );
    says(
        &server.request("GET", "/metrics/")?.1,
        &[r#"geminga_tenant_in_messages_total{cluster="standalone",tenant="public"} 100"#],
    )?;
    drop(wire);
    server.terminate()?;

    let server = Standalone::start(dir.path(), &[])?;
    let after = usage(&server)?;
    ensure!(after["storageSize"] == before["storageSize"], "{after} after a restart, {before} before");
    let mut wire = Wire::connect(&server.pulsar)?;
    says(&refusal(wire.producer("second", 1))?, &["error 8", "GM-3010"])?;
    let (status, body) = server.request("POST", &format!("{}/subscription/s/skip_all", crate::TOPIC))?;
    ensure!(status == 204, "{status} {body}");
    eventually(Duration::from_secs(20), || Ok(usage(&server)?["storageSize"] == 0))?;
    wire.producer("second", 2)
}
