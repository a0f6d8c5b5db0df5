//! The verbs of `geminga admin` that drop no message.

use super::{Cli, numbers};
use anyhow::{Context as _, Result, ensure};
use serde_json::json;

#[test]
fn tenants_namespaces_and_grants() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin tenants create shop --admin-role ann")?;
    cli.fails("admin tenants create shop", &["GM-1005", "shop"])?;
    cli.ok("admin tenants update shop --admin-role bob --admin-role eve")?;
    cli.shows("admin tenants get shop", &["Admin roles: bob, eve"])?;
    assert_eq!(cli.json("admin tenants list")?, json!(["public", "pulsar", "shop"]));
    cli.ok("admin namespaces create shop/eu --bundles 2")?;
    assert_eq!(cli.ok("admin namespaces list shop")?, "NAMESPACE\nshop/eu\n");

    cli.ok("admin tenants quota set shop --storage 50GiB --publish-rate 5k")?;
    let quota = cli.json("admin tenants quota set shop --topics 4 --publish-rate unlimited")?;
    assert_eq!(quota, json!({ "maxStorageBytes": 50_u64 << 30, "maxTopics": 4 }));
    cli.shows("admin tenants quota get shop", &["storage 50.0 GiB", "publish-rate unlimited"])?;
    cli.ok("admin topics create shop/eu/orders")?;
    cli.shows("admin tenants usage shop", &["topics 1 4 25%"])?;
    assert_eq!(cli.json("admin tenants quota remove shop")?, json!({}));

    cli.ok("admin namespaces grant shop/eu 'web app' produce")?;
    cli.ok("admin topics grant shop/eu/orders audit consume")?;
    cli.shows("admin topics grants shop/eu/orders", &["audit consume", "web app produce"])?;
    cli.ok("admin topics revoke shop/eu/orders audit")?;
    cli.ok("admin namespaces revoke shop/eu 'web app'")?;
    assert_eq!(cli.json("admin namespaces grants shop/eu")?, json!({}));

    cli.shows("admin status", &["Cluster: standalone", "Tenants: 3", "BROKER"])?;
    let broker = cli.json("admin brokers list")?[0]["id"].take();
    cli.shows(&format!("admin brokers bundles {broker}"), &["shop/eu/0x"])?;
    cli.shows("admin brokers health", &["healthy"])?;
    cli.fails("admin bookies list", &["GM-1004", "standalone"])?;
    cli.shows("admin doctor", &["OK: "])?;
    cli.shows("admin namespaces unload shop/eu", &["Unloaded"])
}

#[test]
fn topics_subscriptions_and_schemas() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin topics create orders --partitions 2")?;
    cli.ok("admin subscriptions create orders 'a b+%41/..'")?;
    cli.ok("admin topics grow orders --partitions 3")?;
    cli.feed("produce orders --key k", numbers(30))?;
    cli.shows("admin topics list --search ord", &["persistent://public/default/orders 3 "])?;
    cli.shows("admin topics stats orders", &["Partitions: 3", "orders-partition-2", "a b+%41/.."])?;
    cli.shows("admin subscriptions list orders", &["a b+%41/.. - 0 30 "])?;
    cli.shows("admin subscriptions stats orders 'a b+%41/..'", &["Backlog entries: 30"])?;
    cli.shows("admin explain orders --subscription 'a b+%41/..'", &["no consumer is connected"])?;
    assert_eq!(cli.ok("consume orders -s 'a b+%41/..' -n 2")?, "0\n1\n");
    assert_eq!(cli.json("admin subscriptions peek orders 'a b+%41/..' -n 1")?[0]["value"], "2");
    assert_eq!(cli.json("admin topics browse orders --from latest -n 1")?[0]["value"], "29");
    cli.shows("admin topics compact orders --wait", &["SUCCESS"])?;
    cli.shows("admin topics compact orders --status", &["SUCCESS"])?;
    cli.shows("admin topics ledgers orders", &[" 30 "])?;
    cli.shows("admin topics unload orders", &["Unloaded"])?;
    cli.shows("admin topics trim orders", &["trim"])?;

    cli.ok("admin subscriptions create jobs workers --filter \"kind = 'mail'\"")?;
    cli.shows("admin subscriptions stats jobs workers", &["geminga.filter=kind = 'mail'"])?;
    let message = json!({ "messages": [{ "payload": "later", "deliverAt": 4_102_444_800_000_u64 }] });
    cli.server.request_with("POST", "/topics/persistent/public/default/jobs", &message.to_string())?;
    cli.shows(
        "admin subscriptions delayed jobs workers",
        &["2100-01-01T00:00:00Z", "1 delayed message in all"],
    )?;

    let record = |kind| {
        json!({ "type": "record", "name": "R", "fields": [{ "name": "a", "type": kind }] }).to_string()
    };
    cli.feed("admin schemas upload orders - --type avro", record("int"))?;
    cli.feed("admin schemas check orders - --type avro", record("int"))?;
    cli.fails_on("admin schemas check orders - --type avro", record("string"), &["GM-2011"])?;
    cli.shows("admin schemas list orders", &["0 AVRO"])?;
    assert_eq!(cli.ok("admin schemas get orders --version 0")?.trim(), record("int"));
    cli.fails_on("produce orders", "x", &["line 1", "not valid AVRO"])?;
    cli.ok("admin schemas delete orders --yes")?;
    cli.fails("admin schemas get orders", &["GM-2023"])
}

