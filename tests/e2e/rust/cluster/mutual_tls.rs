//! Mutual TLS between brokers and bookies: refused peers, verified names, reloading and repair.

use super::{Cluster, again, keep, publish, read};
use anyhow::{Context as _, Result, ensure};
use geminga_common::tls::generate::{Authority, Issued};
use geminga_common::tls::{self, Connector, KeyPairFiles};
use geminga_tests::audit::Auditor;
use geminga_tests::client::Client;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncReadExt as _;

/// A cluster CA, and a certificate of it for each role.
struct Certificates {
    dir: tempfile::TempDir,
    ca: Authority,
}

impl Certificates {
    fn new(bookie_host: &str) -> Result<Self> {
        let this = Self { dir: tempfile::tempdir()?, ca: Authority::new("cluster", SystemTime::now())? };
        std::fs::write(this.path("ca"), this.ca.cert())?;
        this.store("BOOKIE", &this.ca.node("bookie", &[bookie_host])?)?;
        this.store("BROKER", &this.ca.node("broker", &[])?)?;
        Ok(this)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn store(&self, name: &str, issued: &Issued) -> Result<KeyPairFiles> {
        std::fs::write(self.path(name), format!("{}{}", issued.cert, issued.key))?;
        Ok(KeyPairFiles { cert: self.path(name), key: self.path(name) })
    }

    /// Starts the named processes of a cluster, or all, with mutual TLS for `roles`.
    fn cluster(&self, roles: &[&str], names: &[&str]) -> Result<Option<Cluster>> {
        let Some(mut cluster) = Cluster::up_only("mutual TLS", &[], &["etcd"])? else { return Ok(None) };
        for role in roles {
            for (key, file) in [("CA", "ca"), ("CERT", role), ("KEY", role)] {
                let name = format!("GEMINGA_{role}_TLS_CLUSTER_{key}_FILE");
                cluster.settings.push((name, self.path(file).display().to_string()));
            }
        }
        if names.is_empty() {
            cluster.start()?
        } else {
            cluster.start_only(names)?
        }
        Ok(Some(cluster))
    }

    /// Connects to a bookie and reads the first byte that it sends. An error is the client's diagnosis.
    fn greet(&self, address: &str, own: Option<&KeyPairFiles>) -> Result<Result<u8, String>> {
        let connector = Connector::load(&self.path("ca"), own, &["h2"])?;
        let greeting = async {
            let socket = tokio::net::TcpStream::connect(address).await?;
            connector.connect("127.0.0.1", socket).await?.read_u8().await
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(greeting).map_err(|error| tls::explain(&error)))
    }
}

fn host_and_port(cluster: &Cluster, name: &str) -> Result<String> {
    Ok(cluster.address(name)?.replace("http://", ""))
}

fn handshake_failures(cluster: &Cluster, name: &str) -> Result<Vec<String>> {
    let log = std::fs::read_to_string(cluster.dir.path().join(format!("logs/{name}.log")))?;
    Ok(log.lines().filter(|line| line.contains("GM-7010: the TLS handshake")).map(Into::into).collect())
}

fn expect_failure(cluster: &Cluster, name: &str, reason: &str) -> Result<()> {
    again(|| {
        let logged = handshake_failures(cluster, name)?.iter().any(|line| line.contains(reason));
        ensure!(logged, "{name} did not log `{reason}`\n{}", cluster.logs());
        Ok(())
    })
}

/// Makes the broker connect to the bookies, and checks that a message is not acknowledged.
fn publishing_fails(cluster: &Cluster) -> Result<()> {
    let attempt = || {
        let mut client = Client::connect(&cluster.pulsar, Duration::from_secs(2))?;
        let producer = client.producer("persistent://public/default/refused", "a")?;
        client.write(producer, "a", 0, b"refused")?;
        client.receipt()?.context("no receipt")
    };
    ensure!(attempt().is_err(), "a message was stored");
    Ok(())
}

#[test]
fn a_bookie_accepts_only_certificates_of_the_cluster() -> Result<()> {
    let certificates = Certificates::new("127.0.0.1")?;
    let bookies = ["bookie-0", "bookie-1", "bookie-2"];
    let Some(cluster) = certificates.cluster(&["BOOKIE"], &bookies)? else { return Ok(()) };
    let greet = |name, own| certificates.greet(&host_and_port(&cluster, name)?, own);

    for _ in 0..3 {
        assert_eq!(greet("bookie-0", None)?, Err("the peer requires a client certificate".to_owned()));
    }
    expect_failure(&cluster, "bookie-0", "the peer presented no certificate")?;
    assert_eq!(handshake_failures(&cluster, "bookie-0")?.len(), 1, "the log is rate-limited");

    let client = Authority::new("clients", SystemTime::now())?.client("admin")?;
    let client = certificates.store("client", &client)?;
    assert_eq!(
        greet("bookie-1", Some(&client))?,
        Err("the peer refused our certificate (UnknownCA)".to_owned())
    );
    expect_failure(&cluster, "bookie-1", "was not issued by a trusted CA")?;

    // More unfinished handshakes than the bookie keeps do not lock out a broker, and they time out.
    let address = host_and_port(&cluster, "bookie-2")?;
    let idle: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(&address)).collect::<Result<_, _>>()?;
    let mut slow = TcpStream::connect(&address)?;
    slow.write_all(&[0x16, 3, 1])?;
    let broker = certificates.store("broker", &certificates.ca.node("broker", &[])?)?;
    assert!(greet("bookie-2", Some(&broker))?.is_ok());
    for mut socket in [&idle[0], &slow] {
        socket.set_read_timeout(Some(super::PATIENCE))?;
        socket.read_to_end(&mut Vec::new())?;
    }
    expect_failure(&cluster, "bookie-2", "timed out")
}

