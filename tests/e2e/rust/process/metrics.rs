//! The `/metrics` page of a standalone server.

use crate::{TOPIC, says};
use anyhow::{Result, ensure};
use geminga_tests::process::Standalone;

#[test]
fn the_page_has_help_lines_escaped_labels_and_the_bookies_metrics() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Standalone::start(dir.path(), &[])?;
    for path in [TOPIC.to_owned(), format!("{TOPIC}/subscription/a%22b%5Cc")] {
        let (status, body) = server.request("PUT", &path)?;
        ensure!(status == 204, "{path}: {status} {body}");
    }
    let (_, page) = server.request("GET", "/metrics/")?;
    says(
        &page,
        &[
            r#"subscription="a\"b\\c"} 0.0"#,
            r#"geminga_bookie_ledgers{cluster="standalone",bookie=""#,
            "# TYPE geminga_bookie_journal_write_latency_seconds histogram",
        ],
    )?;
    let mut family = "none";
    for line in page.lines().filter(|line| !line.starts_with("# TYPE ")) {
        match line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            Some((name, _)) => family = name,
            None => ensure!(line.starts_with(family), "no HELP line for {line}"),
        }
    }
    Ok(())
}

#[test]
fn the_namespace_level_sums_topics_and_names_none() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = dir.path().join("geminga.toml");
    std::fs::write(&config, "[standalone.broker]\nmetrics_level = \"namespace\"\n")?;
    let server = Standalone::start(&dir.path().join("data"), &["--config", &config.to_string_lossy()])?;
    for path in ["-1", "-2", "-1/subscription/a", "-1/subscription/b", "-2/subscription/a"] {
        ensure!(server.request("PUT", &format!("{TOPIC}{path}"))?.0 == 204, "{path}");
    }
    let (_, page) = server.request("GET", "/metrics/")?;
    says(&page, &[r#"pulsar_subscriptions_count{cluster="standalone",namespace="public/default"} 3.0"#])?;
    ensure!(!page.contains("topic=") && !page.contains("subscription="), "{page}");
    Ok(())
}
