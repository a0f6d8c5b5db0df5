//! Admin requests about topics that two brokers own.

use super::{Cluster, PATIENCE, Second, again, request};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::client::Client;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PARTITIONS: u64 = 12;
/// Below `/admin/v2`. The topic's name is `a b`.
const TOPIC: &str = "persistent/public/default/a%20b";
/// The subscription's name is `s/1 %+`, encoded twice.
const SUBSCRIPTION: &str = "s%252F1%2520%2525%252B";
const NAME: &str = "s/1 %+";

pub(super) fn http_url(broker: &Second) -> &str {
    broker.ready_line.split_whitespace().nth(2).unwrap_or_default()
}

/// Sends an admin request that must get `status`, and returns its body.
pub(super) fn call(url: &str, method: &str, path: &str, body: &str, status: u16) -> Result<Value> {
    let response = request(url, method, &format!("/admin/v2/{path}"), body)?;
    ensure!(response.starts_with(&format!("HTTP/1.1 {status}")), "{method} {path}: {response}");
    let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
    Ok(serde_json::from_str(body).unwrap_or_default())
}

/// Publishes one message to each partition, and checks that both brokers own some.
fn publish_to_all(brokers: [&str; 2], count: u64) -> Result<()> {
    let mut owners = BTreeSet::new();
    for index in 0..count {
        let topic = format!("persistent://public/default/a b-partition-{index}");
        let (mut client, producer) = again(|| {
            let owner = Client::connect(brokers[index as usize % 2], PATIENCE)?.lookup(&topic)?;
            let mut client = Client::connect(&owner, PATIENCE)?;
            let producer = client.producer(&topic, "")?;
            owners.insert(owner);
            Ok((client, producer))
        })?;
        client.write(producer, "p", 0, b"message")?;
        client.receipt()?.context("no receipt")?;
    }
    ensure!(owners.len() == 2, "only {owners:?} owns partitions");
    Ok(())
}

fn expect_backlog(http: &str, expected: u64) -> Result<()> {
    let stats = call(http, "GET", &format!("{TOPIC}/partitioned-stats"), "", 200)?;
    let backlog = &stats["subscriptions"][NAME]["msgBacklog"];
    ensure!(*backlog == expected, "the backlog is {backlog} instead of {expected}");
    Ok(())
}

fn cursors_move_on_all_partitions([one, other]: [&str; 2]) -> Result<()> {
    let at = |suffix: &str| format!("{TOPIC}/subscription/{SUBSCRIPTION}{suffix}");
    call(one, "POST", &at("/expireMessages/3600"), "", 409)?;
    for clear in [
        at("/skip_all"),
        at("/expireMessages/0"),
        format!("namespaces/public/default/clearBacklog/{SUBSCRIPTION}"),
        format!("{TOPIC}/all_subscription/expireMessages/0"),
        "namespaces/public/default/clearBacklog".to_owned(),
    ] {
        expect_backlog(one, PARTITIONS)?;
        call(one, "POST", &clear, "", 204)?;
        expect_backlog(other, 0).with_context(|| clear.clone())?;
        call(other, "POST", &at("/resetcursor/0"), "", 204)?;
    }
    call(one, "POST", &format!("{TOPIC}/subscription/missing/skip_all"), "", 404).map(drop)
}

/// Reads the stats of all partitions, again and again, while each bundle is handed over twice.
fn requests_wait_for_moving_bundles([one, other]: [&str; 2]) -> Result<()> {
    let bounds = ["0x00000000", "0x40000000", "0x80000000", "0xc0000000", "0xffffffff"];
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| {
            for ((index, range), round) in bounds.windows(2).enumerate().flat_map(|it| [(it, 0), (it, 1)]) {
                let destination = [one, other][(index + round) % 2].trim_start_matches("http://");
                let path = format!("/admin/v2/namespaces/public/default/{}/unload", range.join("_"));
                let unload =
                    |url| request(url, "PUT", &format!("{path}?destinationBroker={destination}"), "");
                // Only the bundle's owner moves it. The other broker redirects.
                let responses = [unload(one)?, unload(other)?];
                ensure!(responses.iter().any(|it| it.starts_with("HTTP/1.1 204")), "{responses:?}");
            }
            Ok(())
        });
        while !mover.is_finished() {
            expect_backlog(one, PARTITIONS)?;
            expect_backlog(other, PARTITIONS)?;
        }
        mover.join().ok().context("the thread panicked")?
    })
}

