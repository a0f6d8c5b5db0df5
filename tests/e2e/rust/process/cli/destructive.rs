//! Dry runs and confirmations. The counts are messages, although the topics hold batches.

use super::{Cli, numbers};
use crate::says;
use anyhow::{Result, ensure};
use serde_json::json;

impl Cli {
    fn would_drop(&self, line: &str) -> Result<Option<u64>> {
        let plan = self.json(&format!("admin {line} --dry-run"))?;
        Ok(plan["messages"].as_u64().filter(|_| plan["exact"] == true && plan["dryRun"] == true))
    }
}

#[test]
fn each_move_of_a_subscription_drops_what_it_announces() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin subscriptions create t s")?;
    cli.ok("admin subscriptions create t keep")?;
    cli.feed("produce t --batch", numbers(100))?;
    cli.ok("admin topics unload t")?;
    cli.feed("produce t --batch", numbers(50))?;
    let stored = cli.json("admin topics browse t -n 150")?;
    ensure!(
        cli.json("admin subscriptions stats t s")?["msgBacklog"].as_u64() < Some(150),
        "nothing was batched"
    );
    let left = || {
        anyhow::Ok(cli.json("admin subscriptions peek t s -n 150")?.as_array().map(|all| all.len() as u64))
    };

    cli.ok("consume t -s s -n 7")?;
    assert_eq!(cli.would_drop("subscriptions skip t s --all")?, Some(143));
    assert_eq!(cli.would_drop("topics truncate t")?, Some(150));
    assert_eq!(cli.would_drop("subscriptions expire t s --older-than 1h")?, Some(0));
    assert_eq!(cli.would_drop("subscriptions expire t s --older-than 0s")?, Some(143));
    assert_eq!(
        cli.would_drop(&format!("subscriptions seek t s --to {}", stored[100]["publishTime"]))?,
        Some(93)
    );
    assert_eq!(cli.would_drop(&format!("subscriptions seek t s --to {}", stored[120]["id"]))?, Some(113));
    let seek = format!("admin subscriptions seek t s --to {}", stored[10]["id"]);
    cli.fails(&seek, &["GM-1004", "drop 3 messages", "--yes"])?;
    assert_eq!(left()?, Some(143));

    let mut expected = 143;
    for line in
        [&seek, "admin subscriptions skip t s --count 1", "admin subscriptions expire t s --older-than 0s"]
    {
        expected -= cli.json(&format!("{line} --yes"))?["messages"].as_u64().unwrap_or_default();
        assert_eq!(left()?, Some(expected), "{line}");
    }
    assert_eq!(expected, 0);
    cli.shows(&seek, &["Dropped no messages"])?;
    assert_eq!(left()?, Some(140));
    cli.shows("admin topics truncate t --yes", &["Dropped 150 messages"])?;
    assert_eq!(left()?, Some(0));
    Ok(())
}

#[test]
fn partitions_are_summed_and_a_terminal_is_asked() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin tenants create shop")?;
    cli.ok("admin namespaces create shop/eu")?;
    for (topic, flags) in [("shop/eu/wide", "-p 3"), ("shop/eu/plain", "")] {
        cli.ok(&format!("admin topics create {topic} {flags}"))?;
        cli.ok(&format!("admin subscriptions create {topic} .."))?;
        cli.feed(&format!("produce {topic}"), numbers(30))?;
    }
    let verb = "admin subscriptions";
    let target = "shop/eu/wide ..";
    cli.shows(&format!("{verb} skip {target} --count 25 --yes"), &["Dropped 25 messages"])?;
    cli.shows(&format!("{verb} seek {target} --to latest --yes"), &["Dropped 5 messages"])?;
    cli.fails(&format!("{verb} seek {target} --to 1:0"), &["GM-2018"])?;
    cli.ok(&format!("{verb} seek shop/eu/plain .. --to earliest"))?;
    cli.shows(&format!("{verb} skip shop/eu/plain .. --all --yes"), &["Dropped 30 messages"])?;
    cli.shows(&format!("{verb} delete {target} --yes"), &["Dropped no messages"])?;
    assert_eq!(cli.json(&format!("{verb} list shop/eu/wide"))?, json!([]));

    cli.ok(&format!("{verb} create shop/eu/full s"))?;
    cli.feed("produce shop/eu/full", numbers(4))?;
    let declined = cli.on_terminal("admin topics delete shop/eu/full", "\n")?;
    says(&declined, &[&cli.server.http, "drop 4 messages? [y/N]", "nothing was changed"])?;
    says(&cli.on_terminal("admin topics delete shop/eu/full", "y\n")?, &["Dropped 4 messages"])?;
    cli.fails("admin topics stats shop/eu/full", &["GM-2001"])?;

    cli.ok("admin topics terminate shop/eu/wide --yes")?;
    cli.fails_on("produce shop/eu/wide", "late", &["erminated"])?;
    cli.fails("admin namespaces delete shop/eu --yes", &["GM-1005", "2 topics", "--recursive"])?;
    cli.shows(
        "admin namespaces delete shop/eu -r --dry-run",
        &["Would delete namespace shop/eu with 2 topics"],
    )?;
    cli.shows("admin tenants delete shop --recursive --yes", &["2 topics in 1 namespace"])?;
    assert_eq!(cli.json("admin tenants list")?, json!(["public", "pulsar"]));
    cli.ok("admin namespaces delete public/default --yes")?;
    assert_eq!(cli.json("admin namespaces list public")?.get(0).filter(|it| *it == "public/default"), None);
    Ok(())
}

#[test]
fn a_fragmented_backlog_is_a_lower_bound() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin subscriptions create t s")?;
    cli.ok("admin subscriptions create other s")?;
    let line = |number: u32| format!("{}\n", json!({ "key": (number % 2).to_string(), "value": "v" }));
    cli.feed("produce t -f json -p REAL_TOPIC=other", (0..2100).map(line).collect::<String>())?;
    // A redrive acknowledges the selected messages, which leaves a gap after each of the others.
    let redrive = "admin dead-letters redrive t --progress-subscription s --key 1";
    cli.ok(&format!("{redrive} --limit 10"))?;
    assert_eq!(cli.would_drop("subscriptions delete t s")?, Some(2090));
    cli.ok(redrive)?;
    cli.shows("admin subscriptions delete t s --dry-run", &["at least 1000 messages"])
}
