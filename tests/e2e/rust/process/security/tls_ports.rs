//! The TLS ports: client certificates, certificate reloading, slow handshakes and public addresses.

use super::write_config;
use crate::says;
use anyhow::{Context as _, Result, ensure};
use geminga_common::tls::generate::{Authority, Issued};
use geminga_common::tls::{Connector, KeyPairFiles};
use geminga_tests::process::{Standalone, refused};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const FREE_PORTS: [&str; 4] = ["--pulsar-tls-port", "0", "--https-port", "0"];

fn write_pair(dir: &Path, name: &str, issued: &Issued) -> Result<KeyPairFiles> {
    let files = KeyPairFiles { cert: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) };
    std::fs::write(&files.cert, &issued.cert)?;
    std::fs::write(&files.key, &issued.key)?;
    Ok(files)
}

/// Creates a CA, writes its certificate as `NAME.pem`, and makes it issue the server's certificate.
fn new_ca(dir: &Path, name: &str) -> Result<(Authority, PathBuf)> {
    let ca = Authority::new(name, SystemTime::now())?;
    let path = dir.join(format!("{name}.pem"));
    std::fs::write(&path, ca.cert())?;
    write_pair(dir, "server", &ca.server("server", &["127.0.0.1"])?)?;
    Ok((ca, path))
}

fn tls_config(dir: &Path) -> Result<String> {
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| dir.join(name));
    write_config(
        dir,
        &format!("[standalone.tls]\ncert_file = {cert:?}\nkey_file = {key:?}\nca_file = {ca:?}"),
    )
}

fn address(url: &str) -> Result<&str> {
    Ok(url.split_once("://").context("a URL")?.1)
}

/// Sends a GET over TLS and returns the whole response.
fn get(url: &str, path: &str, ca: &Path, own: Option<&KeyPairFiles>) -> Result<String> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let socket = tokio::net::TcpStream::connect(address(url)?).await?;
        let mut stream = Connector::load(ca, own, &[])?.connect("127.0.0.1", socket).await?;
        let mut answer = String::new();
        stream
            .write_all(format!("GET {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n").as_bytes())
            .await?;
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    })
}

#[test]
fn a_client_certificate_is_a_role_and_the_server_certificate_is_reloaded() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ca, ca_file) = new_ca(dir.path(), "ca")?;
    let config = tls_config(dir.path())?;
    let server =
        Standalone::start(&dir.path().join("data"), &[&["--config", &config], &FREE_PORTS[..]].concat())?;
    let [pulsar_tls, https] = &server.tls_urls[..] else { anyhow::bail!("{:?}", server.tls_urls) };
    let root = write_pair(dir.path(), "root", &ca.client("root")?)?;
    let guest = write_pair(dir.path(), "guest", &ca.client("guest")?)?;
    let lookup = "/lookup/v2/topic/persistent/public/default/t";
    says(&get(https, lookup, &ca_file, Some(&root))?, &["200 OK", pulsar_tls, https, &server.pulsar])?;
    says(&get(https, lookup, &ca_file, Some(&guest))?, &["403 Forbidden"])?;
    says(&get(https, lookup, &ca_file, None)?, &["401 Unauthorized"])?;

    let (_, next_ca) = new_ca(dir.path(), "next")?;
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(error) = get(https, "/status.html", &next_ca, None) {
        ensure!(Instant::now() < deadline, "the new certificate is not used: {error}");
        std::thread::sleep(Duration::from_millis(100));
    }
    ensure!(get(https, "/status.html", &ca_file, None).is_err(), "the old certificate is still used");
    Ok(())
}

#[test]
fn half_sent_handshakes_block_nobody_and_time_out() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (_, ca_file) = new_ca(dir.path(), "ca")?;
    let config = tls_config(dir.path())?;
    let args = [&["--config", &config, "--no-plain-ports", "--log", "error"], &FREE_PORTS[..]].concat();
    let server = Standalone::start(&dir.path().join("data"), &args)?;
    ensure!(
        server.pulsar.starts_with("pulsar+ssl://")
            && server.http.starts_with("https://")
            && server.tls_urls.is_empty()
    );
    let start_handshake = |url: &str| {
        let mut socket = std::net::TcpStream::connect(address(url)?)?;
        socket.set_read_timeout(Some(Duration::from_secs(25)))?;
        socket.write_all(&[0x16, 3, 1, 2, 0])?;
        Ok(socket)
    };
    // More than the 256 connections that the HTTP ports allow.
    let _slow = (0..300).map(|_| start_handshake(&server.http)).collect::<Result<Vec<_>>>()?;
    says(&get(&server.http, "/status.html", &ca_file, None)?, &["200 OK"])?;
    for mut socket in [start_handshake(&server.pulsar)?, start_handshake(&server.http)?] {
        socket.read_to_end(&mut Vec::new()).context("the handshake did not time out")?;
    }
    Ok(())
}

#[test]
fn a_public_address_needs_tls_and_authentication_without_plain_ports() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    new_ca(dir.path(), "ca")?;
    let config = tls_config(dir.path())?;
    let public =
        [&["--config", &config, "--bind", "0.0.0.0", "--advertised-host", "127.0.0.1"], &FREE_PORTS[..]]
            .concat();
    says(&refused(&data, &public)?, &["GM-6007", "the ports without TLS are open"])?;
    for needs_certificate in [&FREE_PORTS[..], &["--no-plain-ports"]] {
        says(&refused(&data, needs_certificate)?, &["GM-6004", "tls.cert_file"])?;
    }
    Standalone::start(&data, &[&public[..], &["--no-plain-ports"]].concat()).map(drop)
}
