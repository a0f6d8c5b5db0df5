//! `standalone --secure`, and the TLS and token flags of `perf` and `admin`.

use super::says;
use super::token::token;
use anyhow::{Result, ensure};
use geminga_common::tls::generate::Authority;
use geminga_tests::https;
use geminga_tests::process::{Standalone, binary, refused, refused_as};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::SystemTime;

const SECURE: [&str; 5] = ["--secure", "--pulsar-tls-port", "0", "--https-port", "0"];
const TRUST: &str = "--tls-ca-file security/ca.crt";
const ADMIN: &str = "--tls-ca-file security/ca.crt --token-file security/admin.token";

fn start(dir: &Path, more: &[&str]) -> Result<Standalone> {
    Standalone::start(dir, &[&SECURE, more].concat())
}

/// The command `geminga LINE`, to be run in `dir`.
fn geminga(dir: &Path, line: &str) -> Result<Command> {
    let mut command = Command::new(binary()?);
    command.args(line.split_whitespace()).current_dir(dir).env_remove("GEMINGA_TOKEN");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

fn produce(dir: &Path, url: &str, flags: &str) -> Result<Command> {
    geminga(dir, &format!("perf produce --messages 10 --url {url} {flags}"))
}

fn succeeded(output: Output) -> Result<()> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn failed(output: Output, words: &[&str]) -> Result<()> {
    ensure!(!output.status.success(), "no failure with {words:?}");
    says(&String::from_utf8_lossy(&output.stderr), words)
}

#[test]
fn generated_files_are_private_and_reused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let security = dir.path().join("security");
    let dir = dir.path();
    let files = || {
        ["ca.crt", "ca.key", "token.key", "admin.token", "server.pem"]
            .map(|name| fs::read(security.join(name)).ok())
    };
    let server = start(dir, &[])?;
    ensure!(server.pulsar.starts_with("pulsar+ssl://") && server.http.starts_with("https://"));
    succeeded(produce(dir, &server.pulsar, ADMIN)?.output()?)?;
    assert_eq!(security.metadata()?.permissions().mode() & 0o777, 0o700);
    for file in fs::read_dir(&security)? {
        assert_eq!(file?.metadata()?.permissions().mode() & 0o777, 0o600);
    }
    let first = files();
    server.kill()?;

    let server = start(dir, &[])?;
    ensure!(first.iter().all(Option::is_some) && files() == first, "a file has changed");
    succeeded(produce(dir, &server.pulsar, ADMIN)?.output()?)?;
    let as_host = |server: &Standalone, name| {
        https::get(&server.http, name, &security.join("ca.crt"), "/admin/v2/tenants")
    };
    for name in ["localhost", "127.0.0.1", "::1"] {
        says(&as_host(&server, name)?, &["HTTP/1.1 401"])?;
    }
    ensure!(as_host(&server, "broker.example").is_err());
    server.kill()?;

    // A new host gets a new certificate from the same CA.
    let server = start(dir, &["--advertised-host", "127.0.0.2", "--bind", "127.0.0.2"])?;
    ensure!(files()[..4] == first[..4], "more than the certificate has changed");
    succeeded(produce(dir, &server.pulsar, ADMIN)?.output()?)?;
    server.kill()?;

    // The files that derive from a deleted one are replaced with it.
    for name in ["ca.crt", "token.key"] {
        fs::remove_file(security.join(name))?;
    }
    let server = start(dir, &[])?;
    ensure!(files().iter().zip(&first).all(|(new, old)| new != old), "a file was kept");
    succeeded(produce(dir, &server.pulsar, ADMIN)?.output()?)
}

