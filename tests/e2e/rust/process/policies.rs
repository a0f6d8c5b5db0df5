//! Message TTL, backlog quotas, publish rate limits and the topic limit, and the cost of an idle TTL.

use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_tests::process::Standalone;
use geminga_tests::wire::Wire;
use std::time::{Duration, Instant};

const TOPIC: &str = "/admin/v2/persistent/public/default/kept";
const NAMESPACE: &str = "/admin/v2/namespaces/public/default";

fn ok(answer: (u16, String)) -> Result<()> {
    ensure!(answer.0 == 204, "{} {}", answer.0, answer.1);
    Ok(())
}

/// Polls until `holds` returns true, and returns the elapsed time.
pub(crate) fn eventually(limit: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<Duration> {
    let begun = Instant::now();
    while begun.elapsed() < limit {
        if holds()? {
            return Ok(begun.elapsed());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    anyhow::bail!("not within {limit:?}")
}

fn backlog(server: &Standalone) -> Result<(u64, u64)> {
    let stats = server.stats("kept")?;
    let sub = &stats["subscriptions"]["s"];
    let number = |name: &str| sub[name].as_u64().with_context(|| format!("no {name} in {sub}"));
    Ok((number("msgBacklog")?, number("totalMsgExpired")?))
}

fn with_backlog(messages: u64) -> Result<(tempfile::TempDir, Standalone)> {
    let dir = tempfile::tempdir()?;
    let server = Standalone::start(dir.path(), &[])?;
    ok(server.request("PUT", &format!("{TOPIC}/subscription/s"))?)?;
    publish(&server, messages)?;
    Ok((dir, server))
}

fn publish(server: &Standalone, messages: u64) -> Result<()> {
    let count = messages.to_string();
    let sent =
        server.perf(&["produce", "--topic", "kept", "--messages", &count, "--rate", "0", "--no-batch"])?;
    ensure!(sent["messages"] == messages, "{sent}");
    Ok(())
}

#[test]
fn ttl_durably_expires_only_old_messages() -> Result<()> {
    let (dir, server) = with_backlog(300)?;
    ensure!(backlog(&server)?.0 == 300);
    std::thread::sleep(Duration::from_secs(1));
    ok(server.request("POST", &format!("{TOPIC}/messageTTL?messageTTL=3"))?)?;
    ensure!(backlog(&server)?.0 == 300, "expired before its time");
    std::thread::sleep(Duration::from_millis(1500));
    publish(&server, 200)?;
    eventually(Duration::from_secs(5), || Ok(backlog(&server)? == (200, 300)))?;
    eventually(Duration::from_secs(8), || Ok(backlog(&server)? == (0, 500)))?;
    // The cursor is persisted within a second, so a kill after that must not undo the expiry.
    std::thread::sleep(Duration::from_millis(1500));
    server.kill()?;
    let server = Standalone::start(dir.path(), &[])?;
    ok(server.request("DELETE", &format!("{TOPIC}/messageTTL"))?)?;
    ensure!(backlog(&server)? == (0, 0), "the expiry was not durable");
    Ok(())
}

#[test]
fn distant_ttl_causes_no_writes_or_cpu_use() -> Result<()> {
    let (_dir, server) = with_backlog(100)?;
    ok(server.request("POST", &format!("{TOPIC}/messageTTL?messageTTL=3600"))?)?;
    std::thread::sleep(Duration::from_secs(3)); // let the policy and messages reach the disk
    let io = || -> Result<u64> {
        let text = std::fs::read_to_string(format!("/proc/{}/io", server.pid()))?;
        let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        Ok(line.context("no write_bytes")?.parse()?)
    };
    let ticks = || -> Result<u64> {
        let text = std::fs::read_to_string(format!("/proc/{}/stat", server.pid()))?;
        let words: Vec<&str> = text.rsplit(')').next().context("no stat")?.split_whitespace().collect();
        Ok(words[11].parse::<u64>()? + words[12].parse::<u64>()?)
    };
    let bytes = io()?;
    let cpu = ticks()?;
    std::thread::sleep(Duration::from_secs(4));
    let bytes = io()? - bytes;
    let cpu = ticks()? - cpu;
    println!("4 s with a backlog and a time to live of an hour: {bytes} bytes written, {cpu} ticks of 10 ms");
    ensure!(bytes == 0 && cpu <= 2, "{bytes} bytes, {cpu} ticks");
    Ok(())
}

fn set_quota(server: &Standalone, kind: &str, quota: &str) -> Result<()> {
    ok(server.request_with("POST", &format!("{NAMESPACE}/backlogQuota?backlogQuotaType={kind}"), quota)?)
}

#[test]
fn size_quota_rejects_producers_until_the_backlog_is_cleared() -> Result<()> {
    let (_dir, server) = with_backlog(50)?; // 50 KiB
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.producer("kept", 1)?;
    for (policy, code) in [("producer_exception", "error 8"), ("producer_request_hold", "error 7")] {
        set_quota(
            &server,
            "destination_storage",
            &format!(r#"{{"limitSize":60000,"limitTime":-1,"policy":"{policy}"}}"#),
        )?;
        let reason = || Ok(server.stats("kept")?["publishWaitReason"] == "backlog_quota_size");
        if policy == "producer_exception" {
            std::thread::sleep(Duration::from_millis(300));
            // A connected producer that exceeds the quota is closed.
            let refused =
                (1..200).find_map(|n| wire.publish(1, n, &[7; 1024]).and_then(|()| wire.receipt(n)).err());
            ensure!(
                refused.is_some_and(|why| why.to_string().contains("was closed")),
                "nobody was sent away"
            );
        }
        eventually(Duration::from_secs(3), reason)?;
        eventually(Duration::from_secs(3), || {
            let refused = Wire::connect(&server.pulsar)?.producer("kept", 1);
            Ok(refused.is_err_and(|why| why.to_string().contains(code)))
        })
        .context(policy)?;
        let stats = server.stats("kept")?;
        ensure!(stats["backlogQuotaLimitSize"] == 60_000, "{stats}");
    }
    ok(server.request("POST", &format!("{TOPIC}/subscription/s/skip_all"))?)?;
    eventually(Duration::from_secs(3), || Ok(server.stats("kept")?["publishWaitReason"].is_null()))?;
    Wire::connect(&server.pulsar)?.producer("kept", 1)
}

#[test]
fn an_evicting_quota_drops_the_oldest_backlog_only() -> Result<()> {
    let (_dir, server) = with_backlog(100)?;
    set_quota(&server, "destination_storage", r#"{"limitSize":50000,"policy":"consumer_backlog_eviction"}"#)?;
    eventually(Duration::from_secs(5), || Ok(backlog(&server)?.0 < 60))?;
    let stats = server.stats("kept")?;
    let size = stats["backlogSize"].as_u64().context("no backlogSize")?;
    ensure!((35_000..=46_000).contains(&size), "{size} bytes are left of at most 45 000");
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.subscribe("kept", "s", 1, SubType::Exclusive)?;
    wire.flow(1, 1000)?;
    let left = backlog(&server)?.0;
    let mut last = None;
    for _ in 0..left {
        last = Some(wire.message()?.id.entry_id);
    }
    ensure!(last == Some(99), "the newest message is kept, the last read is {last:?}");
    Ok(())
}

#[test]
fn age_quota_rejects_producers() -> Result<()> {
    let (_dir, server) = with_backlog(10)?;
    set_quota(&server, "message_age", r#"{"limitSize":-1,"limitTime":2,"policy":"producer_exception"}"#)?;
    Wire::connect(&server.pulsar)?.producer("kept", 1)?;
    let old = || Ok(server.stats("kept")?["publishWaitReason"] == "backlog_quota_age");
    eventually(Duration::from_secs(6), old)?;
    let refused = Wire::connect(&server.pulsar)?.producer("kept", 1);
    ensure!(refused.as_ref().is_err_and(|why| why.to_string().contains("error 8")), "{refused:?}");
    ok(server.request("POST", &format!("{TOPIC}/subscription/s/skip_all"))?)?;
    eventually(Duration::from_secs(3), || Ok(server.stats("kept")?["publishWaitReason"].is_null()))?;
    Wire::connect(&server.pulsar)?.producer("kept", 1)
}

#[test]
fn publish_rate_is_enforced() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Standalone::start(dir.path(), &[])?;
    let rate = r#"{"publishThrottlingRateInMsg":200,"publishThrottlingRateInByte":-1}"#;
    ok(server.request_with("POST", &format!("{NAMESPACE}/publishRate"), rate)?)?;
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.producer("kept", 1)?;
    let mut send = |numbers: std::ops::Range<u64>| {
        numbers.clone().try_for_each(|n| wire.publish(1, n, &n.to_be_bytes()))?;
        wire.receipt(numbers.end - 1)
    };
    // Use up the burst that the publish rate limit allows: one second's worth, plus what the broker reads
    // before it first pauses the connection.
    send(0..400)?;
    let begun = Instant::now();
    send(400..1500)?;
    let took = begun.elapsed();
    println!("1100 messages at 200 a second took {took:?}");
    ensure!(took >= Duration::from_millis(3500), "{took:?}");
    let stats = server.stats("kept")?;
    ensure!(stats["publishRateLimitedTimes"].as_u64() > Some(0), "{stats}");
    Ok(())
}

#[test]
fn auto_created_topics_count_against_the_namespace_limit() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Standalone::start(dir.path(), &[])?;
    ok(server.request_with("POST", &format!("{NAMESPACE}/maxTopicsPerNamespace"), "1")?)?;
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.producer("one", 1)?;
    let refused = wire.producer("two", 2);
    ensure!(refused.as_ref().is_err_and(|why| why.to_string().contains("error 22")), "{refused:?}");
    wire.producer("one", 3)
}
