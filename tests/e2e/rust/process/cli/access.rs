//! Contexts, credentials, and servers that cannot be used.

use super::Cli;
use crate::token::token;
use anyhow::{Result, ensure};
use geminga_tests::process::Standalone;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

#[test]
fn a_context_sends_its_credentials_only_to_its_own_url() -> Result<()> {
    let home = tempfile::tempdir()?;
    let dir = home.path().to_owned();
    fs::write(dir.join("htpasswd"), "bob:$apr1$geminga1$igwL4HNYW9D9xlDPYHN/H1")?;
    fs::write(dir.join("password"), "old:pass\r\n")?;
    fs::write(dir.join("wrong"), "a.b.c")?;
    fs::write(
        dir.join("config"),
        format!("[standalone.auth]\nhtpasswd_file = '{}/htpasswd'", dir.display()),
    )?;
    let config = dir.join("config").display().to_string();
    let flags = ["--secure", "--pulsar-tls-port", "0", "--https-port", "0", "--config", &config];
    let server = Standalone::start(&dir, &flags)?;
    let trust = "--tls-ca-file security/ca.crt";
    let cli = Cli::with(server, home, &format!("{trust} --token-file security/admin.token"))?;
    let file = dir.join("geminga/contexts.toml");
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);

    cli.ok("admin subscriptions create jobs workers")?;
    let other = cli.server.http.replace("127.0.0.1", "localhost");
    cli.fails(&format!("admin tenants list --http {other} {trust}"), &["GM-7001"])?;
    cli.shows(&format!("admin tenants --context test list --http {other}"), &["public"])?;
    for line in
        ["admin status", "produce jobs", "produce jobs --raw", "consume jobs", "consume jobs -s workers"]
    {
        cli.fails(&format!("{line} --token-file wrong"), &["GM-7001"])?;
    }
    fs::write(dir.join("app"), token(&dir, "create --subject app --secret-key-file @security/token.key")?)?;
    cli.fails("admin topics delete jobs --yes --token-file app", &["GM-7002"])?;

    cli.ok(&format!("context add bob --http {other} {trust} --user bob --password-file password"))?;
    cli.fails_on("produce jobs --context bob", "one", &["GM-7002"])?;
    cli.ok("admin topics grant jobs bob produce,consume")?;
    cli.ok("context use bob")?;
    cli.shows("context list", &[&format!("bob yes {other} bob"), "test no"])?;
    cli.feed("produce jobs", "one")?;
    assert_eq!(cli.ok("consume jobs -s workers -n 1")?, "one\n");
    cli.fails("consume jobs --user bob --password-file wrong", &["GM-7001"])?;
    let perf = format!("perf produce --topic jobs --messages 1 --url {} {trust}", cli.server.pulsar);
    cli.ok(&format!("{perf} --user bob --password-file password"))?;

    cli.ok("context remove bob")?;
    ensure!(cli.json("context list")?[0]["current"] == false);
    cli.fails("admin status --context bob", &["GM-1009", "no context bob"])?;
    cli.fails("context use bob", &["GM-1009"])?;
    cli.fails("context add bad --http localhost:8080", &["GM-6004", "not a URL"])?;
    cli.fails(&format!("context add bad --http {other} --token-file missing"), &["GM-7011", "missing"])?;
    fs::write(&file, "current = [")?;
    cli.fails("context list", &["GM-6004", "contexts.toml"])
}

#[test]
fn an_unreachable_server_and_an_unknown_name_give_one_line() -> Result<()> {
    let cli = Cli::start()?;
    let closed = tokio::net::TcpSocket::new_v4()?;
    closed.bind("127.0.0.1:0".parse()?)?;
    let url = format!("http://{}", closed.local_addr()?);
    for line in
        ["admin status", "produce t", "consume t", "consume t -s s", "admin topics delete t --dry-run"]
    {
        cli.fails(&format!("{line} --http {url}"), &["GM-5003", &url, "refused"])?;
    }
    cli.fails(&format!("admin status --http {}/elsewhere", cli.server.http), &["GM-1007", "does not serve"])?;

    cli.ok("admin topics create known -p 2")?;
    for (line, code) in [
        ("admin tenants get nobody", "GM-2003"),
        ("admin tenants delete nobody --dry-run", "GM-2003"),
        ("admin topics list public/nobody", "GM-2002"),
        ("admin namespaces delete public/nobody --dry-run", "GM-2002"),
        ("admin topics stats nobody", "GM-2001"),
        ("admin topics policies get nobody", "GM-2001"),
        ("admin topics grants nobody", "GM-2001"),
        ("admin explain nobody", "GM-2001"),
        ("admin schemas list nobody", "GM-2001"),
        ("admin dead-letters inspect nobody", "GM-2001"),
        ("consume nobody", "GM-2001"),
        ("produce public/nobody/t", "GM-"),
        ("produce known nobody.txt", "GM-1003"),
        ("admin subscriptions stats known nobody", "GM-2004"),
        ("admin subscriptions peek known nobody", "GM-2004"),
        ("admin subscriptions delayed known nobody", "GM-2004"),
        ("admin subscriptions delete known nobody --dry-run", "GM-2004"),
        ("admin subscriptions skip known nobody --count 1 --dry-run", "GM-2004"),
        ("admin subscriptions seek known nobody --to earliest", "GM-2004"),
    ] {
        cli.fails(line, &[code, "nobody"])?;
    }
    // As a path segment, this name would turn the request into the deletion of the namespace.
    cli.ok("admin namespaces create public/empty")?;
    cli.fails("admin namespaces revoke public/empty ..", &["GM-1002"])?;
    cli.shows("admin namespaces list", &["public/empty"])
}