/// Each policy, a value as a person types it, and that value as `get` shows it if that differs.
const POLICIES: &str = "
    retention | 7d 10G | time=7d size=10GiB
    message-ttl | 90m | 1h30m
    backlog-quota | 1GB reject | size=1GB action=reject
    backlog-age-quota | 1d | age=1d action=hold
    publish-rate | 5k | messages=5000 bytes=unlimited
    dispatch-rate | 1MiB | messages=unlimited bytes=1MiB period=1s relative=off
    subscription-dispatch-rate | messages=9 bytes=9B period=2s relative=on
    subscribe-rate | requests=5 period=1m
    replicator-dispatch-rate | messages=100 bytes=20MB period=1s relative=off
    max-producers | 1
    max-consumers | 2
    max-consumers-per-subscription | 3
    max-subscriptions | 4
    max-unacked-per-consumer | 5
    max-unacked-per-subscription | 6
    max-topics | 7
    max-message-size | 1MiB
    deduplication | on
    deduplication-snapshot-interval | 10s
    compaction-threshold | 100MB
    delayed-delivery | 1d | enabled=on max-delay=1d tick=1s
    inactive-topic-deletion | enabled=on after=1h when=caught-up
    subscription-expiry | 2d
    subscription-types | key-shared,shared
    subscription-auth-mode | prefix
    auto-topic-creation | enabled=on partitions=3
    auto-subscription-creation | off
    encryption-required | on
    schema-compatibility | backward-transitive
    schema-conversion | on
    schema-validation | on
    schema-auto-update | off
    schema-auto-update-strategy | forward
    persistence | 1 1 1 | ensemble=1 write-quorum=1 ack-quorum=1 mark-delete-rate=0.0
    offload | age=2d size=2GiB deletion-lag=2h read-from=object-store
    table | enabled=off commit-interval=30s retention=7d
    offload-threshold | 2GiB
    offload-age | 2d
    offload-deletion-lag | 2h
    pause-on-ack-state | on
    preferred-zone | eu-1a
    replication | standalone
    allowed-clusters | standalone
    properties | owner=ann";

fn every_policy_is_set_and_removed(noun: &str, name: &str) -> Result<()> {
    let home = tempfile::tempdir()?;
    let cli = Cli::with(crate::offload::start(home.path())?, home, "")?;
    cli.ok("admin topics create orders -p 2")?;
    let policies = format!("admin {noun} policies");
    let before = cli.json(&format!("{policies} get {name}"))?;
    let names: Vec<_> =
        before.as_array().context("a list")?.iter().filter_map(|it| it["name"].as_str()).collect();
    let rows: Vec<Vec<_>> = POLICIES.lines().map(|line| line.split('|').map(str::trim).collect()).collect();
    let row = |policy: &str| {
        rows.iter().find(|row| row[0] == policy).with_context(|| format!("no example of {policy}"))
    };
    for policy in &names {
        cli.ok(&format!("{policies} set {name} {policy} {}", row(policy)?[1]))?;
    }
    let after = cli.json(&format!("{policies} get {name}"))?;
    for (index, policy) in names.into_iter().enumerate() {
        let shown = &after[index];
        ensure!(
            shown["text"].as_str() == row(policy)?.last().copied() && shown["inherited"] == false,
            "{shown}"
        );
        if (noun, policy) != ("namespaces", "replication") {
            cli.ok(&format!("{policies} remove {name} {policy}"))?;
        }
    }
    assert_eq!(cli.json(&format!("{policies} get {name}"))?, before);
    cli.fails(
        &format!("{policies} set {name} retention 7"),
        &["GM-1003", "not a duration", "time=DURATION"],
    )?;
    cli.ok("admin namespaces policies set public/default message-ttl 1h")?;
    cli.shows("admin topics policies get orders message-ttl", &["message-ttl 1h yes"])
}

#[test]
fn every_namespace_policy_is_set_and_removed() -> Result<()> {
    every_policy_is_set_and_removed("namespaces", "public/default")
}

#[test]
fn every_topic_policy_is_set_and_removed() -> Result<()> {
    every_policy_is_set_and_removed("topics", "orders")
}

#[test]
fn dead_letters_are_inspected_and_redriven_once() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin subscriptions create jobs workers")?;
    cli.ok("admin subscriptions create jobs-workers-DLQ keep")?;
    cli.ok("admin topics create other")?;
    let produce = "produce jobs-workers-DLQ -p REAL_TOPIC=persistent://public/default/jobs";
    cli.feed(&format!("{produce} -p region=eu --batch"), numbers(1200))?;
    cli.feed(&format!("{produce} --key late"), "x\ny")?;
    cli.feed("produce jobs-workers-DLQ", "homeless")?;
    cli.shows("admin dead-letters list public/default", &["jobs-workers-DLQ"])?;
    let redrive = "admin dead-letters redrive jobs --subscription workers";
    cli.shows(&format!("{redrive} --dry-run"), &["Would redrive 1202 messages", "Would leave 1 message"])?;
    cli.shows(&format!("{redrive} --filter \"region = 'eu'\" --limit 1100"), &["Redrove 1100 messages"])?;
    let id = cli.json("admin dead-letters inspect jobs -s workers --key late")?[1]["id"].take();
    cli.shows(&format!("{redrive} --id {id}"), &["Redrove 1 message to persistent://public/default/jobs."])?;
    cli.fails(redrive, &["1 message could not be redriven"])?;
    cli.shows("admin dead-letters inspect jobs-workers-DLQ", &["homeless"])?;
    cli.shows(
        &format!("{redrive} --to other"),
        &["Redrove 1 message to persistent://public/default/other."],
    )?;
    assert_eq!(cli.json("admin dead-letters inspect jobs-workers-DLQ")?, json!([]));
    cli.shows(&format!("{redrive} --progress-subscription keep --key late --dry-run"), &["2 messages"])?;
    assert_eq!(cli.ok("consume jobs -s workers -n 1202")?.lines().count(), 1202);
    Ok(())
}
