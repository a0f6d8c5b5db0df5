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
