//! What one tenant can learn about another, and what the log records.

use super::{SECRET, Secure, failure, sign, token, write_config};
use crate::says;
use anyhow::{Result, ensure};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_proto::pulsar::{self as wire, BaseCommand, MessageIdData};
use geminga_tests::process::refused;
use serde_json::json;

/// Publishes the tenant's name to `TENANT/ns/t`, and returns the message's id.
fn publish(secure: &Secure, tenant: &str) -> Result<MessageIdData> {
    let app = format!("{tenant}-app");
    let topic = format!("persistent://{tenant}/ns/t");
    secure.change(&app, "PUT", &format!("persistent/{tenant}/ns/t/subscription/s"), "")?;
    let mut client = secure.connect(&app)?;
    client.producer(&topic, 1)?;
    client.publish(1, 1, tenant.as_bytes())?;
    client.receipt(1)
}

#[test]
fn a_message_id_of_another_tenant_gives_no_access() -> Result<()> {
    let secure = Secure::start("warn")?;
    let foreign = publish(&secure, "green")?;
    let _own = publish(&secure, "blue")?;
    let read = format!("persistent/blue/ns/t/ledger/{}/entry/{}", foreign.ledger_id, foreign.entry_id);
    let (status, body) = secure.request("blue-admin", "GET", &read, "")?;
    ensure!(status == 404, "{status} {body}");

    let mut client = secure.connect("blue-app")?;
    let reader = wire::CommandSubscribe {
        topic: "blue/ns/t".to_owned(),
        subscription: "reader".to_owned(),
        durable: Some(false),
        start_message_id: Some(foreign.clone()),
        consumer_id: 1,
        ..Default::default()
    };
    client.send(&BaseCommand {
        r#type: Type::Subscribe as i32,
        subscribe: Some(Box::new(reader)),
        ..Default::default()
    })?;
    client.expect(|c| c.success.is_some())?;
    client.flow(1, 10)?;
    ensure!(client.message()?.payload == "blue", "a reader that starts at a foreign id");

    let position = json!({ "ledgerId": foreign.ledger_id, "entryId": foreign.entry_id }).to_string();
    secure.change("blue-app", "POST", "persistent/blue/ns/t/subscription/s/resetcursor", &position)?;
    client.subscribe("persistent://blue/ns/t", "s", 2, SubType::Shared)?;
    client.ack(2, vec![foreign])?;
    client.flow(2, 10)?;
    ensure!(client.message()?.payload == "blue", "a cursor that was moved to a foreign id");

    let mut owner = secure.connect("green-app")?;
    owner.subscribe("persistent://green/ns/t", "s", 1, SubType::Shared)?;
    owner.flow(1, 10)?;
    ensure!(owner.message()?.payload == "green", "the foreign acknowledgement took effect");
    Ok(())
}

#[test]
fn another_tenants_topics_can_be_neither_changed_nor_discovered() -> Result<()> {
    let secure = Secure::start("warn")?;
    publish(&secure, "green")?;
    for (method, suffix) in
        [("DELETE", "?force=true"), ("DELETE", "/truncate"), ("PUT", "/offload"), ("GET", "/stats")]
    {
        for topic in ["green/ns/t", "green/ns/missing", "green/ns/__change_events", "missing/ns/t"] {
            let (status, body) =
                secure.request("blue-admin", method, &format!("persistent/{topic}{suffix}"), "")?;
            ensure!(status == 403, "{method} {topic}{suffix}: {status} {body}");
        }
    }
    // A grant is read only from the topic's own namespace.
    let grants = json!({ "auth_policies": { "destination_auth": { "persistent://green/ns/t": { "blue-app": ["consume"] } } } });
    secure.change("blue-admin", "PUT", "namespaces/blue/second", &grants.to_string())?;
    says(
        &failure(secure.connect("blue-app")?.subscribe("persistent://green/ns/t", "s", 1, SubType::Shared))?,
        &["GM-7002"],
    )?;
    says(&secure.request("green-app", "GET", "persistent/green/ns/t/stats", "")?.1, &[r#""msgBacklog":1"#])
}

#[test]
fn authentication_in_the_table_of_another_role_is_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = write_config(dir.path(), "")?;
    std::fs::write(&config, std::fs::read_to_string(&config)?.replace("[standalone.", "[broker."))?;
    says(&refused(&dir.path().join("data"), &["--config", &config])?, &["GM-6004", "[standalone.auth]"])
}

#[test]
fn metrics_show_only_the_callers_tenants() -> Result<()> {
    let secure = Secure::start("warn")?;
    publish(&secure, "blue")?;
    publish(&secure, "green")?;
    ensure!(secure.server.request("GET", "/metrics/")?.0 == 401);
    for (role, expected) in [
        ("root", [true; 3]),
        ("monitor", [true; 3]),
        ("blue-admin", [true, false, false]),
        ("blue-app", [false; 3]),
    ] {
        let (status, page) = secure.request(role, "GET", "/metrics/", "")?;
        let shown =
            ["blue", "green", "geminga_authentication_failures_total"].map(|text| page.contains(text));
        ensure!(status == 200 && shown == expected, "{role}: {status} {page}");
    }
    Ok(())
}

#[test]
fn the_audit_log_has_changes_and_refusals_at_any_log_level() -> Result<()> {
    let secure = Secure::start("error")?;
    secure.request("blue-app", "DELETE", "namespaces/green/ns", "")?;
    secure.server.request("GET", "/admin/v2/tenants")?;
    failure(secure.connect("blue-app")?.producer("persistent://green/ns/t", 1))?;
    let log = secure.log()?;
    for words in [
        &["admin change", r#"role="root""#, r#"request="PUT /admin/v2/tenants/blue""#, "status=204"][..],
        &["denied", r#"role="blue-app""#, r#"permission="TenantAdmin""#, r#"resource="tenant green""#],
        &["denied", r#"permission="Produce""#, "client=127.0.0.1:"],
        &["authentication failed", "credentials are required"],
    ] {
        ensure!(log.lines().any(|line| words.iter().all(|word| line.contains(word))), "{words:?} in {log}");
    }
    Ok(())
}

#[test]
fn no_secret_and_no_forged_line_reaches_the_log_or_an_error() -> Result<()> {
    let secure = Secure::start("trace")?;
    let tokens = [
        token("blue-app")?,
        token("x\nFORGED")?,
        sign(&json!({ "sub": "root" }), &[1; 32])?,
        sign(&json!({ "sub": "root", "exp": 1 }), SECRET)?,
        "canary.canary.canary".to_owned(),
    ];
    let mut output = String::new();
    for token in &tokens {
        let refused =
            secure.connect_with(token, false).and_then(|mut it| it.producer("persistent://green/ns/t", 1));
        output += &failure(refused)?;
        for scheme in ["Bearer", "Basic", "Other"] {
            let header = format!("Authorization: {scheme} {token}\r\n");
            output += &secure.server.request_with_headers("GET", "/admin/v2/tenants", &header, "")?.1;
        }
    }
    secure.request("blue-app", "PUT", "persistent/green/ns/t/subscription/a%250AFORGED", "")?;
    output += &secure.request("root", "GET", "/metrics/", "")?.1;
    output += &secure.request("root", "GET", "brokers/configuration/runtime", "")?.1;
    output += &secure.log()?;
    for secret in tokens.iter().filter_map(|token| token.rsplit('.').next()).chain(["canary", "\nFORGED"]) {
        ensure!(!output.contains(secret), "{secret} is in {output}");
    }
    Ok(())
}
