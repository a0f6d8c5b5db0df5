//! Two brokers with authentication, and with both plain and TLS ports.

use super::{Cluster, Second, TOPIC, again, get, request};
use anyhow::{Result, bail, ensure};
use geminga_common::tls::generate::Authority;
use geminga_proto::pulsar::CommandConnect;
use geminga_tests::https;
use geminga_tests::wire::Wire;
use jsonwebtoken::{EncodingKey, Header};
use std::time::SystemTime;

const SECRET: [u8; 32] = [7; 32];
const GRANT: &str = "/admin/v2/namespaces/public/default/permissions/app";

/// A broker's URLs: Pulsar, HTTP, Pulsar over TLS, HTTPS.
fn urls(broker: &Second) -> Result<[&str; 4]> {
    match broker.ready_line.split_whitespace().collect::<Vec<_>>()[..] {
        ["ready:", pulsar, http, pulsar_tls, https, "metadata", _] => Ok([pulsar, http, pulsar_tls, https]),
        _ => bail!("unexpected ready line: {}", broker.ready_line),
    }
}

fn producer_of_app(url: &str) -> Result<Wire> {
    let claims = serde_json::json!({ "sub": "app" });
    let token = jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(&SECRET)?)?;
    let auth_method_name = Some("token".to_owned());
    let auth_data = Some(token.into());
    let mut client =
        Wire::connect_with(url, CommandConnect { auth_method_name, auth_data, ..Default::default() })?;
    client.producer(TOPIC, 1)?;
    Ok(client)
}

#[test]
fn redirects_keep_tls_and_a_revocation_reaches_the_other_broker() -> Result<()> {
    let names = ["etcd", "bookie-0", "bookie-1", "bookie-2"];
    let Some(cluster) = Cluster::up_only("two secure brokers", &[], &names)? else { return Ok(()) };
    let ca = Authority::new("ca", SystemTime::now())?;
    let server = ca.server("broker", &["127.0.0.1"])?;
    let write = |name: &str, contents: &[u8]| {
        let path = cluster.dir.path().join(name);
        std::fs::write(&path, contents).map(|()| path.display().to_string())
    };
    let ca_file = write("ca.crt", ca.cert().as_bytes())?;
    let key_file = write("token.key", &SECRET)?;
    let server_file = write("server.pem", (server.cert + &server.key).as_bytes())?;
    let settings = [
        ("GEMINGA_BROKER_TLS_CERT_FILE", server_file.as_str()),
        ("GEMINGA_BROKER_TLS_KEY_FILE", &server_file),
        ("GEMINGA_BROKER_PULSAR_TLS_PORT", "0"),
        ("GEMINGA_BROKER_HTTPS_PORT", "0"),
        ("GEMINGA_BROKER_AUTH_TOKEN_SECRET_KEY_FILE", &key_file),
        // Lets the test's admin requests go without a token.
        ("GEMINGA_BROKER_AUTH_ANONYMOUS_ROLE", "ops"),
        ("GEMINGA_BROKER_AUTH_SUPER_USERS", "ops"),
    ];
    let owner = Second::start_with(&cluster, &settings)?;
    let other = Second::start_with(&cluster, &settings)?;
    let [pulsar, http, pulsar_tls, https] = urls(&owner)?;
    let [_, other_http, _, other_https] = urls(&other)?;
    ensure!(request(other_http, "POST", GRANT, r#"["produce"]"#)?.starts_with("HTTP/1.1 204"));
    let mut client = again(|| producer_of_app(pulsar))?;

    let get_tls = |path: &str| https::get(other_https, "127.0.0.1", ca_file.as_ref(), path);
    let lookup = get_tls("/lookup/v2/topic/persistent/public/default/kept")?;
    ensure!(lookup.contains(pulsar_tls) && lookup.contains(https), "{lookup}");
    let stats = "/admin/v2/persistent/public/default/kept/stats";
    for (response, url) in [(get_tls(stats)?, https), (get(other_http, stats)?, http)] {
        ensure!(response.contains(&format!("location: {url}{stats}")), "{response}");
    }

    ensure!(request(other_http, "DELETE", GRANT, "")?.starts_with("HTTP/1.1 204"));
    let Err(error) = client.expect(|_| false) else { bail!("no command is expected") };
    ensure!(error.to_string().contains("the connection was closed"), "{error:#}");
    Ok(())
}
