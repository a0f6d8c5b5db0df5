//! Log lines: their JSON format, and that text from clients cannot forge them.

use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_tests::process::{self, Standalone};
use geminga_tests::wire::Wire;
use std::time::{Duration, Instant};

#[test]
fn names_with_line_breaks_stay_on_one_log_line() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let server = Standalone::start_logged(&dir.path().join("data"), &["--log", "info"], &log)?;
    // Exceeding this quota logs the topic's name.
    let quota = r#"{"limitSize":1,"limitTime":-1,"policy":"producer_exception"}"#;
    let (status, body) =
        server.request_with("POST", "/admin/v2/namespaces/public/default/backlogQuota", quota)?;
    ensure!(status == 204, "{status} {body}");
    let topic = "persistent://public/default/t\nFORGED\r\u{1b}[2J";
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.subscribe(topic, "s", 1, SubType::Shared)?;
    wire.producer(topic, 1)?;
    wire.publish(1, 0, b"more than one byte")?;
    let deadline = Instant::now() + Duration::from_secs(30);
    let text = loop {
        let text = std::fs::read_to_string(&log)?;
        if text.contains("FORGED") {
            break text;
        }
        ensure!(Instant::now() < deadline, "the topic was never logged:\n{text}");
        std::thread::sleep(Duration::from_millis(20));
    };
    ensure!(text.contains(r"public/default/t\nFORGED\r"), "{text}");
    ensure!(!text.contains(['\r', '\u{1b}']) && !text.contains("\nFORGED"), "{text}");
    Ok(())
}

#[test]
fn every_line_of_a_json_log_is_an_object_even_the_fatal_error() -> Result<()> {
    let messages = |log: &str| -> Result<String> {
        let mut all = String::new();
        for line in log.lines() {
            let line: serde_json::Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
            ensure!(["timestamp", "level", "target"].iter().all(|key| line[key].is_string()), "{line}");
            all += line["fields"]["message"].as_str().context("no message")?;
        }
        Ok(all)
    };
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let flags = ["--log", "info", "--log-format", "json"];
    Standalone::start_logged(&dir.path().join("data"), &flags, &log)?.terminate()?;
    ensure!(messages(&std::fs::read_to_string(&log)?)?.contains("unloading topics"));
    for role in ["broker", "bookie"] {
        let (started, _, log) = process::run(&[role, "--bind", "0.0.0.0", "--log-format", "json"])?;
        ensure!(!started && messages(&log)?.contains("is not a loopback address"), "{log}");
    }
    Ok(())
}