#[test]
fn either_broker_administers_the_partitions_of_both() -> Result<()> {
    let Some(cluster) = Cluster::up("admin calls across brokers")? else { return Ok(()) };
    let second = Second::start_with(&cluster, &[])?;
    let pulsar = [&*cluster.pulsar, &*second.url];
    let one = &*cluster.http;
    let other = http_url(&second);
    let at = |suffix: &str| format!("{TOPIC}{suffix}");
    let subscription = format!("/subscription/{SUBSCRIPTION}");
    let retention = r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#;
    call(one, "POST", "namespaces/public/default/retention", retention, 204)?;
    call(one, "PUT", &at("/partitions"), &PARTITIONS.to_string(), 204)?;
    publish_to_all(pulsar, PARTITIONS)?;

    call(one, "PUT", &at(&subscription), r#"{"ledgerId":-1,"properties":{"k":"v"}}"#, 204)?;
    call(other, "PUT", &at(&subscription), "", 409)?;
    ensure!(call(other, "GET", &at("/subscriptions"), "", 200)? == json!([NAME]));
    cursors_move_on_all_partitions([one, other])?;
    requests_wait_for_moving_bundles([one, other])?;
    call(one, "PUT", &at("/unload"), "", 204)?;
    let internal = call(other, "GET", &at("/partitioned-internalStats"), "", 200)?;
    let partitions = internal["partitions"].as_object().context("no partitions")?;
    ensure!(partitions.values().filter(|it| it["numberOfEntries"] == 1).count() == 12, "{internal}");

    call(other, "POST", &at("/partitions"), "24", 204)?;
    publish_to_all(pulsar, 24)?;
    expect_backlog(one, PARTITIONS + 24)?;
    let stats = call(one, "GET", &at("/partitioned-stats"), "", 200)?;
    for partition in stats["partitions"].as_object().context("no partitions")?.values() {
        ensure!(
            partition["subscriptions"][NAME]["subscriptionProperties"] == json!({"k": "v"}),
            "{partition}"
        );
    }
    call(one, "PUT", &at(&format!("{subscription}/properties")), r#"{"k":"w"}"#, 204)?;
    ensure!(call(other, "GET", &at(&format!("{subscription}/properties")), "", 200)? == json!({"k": "w"}));
    call(one, "DELETE", &at("/truncate"), "", 204)?;
    expect_backlog(other, 0)?;

    call(one, "DELETE", &at(&subscription), "", 204)?;
    call(one, "PUT", &at("/subscription/second"), "", 204)?;
    call(other, "POST", "namespaces/public/default/unsubscribe/second", "", 204)?;
    ensure!(call(one, "GET", &at("/subscriptions"), "", 200)? == json!([]));
    let ends = call(one, "POST", &at("/terminate/partitions"), "", 200)?;
    ensure!(ends.as_object().is_some_and(|ends| ends.len() == 24), "{ends}");
    call(other, "DELETE", &at("/partitions?force=true"), "", 204)?;
    ensure!(call(other, "GET", "persistent/public/default", "", 200)? == json!([]));
    Ok(())
}

/// Publishes one message to each partition of a new non-persistent topic, with one HTTP request to each broker.
fn http_produce_reaches_other_owners_as_the_original_principal(root: &str, local: &str) -> Result<()> {
    let topic = "non-persistent/public/default/live";
    call(root, "PUT", &format!("{topic}/partitions"), &PARTITIONS.to_string(), 204)?;
    let body = json!({ "messages": vec![json!({ "payload": "m" }); PARTITIONS as usize] }).to_string();
    let produce = |url| request(url, "POST", &format!("/topics/{topic}"), &body);
    let response = produce(root)?;
    ensure!(response.matches(r#""errorCode":0"#).count() as u64 == PARTITIONS, "{response}");
    let response = produce(local)?;
    ensure!(response.contains(r#"role \"local\""#), "{response}");
    Ok(())
}

#[test]
fn the_owner_authorizes_the_original_principal_and_a_dead_owner_is_waited_for() -> Result<()> {
    let names = ["etcd", "bookie-0", "bookie-1", "bookie-2"];
    let Some(cluster) = Cluster::up_only("forwarded principals", &[], &names)? else { return Ok(()) };
    let key = cluster.dir.path().join("token.key");
    std::fs::write(&key, [7; 32])?;
    // Each broker takes its own clients for a different role, and only `root` is a super user on both.
    let start = |role, super_users| {
        let settings = [
            ("GEMINGA_BROKER_AUTH_TOKEN_SECRET_KEY_FILE", key.to_str().context("the path is text")?),
            ("GEMINGA_BROKER_AUTH_ANONYMOUS_ROLE", role),
            ("GEMINGA_BROKER_AUTH_SUPER_USERS", super_users),
            ("GEMINGA_BROKER_LEASE_MS", "3000"),
            ("GEMINGA_BROKER_METADATA_CALL_TIMEOUT_MS", "1000"),
        ];
        Second::start_with(&cluster, &settings)
    };
    let root = start("root", "root")?;
    let local = start("local", "root,local")?;
    call(http_url(&root), "PUT", &format!("{TOPIC}/partitions"), &PARTITIONS.to_string(), 204)?;
    publish_to_all([&root.url, &local.url], PARTITIONS)?;
    let create = format!("{TOPIC}/subscription/{SUBSCRIPTION}");
    call(http_url(&root), "PUT", &create, r#""earliest""#, 204)?;
    let refusal = call(http_url(&local), "GET", &format!("{TOPIC}/partitioned-stats"), "", 403)?;
    ensure!(refusal["reason"].as_str().is_some_and(|reason| reason.contains(r#"role "local""#)), "{refusal}");
    http_produce_reaches_other_owners_as_the_original_principal(http_url(&root), http_url(&local))?;

    drop(local);
    // A request either waits for the take-over or fails. It never leaves partitions out.
    let stats = format!("/admin/v2/{TOPIC}/partitioned-stats");
    let response = again(|| {
        let response = request(http_url(&root), "GET", &stats, "")?;
        ensure!(!response.starts_with("HTTP/1.1 503"), "{response}");
        Ok(response)
    })?;
    ensure!(response.contains(&format!(r#""msgBacklog":{PARTITIONS},"#)), "{response}");
    Ok(())
}