#[test]
fn both_sides_log_that_only_one_of_them_uses_tls() -> Result<()> {
    let certificates = Certificates::new("127.0.0.1")?;
    let no_tls = "the peer does not use TLS";
    let tls = "the peer uses TLS, but this node does not";
    for (role, in_broker, in_bookie) in [("BROKER", no_tls, tls), ("BOOKIE", tls, no_tls)] {
        let Some(cluster) = certificates.cluster(&[role], &[])? else { return Ok(()) };
        // A plain broker can find the connection reset before it reads the bookie's TLS alert, so try again.
        again(|| {
            publishing_fails(&cluster)?;
            let logged = handshake_failures(&cluster, "broker")?.iter().any(|line| line.contains(in_broker));
            ensure!(logged, "the broker did not log `{in_broker}`\n{}", cluster.logs());
            Ok(())
        })?;
        expect_failure(&cluster, "bookie-0", in_bookie)?;
    }
    Ok(())
}

#[test]
fn a_certificate_for_another_host_is_refused_until_it_is_replaced() -> Result<()> {
    let certificates = Certificates::new("another.example")?;
    let Some(cluster) = certificates.cluster(&["BOOKIE", "BROKER"], &[])? else { return Ok(()) };
    publishing_fails(&cluster)?;
    expect_failure(&cluster, "broker", "not valid for name \"127.0.0.1\"")?;
    expect_failure(&cluster, "bookie-0", "the peer refused our certificate")?;

    certificates.store("BOOKIE", &certificates.ca.node("bookie", &["127.0.0.1"])?)?;
    again(|| publish(&cluster.pulsar, "a", 0..10)).with_context(|| cluster.logs())
}

/// The wiped bookie fetches its copies from the other bookies.
#[test]
fn bookies_repair_each_other_over_mutual_tls() -> Result<()> {
    let certificates = Certificates::new("127.0.0.1")?;
    let Some(mut cluster) = certificates.cluster(&["BOOKIE", "BROKER"], &[])? else { return Ok(()) };
    keep(&cluster.pulsar)?;
    publish(&cluster.pulsar, "a", 0..200).with_context(|| cluster.logs())?;
    for name in ["broker", "bookie-2"] {
        cluster.stop(name)?;
    }
    std::fs::remove_dir_all(cluster.dir.path().join("bookie-2"))?;
    cluster.start()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let own = certificates.path("BROKER");
    let settings = tls::Settings {
        cluster_ca_file: certificates.path("ca"),
        cluster_cert_file: own.clone(),
        cluster_key_file: own,
        ..Default::default()
    };
    let auditor = runtime.block_on(Auditor::with_tls(cluster.address("etcd")?, &settings))?;
    runtime.block_on(auditor.whole(super::PATIENCE)).with_context(|| cluster.logs())?;
    assert_eq!(read(&cluster.pulsar, "all", 200)?.len(), 200);
    Ok(())
}
