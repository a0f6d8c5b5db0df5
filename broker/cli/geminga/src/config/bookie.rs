//! The table `[bookie]`.

use crate::log_format::LogFormat;
use crate::{failure, metadata};
use anyhow::Context as _;
use geminga_bookie::node;
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::registry::record::Labels;
use geminga_common::config::ByteSize;
use geminga_common::error::{Code, Coded as _};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Settings of `bookie`, table `[bookie]` of the configuration file.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(!default)]
pub(crate) struct Config {
    /// Directory for the bookie's data. It is created if it is missing.
    pub(crate) data_dir: PathBuf,
    /// Name of the cluster. The bookie rejects a data directory or a broker of another cluster.
    #[serde(deserialize_with = "geminga_common::names::deserialize_cluster")]
    pub(crate) cluster: String,
    /// Address to listen on. A non-loopback address needs `tls.cluster_ca_file` or `insecure`.
    pub(crate) bind: IpAddr,
    /// Port of the bookie service. 0 picks a free port.
    pub(crate) port: u16,
    /// Port of `/metrics`, `/health` and `/ready`, on the `bind` address. 0 picks a free port, which is
    /// logged at start.
    pub(crate) http_port: u16,
    /// The same port with TLS. It is opened if `tls.cert_file` is set. 0 picks a free port.
    pub(crate) https_port: u16,
    /// Open `http_port`, which does not use TLS.
    pub(crate) plain_ports: bool,
    /// The `host:port` that brokers connect to. If empty, the listening address is used. Required if `bind`
    /// is `0.0.0.0` or `::`.
    pub(crate) advertised: String,
    /// Log filter: a level, or directives such as `info,geminga_bookie=debug`.
    pub(crate) log: String,
    /// Format of the log: `text`, or `json` for one JSON object per line.
    pub(crate) log_format: LogFormat,
    /// URL of an OpenTelemetry collector that takes traces over OTLP/HTTP, such as `http://collector:4318`. If
    /// empty, `OTEL_EXPORTER_OTLP_ENDPOINT` is used. Without either, tracing is off.
    pub(crate) otlp_endpoint: String,
    /// Allow a non-loopback `bind` address without mutual TLS.
    pub(crate) insecure: bool,
    /// Threads that serve connections, at most 256. 0 uses half of the cores. The storage engine has its own
    /// threads.
    pub(crate) threads: usize,
    /// Availability zone. A ledger's bookies are spread over zones first.
    pub(crate) zone: String,
    /// Rack within the zone. A ledger's bookies are spread over racks after zones.
    pub(crate) rack: String,
    /// Size of the data volume, or 0 if unspecified. Among equally suitable bookies, those with more free space
    /// get more ledgers, and no more than this size counts as free.
    pub(crate) capacity: ByteSize,
    /// TTL of the bookie's etcd lease in milliseconds, 1000 to 60000. A shorter lease detects a crash sooner,
    /// but also expires during shorter stalls.
    pub(crate) lease_ms: u64,
    /// Maximum message size. Use the same value as on the brokers. Brokers lower their limit to the smallest
    /// value of any bookie, and log that.
    pub(crate) max_message_size: ByteSize,
    /// Certificates for mutual TLS with brokers and other bookies, and for the HTTPS port.
    pub(crate) tls: geminga_common::tls::Settings,
    /// The connection to etcd.
    pub(crate) metadata: metadata::Settings,
    /// The storage engine, and the bookie's name (`id`).
    pub(crate) store: super::store::Settings,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("data"),
            cluster: "standalone".to_owned(),
            bind: IpAddr::from([127, 0, 0, 1]),
            port: 3181,
            http_port: 0,
            https_port: 0,
            plain_ports: true,
            advertised: String::new(),
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            otlp_endpoint: String::new(),
            insecure: false,
            threads: 0,
            zone: String::new(),
            rack: String::new(),
            capacity: ByteSize(0),
            lease_ms: 10_000,
            max_message_size: ByteSize(5 << 20),
            tls: Default::default(),
            metadata: metadata::Settings::default(),
            store: super::store::Settings::default(),
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        let invalid = |error| failure::coded(Code::CONFIG_INVALID, format_args!("[bookie.tls] {error}"));
        self.tls.validate().map_err(invalid)?;
        anyhow::ensure!(
            self.tls.server().is_some() || self.plain_ports && self.https_port == 0,
            "GM-6004: [bookie] https_port and plain_ports = false need a certificate. Set tls.cert_file and \
             tls.key_file"
        );
        anyhow::ensure!(
            self.bind.is_loopback() || self.insecure || self.tls.cluster().is_some(),
            "{}: {} is not a loopback address, and peers are not authenticated. Set bookie.tls.cluster_ca_file, \
             pass --insecure or bind to 127.0.0.1",
            Code::INSECURE_BIND,
            self.bind
        );
        Ok(())
    }

    pub(crate) fn node(&self, dir: &Path) -> anyhow::Result<node::Config> {
        anyhow::ensure!(
            (1_000..=60_000).contains(&self.lease_ms),
            "GM-6004: bookie.lease_ms must be 1000 to 60000"
        );
        let port = self
            .advertised
            .rsplit_once(':')
            .filter(|(host, _)| !host.contains(':') || host.starts_with('['))
            .and_then(|(_, port)| port.parse::<NonZeroU16>().ok());
        anyhow::ensure!(
            self.advertised.is_empty() || port.is_some(),
            "GM-6004: bookie.advertised (--advertised) is `{}`; expected host:port, with an IPv6 address in brackets",
            self.advertised
        );
        let message_max =
            usize::try_from(self.max_message_size.0).context("max_message_size is too large")?;
        // The directory layout is the same as a standalone server's, so that such a server's data can become
        // part of a cluster.
        let mut node =
            node::Config::new(self.store.config(dir.join("bookie"), &self.cluster, message_max)?);
        node.listen = SocketAddr::new(self.bind, self.port);
        node.advertised = Some(self.advertised.clone()).filter(|advertised| !advertised.is_empty());
        node.tls = MutualTls::load(&self.tls).map_err(|error| failure::coded(error.code(), error))?;
        node.labels = Labels { zone: self.zone.clone(), rack: self.rack.clone() };
        node.capacity_bytes = self.capacity.0;
        node.lease_ttl = Duration::from_millis(self.lease_ms);
        Ok(node)
    }
}
