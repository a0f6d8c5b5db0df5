//! Tests of starting a server whose object store credentials are missing or unusable.

use super::says;
use anyhow::{Context as _, Result, ensure};
use geminga_tests::process::binary;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Starts a standalone with an empty environment and `home` as its home directory. Returns whether it refused
/// to start, and its output up to the first error code.
fn start(url: &str, home: &Path, variables: &[(&str, &str)]) -> Result<(bool, String)> {
    // The object store, the cloud metadata services and the HTTPS proxy all point to one local port that
    // refuses connections, so that no request leaves this machine.
    let closed = tokio::net::TcpSocket::new_v4()?;
    closed.bind("127.0.0.1:0".parse()?)?;
    let host = closed.local_addr()?.to_string();
    let endpoint = format!("http://{host}");
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let mut child = Command::new(binary()?)
        .args(["standalone", "--pulsar-port", "0", "--http-port", "0", "--log", "warn", "--data-dir"])
        .arg(dir.path().join("data"))
        .env_clear()
        .env("HOME", home)
        .env("GEMINGA_STANDALONE_OFFLOAD_URL", url)
        .envs(
            ["GEMINGA_STANDALONE_OFFLOAD_ENDPOINT", "AWS_METADATA_ENDPOINT", "HTTPS_PROXY"]
                .map(|name| (name, &endpoint)),
        )
        .envs(["GCE_METADATA_HOST", "GCE_METADATA_IP"].map(|name| (name, &host)))
        .envs(variables.iter().copied())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log)?)
        .spawn()?;
    let deadline = Instant::now() + Duration::from_secs(60);
    while child.try_wait()?.is_none() && Instant::now() < deadline {
        if std::fs::read_to_string(&log)?.contains("GM-4009") {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill()?;
    Ok((child.wait()?.code() == Some(1), std::fs::read_to_string(&log)?))
}

fn home_with(file: &str, text: &str) -> Result<tempfile::TempDir> {
    let home = tempfile::tempdir()?;
    let path = home.path().join(file);
    std::fs::create_dir_all(path.parent().context("a directory")?)?;
    std::fs::write(path, text)?;
    Ok(home)
}

#[test]
fn missing_object_store_credentials_are_logged_with_advice() -> Result<()> {
    let (refused, log) = start("s3://bucket/prefix", tempfile::tempdir()?.path(), &[])?;
    ensure!(!refused, "{log}");
    says(&log, &["GM-4009", "s3://bucket/prefix", "No credentials are given", "AWS_ACCESS_KEY_ID"])
}

#[test]
fn credentials_that_cannot_be_used_are_refused_at_the_start() -> Result<()> {
    let user = r#"{"type": "authorized_user", "client_id": "i", "client_secret": "s", "refresh_token": "t"}"#;
    let gcloud = home_with(".config/gcloud/application_default_credentials.json", user)?;
    let role = home_with(".aws/config", "[default]\nrole_arn = arn:tier\n")?;
    let disabled = [("AWS_EC2_METADATA_DISABLED", "true")];
    for (url, home, variables, cause) in [
        ("s3://bucket", tempfile::tempdir()?, &disabled[..], "AWS_EC2_METADATA_DISABLED"),
        ("s3://bucket", role, &[], "uses role_arn"),
        ("gs://bucket", gcloud, &[], "cannot sign upload URLs"),
    ] {
        let (refused, log) = start(url, home.path(), variables)?;
        ensure!(refused, "it started despite {cause}: {log}");
        says(&log, &["GM-6004", cause])?;
    }
    Ok(())
}
