//! Moving and splitting bundles, isolation, and the loss of a broker, through the REST API.

use super::{Cluster, PATIENCE, Second, TOPIC, again, keep, publish, read, request};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::client::Client;
use serde_json::{Value, json};

const NAMESPACE: &str = "/admin/v2/namespaces/public/default";

/// Sends a request to the first broker, and checks the status. Returns the body as JSON, or as a string.
fn call(cluster: &Cluster, method: &str, path: &str, body: &str, status: u16) -> Result<Value> {
    let response = request(&cluster.http, method, path, body)?;
    ensure!(response.starts_with(&format!("HTTP/1.1 {status}")), "{method} {path}: {response}");
    let body = response.split_once("\r\n\r\n").context("no body")?.1;
    Ok(serde_json::from_str(body).unwrap_or_else(|_| body.into()))
}

fn owner(cluster: &Cluster) -> Result<String> {
    Client::connect(&cluster.pulsar, PATIENCE)?.lookup(TOPIC)
}

fn await_owner(cluster: &Cluster, url: &str) -> Result<()> {
    again(|| {
        ensure!(owner(cluster)? == url, "{url} does not own the topic");
        Ok(())
    })
}

fn bundle(cluster: &Cluster) -> Result<String> {
    let range = call(cluster, "GET", "/lookup/v2/topic/persistent/public/default/kept/bundle", "", 200)?;
    Ok(range.as_str().context("no range")?.to_owned())
}

/// The broker's name: the address of its HTTP port.
fn name_of(broker: &Second) -> Result<&str> {
    broker.ready_line.split_whitespace().find_map(|word| word.strip_prefix("http://")).context("no HTTP URL")
}

#[test]
fn bundles_move_and_split_and_outlive_their_brokers() -> Result<()> {
    let Some(cluster) = Cluster::up("moving bundles")? else { return Ok(()) };
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "a", 0..10)?;
    // These leases outlast every timeout of the test, so waiting for one fails it.
    let start = || Second::start_with(&cluster, &[("GEMINGA_BROKER_LEASE_MS", "120000")]);
    let second = start()?;
    let third = start()?;
    let leader =
        request(&format!("http://{}", name_of(&second)?), "GET", "/admin/v2/brokers/leaderBroker", "")?;
    ensure!(leader.contains(&format!(r#""serviceUrl":"{}""#, cluster.http)), "{leader}");

    let move_to = |name: &str, status| {
        let path = format!("{NAMESPACE}/{}/unload?destinationBroker={name}", bundle(&cluster)?);
        call(&cluster, "PUT", &path, "", status)
    };
    move_to("nobody:1", 404)?;
    ensure!(owner(&cluster)? == cluster.pulsar);
    again(|| move_to(name_of(&second)?, 204))?;
    ensure!(owner(&cluster)? == second.url);
    publish(&second.url, "a", 10..20)?;

    let split = format!("{NAMESPACE}/{}/split", bundle(&cluster)?);
    call(&cluster, "PUT", &format!("{split}?splitAlgorithmName=specified_positions_divide"), "[0]", 412)?;
    call(&cluster, "PUT", &format!("{split}?splitAlgorithmName=other"), "", 412)?;
    call(&cluster, "PUT", &split, "", 204)?;
    call(&cluster, "PUT", &split, "", 412)?;
    ensure!(call(&cluster, "GET", &format!("{NAMESPACE}/bundles"), "", 200)?["numBundles"] == 5);
    let owned = call(
        &cluster,
        "GET",
        &format!("/admin/v2/brokers/local/{}/ownedNamespaces", name_of(&second)?),
        "",
        200,
    )?;
    ensure!(owned.as_object().is_some_and(|bundles| bundles.len() == 2), "{owned}");
    publish(&second.url, "a", 20..30)?;

    second.signal("-KILL")?;
    again(|| move_to(name_of(&third)?, 204))?;
    publish(&third.url, "a", 30..40)?;
    third.signal("-TERM")?;
    await_owner(&cluster, &cluster.pulsar)?;
    ensure!(read(&cluster.pulsar, "keeper", 40)?.len() == 40);
    let report = call(&cluster, "GET", "/admin/v2/broker-stats/load-report", "", 200)?;
    ensure!(report["lastStats"][format!("public/default/{}", bundle(&cluster)?)]["topics"] == 1, "{report}");
    Ok(())
}

#[test]
fn an_isolation_policy_moves_a_namespace_and_keeps_it_there() -> Result<()> {
    let settings = [("GEMINGA_BROKER_SERVICE_BALANCER_INTERVAL_MS", "100")];
    let Some(cluster) = Cluster::up_with("isolation", &settings)? else { return Ok(()) };
    keep(&cluster.pulsar)?;
    let second = Second::start_with(&cluster, &[])?;
    let path = "/admin/v2/clusters/local/namespaceIsolationPolicies";
    let policy = |primary: &str| {
        let parameters = json!({"min_limit": "1", "usage_threshold": "100"});
        let failover = json!({"policy_type": "min_available", "parameters": parameters});
        json!({"namespaces": ["public/.*"], "primary": [primary], "secondary": [], "auto_failover_policy": failover})
    };
    call(&cluster, "POST", &format!("{path}/own"), &policy("a)(b").to_string(), 400)?;
    call(&cluster, "GET", path, "", 404)?;
    call(&cluster, "POST", &format!("{path}/own"), &policy(name_of(&second)?).to_string(), 204)?;
    ensure!(call(&cluster, "GET", path, "", 200)? == json!({"own": policy(name_of(&second)?)}));
    await_owner(&cluster, &second.url)?;
    let move_back = format!("{NAMESPACE}/{}/unload?destinationBroker={}", bundle(&cluster)?, cluster.http);
    call(&cluster, "PUT", &move_back, "", 412)?;
    call(&cluster, "DELETE", &format!("{path}/own"), "", 204)?;
    again(|| call(&cluster, "PUT", &move_back, "", 204))?;

    let domains = "/admin/v2/clusters/local/failureDomains";
    call(&cluster, "POST", &format!("{domains}/a"), r#"{"brokers":["x:1"]}"#, 204)?;
    call(&cluster, "POST", &format!("{domains}/b"), r#"{"brokers":["x:1"]}"#, 409)?;
    ensure!(call(&cluster, "GET", domains, "", 200)? == json!({"a": {"brokers": ["x:1"]}}));
    for body in [r#""g""#, "g"] {
        call(&cluster, "POST", &format!("{NAMESPACE}/antiAffinity"), body, 204)?;
        ensure!(cluster.get(&format!("{NAMESPACE}/antiAffinity"))?.ends_with("\r\ng"));
    }
    ensure!(
        call(&cluster, "GET", "/admin/namespaces/local/antiAffinity/g?property=other", "", 200)? == json!([])
    );
    ensure!(
        call(&cluster, "GET", "/admin/v2/namespaces/local/antiAffinity/g", "", 200)?
            == json!(["public/default"])
    );
    Ok(())
}
