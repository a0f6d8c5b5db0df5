//! Clusters, replication policies and the stats of replicators.

use super::Cli;
use anyhow::{Result, ensure};
use std::fs;

#[test]
fn a_peer_is_added_used_and_removed() -> Result<()> {
    let cli = Cli::start()?;
    let closed = tokio::net::TcpSocket::new_v4()?;
    closed.bind("127.0.0.1:0".parse()?)?;
    let at = closed.local_addr()?;
    let plain = format!("--peer-url pulsar://{at} --peer-http http://{at}");
    let tls = format!("--peer-url pulsar+ssl://{at} --peer-http https://{at}");
    fs::write(cli.home.path().join("token"), "very.secret.token\n")?;
    cli.ok(&format!("admin clusters create west {tls} --peer-token-file token"))?;
    cli.shows("admin clusters list", &["standalone", "west"])?;
    cli.shows("admin clusters get west", &["Connect with TLS: yes", "AuthenticationToken"])?;
    ensure!(!cli.json("admin clusters get west")?.to_string().contains("secret"));
    cli.fails(&format!("admin clusters create west {plain}"), &["GM-", "exists"])?;
    cli.fails(&format!("admin clusters update west {plain} --peer-tls-ca-file ca"), &["GM-6004"])?;
    cli.fails(&format!("admin clusters update west {plain} --peer-token-file missing"), &["GM-7011"])?;
    cli.ok(&format!("admin clusters update west {plain}"))?;
    cli.shows("admin clusters get west", &["Connect with TLS: no", "Authentication: -"])?;

    cli.ok("admin tenants create shop --allowed-clusters standalone")?;
    cli.ok("admin tenants update shop --admin-role boss")?;
    cli.ok("admin namespaces create shop/eu")?;
    let replicate = "admin namespaces policies set shop/eu replication standalone,west";
    cli.fails(replicate, &["west"])?;
    cli.ok("admin tenants update shop --allowed-clusters standalone,west")?;
    cli.shows("admin tenants get shop", &["boss", "standalone, west"])?;
    cli.ok(replicate)?;
    cli.ok("admin namespaces policies set shop/eu replicator-dispatch-rate 20MB")?;
    cli.feed("produce shop/eu/orders", "one")?;
    cli.shows("admin topics policies get shop/eu/orders replicator-dispatch-rate", &["bytes=20MB"])?;
    cli.shows("admin topics stats shop/eu/orders", &["REPLICATES TO", "west no 1 "])?;

    cli.fails("admin namespaces policies set shop/eu replication standalone", &["drop 1 message"])?;
    cli.ok("admin namespaces policies set shop/eu replication standalone --yes")?;
    cli.ok("admin tenants update shop --allowed-clusters standalone")?;
    cli.ok("admin clusters delete west")?;
    cli.fails("admin clusters get west", &["GM-1009", "west"])
}
