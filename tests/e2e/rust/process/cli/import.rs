//! `geminga admin import`, with a second server as the source.

use super::Cli;
use crate::says;
use anyhow::Result;
use geminga_tests::process::Standalone;
use serde_json::Value;
use std::fs;

const SHOP: &str = "tenants create shop --admin-role boss
    namespaces create shop/eu
    namespaces create shop/us
    namespaces grant shop/eu app produce,consume
    namespaces policies set shop/eu retention 7d 10GiB
    namespaces policies set shop/eu backlog-age-quota 1h evict
    namespaces policies set shop/eu subscription-types shared,exclusive
    namespaces policies set shop/eu properties team=sales
    namespaces policies set shop/us inactive-topic-deletion after=1h
    topics create shop/eu/orders --partitions 3
    topics create 'shop/eu/a b%c'
    topics create non-persistent://shop/eu/live --partitions 2
    topics create shop/us/__change_events
    topics grant shop/eu/orders audit consume
    topics policies set shop/eu/orders message-ttl 1h
    topics policies set shop/eu/orders deduplication off
    topics policies set shop/eu/orders schema-compatibility always-compatible
    schemas upload shop/eu/orders --type string
    schemas upload shop/eu/orders --type int64
    topics policies remove shop/eu/orders schema-compatibility
    subscriptions create shop/eu/orders billing
    topics terminate 'shop/eu/a b%c' --yes
    namespaces policies set shop/eu max-topics 1";

fn admin(cli: &Cli, lines: &str) -> Result<()> {
    lines.lines().try_for_each(|line| cli.ok(&format!("admin {line}")).map(drop))
}

/// A source with the tenant `shop`, an empty target, and the command that imports everything.
fn shop() -> Result<(Cli, Cli, String)> {
    let source = Cli::start()?;
    admin(&source, SHOP)?;
    let import = format!("admin import --from {}", source.server.http);
    Ok((source, Cli::start()?, import))
}

#[test]
fn an_import_does_what_its_dry_run_lists_and_can_be_repeated() -> Result<()> {
    let (source, target, import) = shop()?;
    let tenants = target.ok("admin tenants list")?;
    let skipped = [
        "skip shop/us inactive-topic-deletion",
        "skip persistent://shop/eu/orders subscription billing",
        "a b%c terminated",
    ];
    target.shows(&format!("{import} --dry-run"), &skipped)?;
    let plan = target.json(&format!("{import} --dry-run"))?;
    assert_eq!(target.ok("admin tenants list")?, tenants);
    assert_eq!(target.json(&import)?["items"], plan["items"]);
    for line in [
        "admin tenants get shop",
        "admin namespaces policies get shop/eu",
        "admin topics policies get shop/eu/orders",
        "admin topics grants shop/eu/orders",
        "admin topics grants 'shop/eu/a b%c'",
        "admin schemas get shop/eu/orders --version 0",
        "admin schemas get shop/eu/orders --version 1",
    ] {
        assert_eq!(target.ok(line)?, source.ok(line)?, "{line}");
    }
    target.shows("admin topics stats shop/eu/orders", &["Partitions: 3"])?;
    target.shows("admin topics stats non-persistent://shop/eu/live", &["Partitions: 2"])?;
    target.fails("admin topics stats shop/us/__change_events", &["GM-2001"])?;
    assert_eq!(target.json(&import)?["copy"], 0);

    source.ok("admin topics policies set shop/eu/orders message-ttl 2h")?;
    target.shows(&import, &["message-ttl 2h (replaces 1h)", "\n1 copied"])
}

#[test]
fn an_import_keeps_to_its_selection_and_continues_after_a_conflict() -> Result<()> {
    let (_source, target, import) = shop()?;
    admin(
        &target,
        "tenants create shop --admin-role local
        namespaces create shop/eu
        topics create shop/eu/orders --partitions 2
        schemas upload shop/eu/orders --type double
        topics create 'shop/eu/a b%c' --partitions 2",
    )?;
    let output = target.run(&format!("{import} --namespace shop/eu --output json"), b"")?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!((output.status.code(), report["fail"].as_u64()), (Some(3), Some(2)), "{report}");
    says(&report.to_string(), &["but 2 on the target", "another schema as version 0"])?;
    target.shows("admin tenants get shop", &["boss, local"])?;
    target.shows("admin schemas get shop/eu/orders", &["DOUBLE"])?;
    target.shows("admin topics stats shop/eu/orders", &["Partitions: 3"])?;
    target.shows("admin topics grants shop/eu/orders", &["audit consume"])?;
    target.ok(&format!("{import} --tenant public"))?;
    target.fails("admin topics list shop/us", &["GM-2002"])?;

    target.fails(&format!("{import} --tenant nobody"), &["GM-2003", "on the source"])?;
    target.fails(&format!("{import} --namespace shop/nobody"), &["GM-2002", "on the source"])?;
    target.fails(&format!("{import} --namespace pulsar/system"), &["GM-", "internal state"])?;
    target.fails(&format!("admin import --from {}", target.server.http), &["GM-6004", "both"])?;
    target.fails(&format!("admin import --from {}", target.server.pulsar), &["GM-6004", "not a URL"])
}

#[test]
fn the_source_gets_only_its_own_credentials() -> Result<()> {
    let target = Cli::start()?;
    let dir = target.home.path().join("source");
    let source = Standalone::start(&dir, &["--secure", "--pulsar-tls-port", "0", "--https-port", "0"])?;
    let import = format!("admin import --from {} --from-tls-ca-file source/security/ca.crt", source.http);
    target.ok(&format!("{import} --from-token-file source/security/admin.token"))?;
    target.fails(&format!("{import} --from-token-file missing"), &["GM-7011", "--from-token-file"])?;

    // The source would accept this token, so a refusal shows that it was not sent.
    let refusal = ["GM-7001", "--from-token-file"];
    target.fails(&format!("{import} --token-file source/security/admin.token"), &refusal)?;
    let token = fs::read_to_string(dir.join("security/admin.token"))?;
    let output = target.command(&import)?.env("GEMINGA_TOKEN", token).output()?;
    says(&String::from_utf8(output.stderr)?, &refusal)
}
