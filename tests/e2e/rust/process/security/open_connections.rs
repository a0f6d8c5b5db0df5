//! Connections that lose their access while they are open.

use super::{SECRET, Secure, failure, sign, token};
use crate::says;
use anyhow::{Result, ensure};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_proto::pulsar::{self as wire, BaseCommand};
use geminga_tests::wire::Wire;
use serde_json::json;
use std::time::{SystemTime, UNIX_EPOCH};

const TOPIC: &str = "persistent://blue/ns/orders";

fn is_disconnected(client: &mut Wire) -> Result<()> {
    says(&failure(client.expect(|_| false))?, &["the connection was closed"])
}

fn can_publish(client: &mut Wire) -> Result<()> {
    client.producer(TOPIC, 9)?;
    client.publish(9, 1, b"still here")?;
    client.receipt(1).map(drop)
}

/// Waits for AUTH_CHALLENGE and answers it with `token`, if one is given.
fn answer_challenge(client: &mut Wire, token: Option<String>) -> Result<()> {
    let challenge = client.expect(|c| c.auth_challenge.is_some())?.auth_challenge.and_then(|it| it.challenge);
    ensure!(
        challenge
            .is_some_and(|it| it.auth_data() == b"PulsarAuthRefresh" && it.auth_method_name() == "token")
    );
    let Some(token) = token else { return Ok(()) };
    let response =
        Some(wire::AuthData { auth_method_name: Some("token".to_owned()), auth_data: Some(token.into()) });
    let auth_response = Some(Box::new(wire::CommandAuthResponse { response, ..Default::default() }));
    client.send(&BaseCommand { r#type: Type::AuthResponse as i32, auth_response, ..Default::default() })
}

#[test]
fn an_expired_token_must_be_replaced_by_one_of_the_same_role() -> Result<()> {
    let secure = Secure::start("warn")?;
    let exp = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() + 5;
    let short = sign(&json!({ "sub": "blue-app", "exp": exp }), SECRET)?;
    let connect = |can_refresh| secure.connect_with(&short, can_refresh);
    let mut renewed = connect(true)?;
    let mut old_client = connect(false)?;
    let mut refused = [
        (connect(true)?, Some(token("root")?), "cannot change"),
        (connect(true)?, Some(short.clone()), "expired"),
        (connect(true)?, None, "expired"),
    ];
    answer_challenge(&mut renewed, Some(token("blue-app")?))?;
    for (client, answer, reason) in &mut refused {
        answer_challenge(client, answer.take())?;
        says(&failure(client.expect(|_| false))?, &["GM-7001", reason])?;
        is_disconnected(client)?;
    }
    says(&failure(old_client.expect(|_| false))?, &["GM-7001", "expired"])?;
    can_publish(&mut renewed)
}

#[test]
fn replacing_the_key_file_ends_connections_with_tokens_of_the_old_key() -> Result<()> {
    let secure = Secure::start("warn")?;
    let new_secret = [9; 32];
    let mut old = secure.connect("blue-app")?;
    let mut renewed = secure.connect_with(&token("blue-app")?, true)?;
    std::fs::write(secure.dir.path().join("secret.key"), new_secret)?;
    answer_challenge(&mut renewed, Some(sign(&json!({ "sub": "blue-app" }), &new_secret)?))?;
    says(&failure(old.expect(|_| false))?, &["GM-7001", "not signed"])?;
    ensure!(secure.request("root", "GET", "tenants", "")?.0 == 401);
    can_publish(&mut renewed)
}

#[test]
fn revoking_a_grant_disconnects_only_the_clients_that_need_it() -> Result<()> {
    let secure = Secure::start("warn")?;
    let admin = "blue-admin";
    let on_topic = "persistent/blue/ns/orders/permissions/svc%40blue";
    secure.change(admin, "POST", on_topic, r#"["produce"]"#)?;
    let mut producer = secure.connect("svc@blue")?;
    let mut consumer = secure.connect("blue-app")?;
    let mut other = secure.connect("blue-app")?;
    producer.producer(TOPIC, 1)?;
    consumer.subscribe(TOPIC, "billing", 1, SubType::Shared)?;
    other.subscribe(TOPIC, "audit", 1, SubType::Shared)?;

    secure.change(admin, "DELETE", on_topic, "")?;
    is_disconnected(&mut producer)?;
    says(&failure(secure.connect("svc@blue")?.producer(TOPIC, 1))?, &["GM-7002"])?;

    secure.change(
        admin,
        "POST",
        "namespaces/blue/ns/permissions/subscription/billing",
        r#"["someone-else"]"#,
    )?;
    is_disconnected(&mut consumer)?;
    can_publish(&mut other)?;

    secure.change(admin, "DELETE", "namespaces/blue/ns/permissions/billing/someone-else", "")?;
    secure.connect("blue-app")?.subscribe(TOPIC, "billing", 1, SubType::Shared)
}

#[test]
fn grants_on_a_deleted_topic_do_not_apply_to_its_successor() -> Result<()> {
    let secure = Secure::start("warn")?;
    let topic = "persistent/blue/ns/orders";
    secure.change("blue-admin", "PUT", topic, "")?;
    secure.change("blue-admin", "POST", &format!("{topic}/permissions/guest"), r#"["produce"]"#)?;
    secure.change("blue-admin", "DELETE", topic, "")?;
    says(&failure(secure.connect("guest")?.producer(TOPIC, 1))?, &["GM-7002"])
}
