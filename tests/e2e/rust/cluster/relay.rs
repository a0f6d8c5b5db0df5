//! Relayed connections, forwarded admin requests and named listeners. `test_one_address.py` tests the
//! official client behind a load balancer.

use super::fan_out::{call, http_url};
use super::{Cluster, PATIENCE, Second, TOPIC, again, get};
use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{BaseCommand, CommandConnect, CommandLookupTopic, CommandLookupTopicResponse};
use geminga_tests::client::Client;
use geminga_tests::wire::Wire;
use std::io::ErrorKind;

const PATH: &str = "persistent/public/default/kept";

fn lookup(url: &str, listener: &str) -> Result<CommandLookupTopicResponse> {
    let topic = TOPIC.to_owned();
    let advertised_listener_name = Some(listener.to_owned());
    let lookup = CommandLookupTopic { topic, advertised_listener_name, ..Default::default() };
    let mut client = Wire::connect(url)?;
    client.send(&BaseCommand {
        r#type: Type::Lookup as i32,
        lookup_topic: Some(lookup.into()),
        ..Default::default()
    })?;
    let command = client.expect(|command| command.lookup_topic_response.is_some())?;
    Ok(*command.lookup_topic_response.context("no response")?)
}

fn connect_through(url: &str, target: &str) -> Result<Wire> {
    let proxy_to_broker_url = Some(target.trim_start_matches("pulsar://").to_owned());
    Wire::connect_with(url, CommandConnect { proxy_to_broker_url, ..Default::default() })
}

fn listeners_are_returned_by_name(other: &Second, owner_name: &str) -> Result<()> {
    let found = lookup(&other.url, "outside")?;
    let url = format!("pulsar://{owner_name}.invalid:1");
    ensure!(found.broker_service_url() == url && !found.proxy_through_service_url(), "{found:?}");
    let refused = lookup(&other.url, "nowhere")?;
    ensure!(
        refused.error.is_some() && refused.message().contains("do not have nowhere listener"),
        "{refused:?}"
    );
    let over_http = |name| get(http_url(other), &format!("/lookup/v2/topic/{PATH}?listenerName={name}"));
    let found = over_http("outside")?;
    let refused = over_http("nowhere")?;
    ensure!(found.contains(&url) && found.contains(&format!("http://{owner_name}.invalid:2")), "{found}");
    ensure!(refused.starts_with("HTTP/1.1 503") && refused.contains("advertised_listeners"), "{refused}");
    Ok(())
}

#[test]
fn a_broker_relays_only_to_registered_brokers_and_forwards_admin_requests() -> Result<()> {
    let names = ["etcd", "bookie-0", "bookie-1", "bookie-2"];
    let Some(cluster) = Cluster::up_only("relaying", &[], &names)? else { return Ok(()) };
    let start = |name| {
        let listeners = format!("outside:pulsar://{name}.invalid:1,outside:http://{name}.invalid:2");
        let settings =
            [("GEMINGA_BROKER_RELAY", "true"), ("GEMINGA_BROKER_ADVERTISED_LISTENERS", &listeners)];
        anyhow::Ok((Second::start_with(&cluster, &settings)?, name))
    };
    let mut brokers = [start("first")?, start("second")?];
    let owner_url = again(|| Client::connect(&brokers[0].0.url, PATIENCE)?.lookup(TOPIC))?;
    brokers.sort_by_key(|(broker, _)| broker.url != owner_url);
    let [(owner, owner_name), (other, _)] = brokers;
    let found = lookup(&other.url, "")?;
    ensure!(found.broker_service_url() == owner.url && found.proxy_through_service_url(), "{found:?}");
    listeners_are_returned_by_name(&other, owner_name)?;

    call(http_url(&other), "PUT", &format!("{PATH}/subscription/s"), "", 204)?;
    let mut client = connect_through(&other.url, &owner.url)?;
    client.producer(TOPIC, 1)?;
    let payload = "x".repeat(1 << 20);
    client.publish(1, 0, payload.as_bytes())?;
    client.receipt(0)?;
    let peek = format!("/admin/v2/{PATH}/subscription/s/position/1");
    let peeked = get(http_url(&other), &peek)?;
    ensure!(peeked.contains("X-Pulsar-Message-ID") && peeked.ends_with(&payload), "{:.500}", peeked);
    call(http_url(&other), "POST", &format!("{PATH}/subscription/missing/skip/1"), "", 404)?;
    for (broker, expected) in [(&owner, 1), (&other, 2)] {
        again(|| {
            let metrics = get(http_url(broker), "/metrics/")?;
            let is_gauge = |line: &&str| line.starts_with("geminga_connections") && line.contains("pulsar");
            let open = metrics.lines().find(is_gauge).context("no metric")?;
            ensure!(open.ends_with(&format!(" {expected}.0")), "{open}");
            Ok(())
        })?;
    }

    let unregistered = std::net::TcpListener::bind("127.0.0.1:0")?;
    let refusal =
        connect_through(&other.url, &unregistered.local_addr()?.to_string()).err().context("relayed")?;
    ensure!(refusal.to_string().contains("GM-5008"), "{refusal:#}");
    unregistered.set_nonblocking(true)?;
    ensure!(
        unregistered.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
        "it was dialled"
    );

    drop(owner);
    let error = client.expect(|_| false).err().context("no command is expected")?;
    ensure!(error.to_string().contains("the connection was closed"), "{error:#}");
    Ok(())
}