#[test]
fn perf_and_admin_explain_refusals() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let server = start(dir, &[])?;
    fs::write(dir.join("other.crt"), Authority::new("other", SystemTime::now())?.cert())?;
    fs::write(dir.join("app"), token(dir, "create --subject app --secret-key-file @security/token.key")?)?;
    fs::write(dir.join("empty"), "\n")?;
    let admin =
        |url: &str, flags: &str| geminga(dir, &format!("admin offload perf --status --http {url} {flags}"));
    for (flags, words) in [
        (TRUST.to_owned(), &["GM-7001"][..]),
        (format!("{TRUST} --token-file app"), &["GM-7002"]),
        (format!("{TRUST} --token-file empty"), &["GM-7011"]),
        ("--tls-ca-file other.crt".to_owned(), &["GM-7010", "not issued by a trusted CA"]),
        ("--tls-ca-file missing".to_owned(), &["GM-6005", "missing"]),
    ] {
        failed(produce(dir, &server.pulsar, &flags)?.output()?, words)?;
        failed(admin(&server.http, &flags)?.output()?, words)?;
    }
    let plain = server.pulsar.replace("+ssl", "");
    failed(produce(dir, &plain, "")?.output()?, &["GM-7010", "pulsar+ssl://"])?;
    failed(produce(dir, &plain, TRUST)?.output()?, &["GM-6004", "does not use TLS"])?;
    failed(admin(&server.http.replace("https", "http"), TRUST)?.output()?, &["GM-6004"])?;

    let secret = fs::read_to_string(dir.join("security/admin.token"))?;
    succeeded(produce(dir, &server.pulsar, TRUST)?.env("GEMINGA_TOKEN", &secret).output()?)?;
    succeeded(admin(&server.http, TRUST)?.env("GEMINGA_TOKEN", &secret).output()?)
}

#[test]
fn perf_answers_a_challenge_with_the_current_token() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let server = start(dir, &[])?;
    let brief = token(dir, "create --subject admin --expires-in 4s --secret-key-file @security/token.key")?;
    let run = |name: &str| {
        fs::write(dir.join(name), &brief)?;
        let flags = format!("--url {} {TRUST} --token-file {name} --topic {name}", server.pulsar);
        anyhow::Ok(geminga(dir, &format!("perf produce --rate 10 --duration 60 {flags}"))?.spawn()?)
    };
    let mut renewed = run("renewed")?;
    let stale = run("stale")?;
    // The first progress line shows that it has connected with the brief token.
    let progress = std::io::Read::read(renewed.stderr.as_mut().expect("piped"), &mut [0]);
    fs::rename(dir.join("security/admin.token"), dir.join("renewed"))?;
    let stale = stale.wait_with_output();
    // Give the broker time to check the other connection, whose first token expired at the same moment.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let still_runs = renewed.try_wait()?.is_none();
    renewed.kill()?;
    let renewed = renewed.wait_with_output()?;
    ensure!(progress.is_ok() && still_runs, "{renewed:?}");
    failed(stale?, &["GM-7001", "expired"])
}

#[test]
fn configured_files_replace_the_generated_ones() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let ca = Authority::new("own", SystemTime::now())?;
    fs::write(dir.join("ca"), ca.cert())?;
    for (name, issued) in [("server", ca.server("server", &["127.0.0.1"])?), ("client", ca.client("ops")?)] {
        fs::write(dir.join(format!("{name}.crt")), issued.cert)?;
        fs::write(dir.join(format!("{name}.key")), issued.key)?;
    }
    token(dir, "create-key --algorithm ES256 --private-key-file @private --public-key-file @public")?;
    fs::write(dir.join("token"), token(dir, "create --subject ops --private-key-file @private")?)?;
    let config = format!(
        "[standalone]\ntls = {{ cert_file = '{0}/server.crt', key_file = '{0}/server.key', ca_file = '{0}/ca' }}\n\
         auth = {{ token_public_key_file = '{0}/public', super_users = ['ops'] }}",
        dir.display()
    );
    fs::write(dir.join("config"), config)?;
    let server = start(dir, &["--config", &dir.join("config").display().to_string()])?;
    ensure!(!dir.join("security").exists());
    for credentials in ["--token-file token", "--tls-cert-file client.crt --tls-key-file client.key"] {
        let flags = format!("--tls-ca-file ca {credentials}");
        succeeded(produce(dir, &server.pulsar, &flags)?.output()?)?;
        succeeded(
            geminga(dir, &format!("admin offload perf --status --http {} {flags}", server.http))?.output()?,
        )?;
    }
    Ok(())
}

#[test]
fn settings_that_would_have_no_effect_are_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    failed(
        geminga(dir, "standalone --secure --pulsar-port 6650")?.output()?,
        &["GM-6004", "--pulsar-tls-port"],
    )?;
    says(&refused(dir, &["--secure", "--bind", "0.0.0.0"])?, &["GM-6004", "--advertised-host"])?;
    for flags in [&["--no-plain-ports"][..], &["--https-port", "8443"]] {
        says(&refused_as("bookie", dir, flags)?, &["GM-6004", "tls.cert_file"])?;
    }
    Ok(())
}
