//! The table `[broker]`.

use crate::listeners::{ClientPorts, PortSettings};
use crate::log_format::LogFormat;
use crate::{compaction, failure, metadata};
use anyhow::Context as _;
use geminga_bookie_client::grpc;
use geminga_bookie_client::grpc::link::MutualTls;
use geminga_bookie_client::quorum::{ENSEMBLE_MAX, QuorumSpec};
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_broker::AdvertisedListeners;
use geminga_common::config::ByteSize;
use geminga_common::error::{Code, Coded as _};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// Settings of `broker`, table `[broker]` of the configuration file.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)] // `deny_unknown_fields` excludes `flatten`; the loader rejects unknown keys
#[schemars(!default)]
pub(crate) struct Config {
    /// Name of the cluster. All brokers and bookies must use the same name. It is part of every metadata key,
    /// so it must never change. It overrides `service.cluster`.
    #[serde(deserialize_with = "geminga_common::names::deserialize_cluster")]
    pub(crate) cluster: String,
    /// Address to listen on. A non-loopback address needs either `insecure`, or TLS and authentication with
    /// `plain_ports = false`.
    pub(crate) bind: IpAddr,
    /// Host name or address that clients and other brokers connect to. If empty, `bind` is used. Required if
    /// `bind` is `0.0.0.0` or `::`.
    pub(crate) advertised_host: String,
    #[serde(flatten)]
    pub(crate) ports: PortSettings,
    /// Port for other brokers. It uses mutual TLS if `tls.cluster_ca_file` is set. 0 picks a free port.
    pub(crate) link_port: u16,
    /// Tell clients to stay on the address by which they came, such as a load balancer. Their connections and
    /// admin requests are then relayed to the topic's owner.
    pub(crate) relay: bool,
    /// Further URLs of this broker, for clients that set a listener name. Each entry has the form
    /// `name:scheme://host:port`, with the scheme `pulsar`, `pulsar+ssl`, `http` or `https`. No port is opened.
    pub(crate) advertised_listeners: Vec<String>,
    /// Availability zone, at most 255 bytes. Namespaces can prefer one, and the bytes to nodes in other zones are counted.
    pub(crate) zone: String,
    /// Log filter: a level, or directives such as `info,geminga_broker=debug`.
    pub(crate) log: String,
    /// Format of the log: `text`, or `json` for one JSON object per line.
    pub(crate) log_format: LogFormat,
    /// URL of an OpenTelemetry collector that takes traces over OTLP/HTTP, such as `http://collector:4318`. If
    /// empty, `OTEL_EXPORTER_OTLP_ENDPOINT` is used. Without either, tracing is off.
    pub(crate) otlp_endpoint: String,
    /// Allow a non-loopback `bind` address, without TLS and authentication, or with plain ports.
    pub(crate) insecure: bool,
    /// Threads that serve connections and topics, at most 256. 0 uses half of the cores.
    pub(crate) threads: usize,
    /// Connections that carry adds to each bookie, at most 16. 0 uses one for every two threads, and at most 8.
    bookie_connections: usize,
    /// The connection to etcd.
    pub(crate) metadata: metadata::Settings,
    /// Compaction of etcd's history.
    pub(crate) etcd_compaction: compaction::Settings,
    /// TTL of the broker's etcd lease in milliseconds, 3000 to 120000, and at least three times
    /// `metadata.call_timeout_ms`. A shorter lease detects a crash sooner, but also expires during shorter
    /// stalls.
    pub(crate) lease_ms: u64,
    /// Milliseconds after a bookie's lease ends before open ledgers replace it, 0 to 600000. With a short
    /// time, every bookie restart causes ensemble changes. With a long time, idle topics stay
    /// under-replicated for longer. Active topics detect the failure from their own writes.
    pub(crate) bookie_grace_ms: u64,
    /// Ensemble size, write quorum and ack quorum of new ledgers without a persistence policy. With fewer
    /// bookies than the ensemble size, ledgers are under-replicated and are repaired later. With fewer than the
    /// ack quorum, no message is acknowledged.
    pub(crate) quorum: String,
    /// Milliseconds that a bookie may be unreachable before its ledgers are re-replicated, 1000 to 86400000.
    /// A short time causes needless copying when a bookie restarts. A long time leaves ledgers
    /// under-replicated for longer.
    pub(crate) repair_after_ms: u64,
    /// Bytes per second, for the whole cluster, at which closed ledgers move from nearly full bookies to bookies with
    /// space. 0 turns that off.
    pub(crate) rebalance_rate: ByteSize,
    /// TLS certificates, as PEM files. Changed files are reloaded within seconds.
    pub(crate) tls: geminga_common::tls::Settings,
    /// Authentication and authorization. Setting any key turns both on. Changed files are reloaded within seconds.
    pub(crate) auth: geminga_broker::auth::Config,
    /// Tiered storage. Offloading is disabled unless `url` is set.
    pub(crate) offload: geminga_offload::Config,
    /// Settings for topics and connections.
    pub(crate) service: geminga_broker::Config,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster: "standalone".to_owned(),
            bind: IpAddr::from([127, 0, 0, 1]),
            advertised_host: String::new(),
            ports: PortSettings::default(),
            link_port: 0,
            relay: false,
            advertised_listeners: Vec::new(),
            zone: String::new(),
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            otlp_endpoint: String::new(),
            insecure: false,
            threads: 0,
            bookie_connections: 0,
            metadata: metadata::Settings::default(),
            etcd_compaction: compaction::Settings::default(),
            lease_ms: 10_000,
            bookie_grace_ms: 5_000,
            quorum: "3/3/2".to_owned(),
            repair_after_ms: 600_000,
            rebalance_rate: ByteSize::mib(32),
            tls: Default::default(),
            auth: Default::default(),
            offload: geminga_offload::Config::default(),
            service: geminga_broker::Config::default(),
        }
    }
}

impl Config {
    pub(crate) fn client_ports(&self) -> ClientPorts<'_> {
        ClientPorts {
            table: "broker",
            bind: self.bind,
            advertised_host: &self.advertised_host,
            insecure: self.insecure,
            ports: &self.ports,
            tls: &self.tls,
            auth: &self.auth,
        }
    }

    pub(crate) fn advertised_listeners(&self) -> anyhow::Result<AdvertisedListeners> {
        AdvertisedListeners::parse(&self.advertised_listeners).map_err(|reason| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[broker] advertised_listeners: {reason}"))
        })
    }

    pub(crate) fn absence_timeouts(&self) -> AbsenceTimeouts {
        let [grace, repair_after] = [self.bookie_grace_ms, self.repair_after_ms].map(Duration::from_millis);
        AbsenceTimeouts { grace, repair_after }
    }

    pub(crate) fn bookie_client(&self, name: &str) -> anyhow::Result<grpc::Config> {
        let tls = MutualTls::load(&self.tls).map_err(|error| failure::coded(error.code(), error))?;
        let mut config = grpc::Config { tls, ..grpc::Config::new(&self.cluster, name) };
        config.add_connections = match self.bookie_connections {
            0 => (crate::process::worker_threads(self.threads) / 2).clamp(1, 8),
            given => given,
        };
        // Leave room for cursor logs and recovery, which the publish budget does not cover.
        let from_producers = self.service.publish_budget.0 as usize + self.service.max_entry();
        config.window_bytes = config.window_bytes.max(from_producers + 2 * grpc::BACKLOG_BYTES);
        Ok(config)
    }

    pub(crate) fn quorum(&self) -> anyhow::Result<QuorumSpec> {
        let numbers: Option<Vec<u32>> = self.quorum.split('/').map(|part| part.trim().parse().ok()).collect();
        let spec = match numbers.as_deref() {
            Some([ensemble, write, ack]) => QuorumSpec::new(*ensemble, *write, *ack).ok(),
            _ => None,
        };
        spec.with_context(|| {
            format!(
                "GM-6004: quorum is `{}`; expected ensemble/write/ack, such as 3/3/2, with 1 <= ack <= write \
                 <= ensemble <= {ENSEMBLE_MAX}",
                self.quorum
            )
        })
    }

    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        self.quorum()?;
        self.advertised_listeners()?;
        self.etcd_compaction.validate()?;
        anyhow::ensure!(
            self.zone.len() <= 255,
            "GM-6004: zone has {} bytes; it may have 255",
            self.zone.len()
        );
        self.service.validate().map_err(|error| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[broker.service] {error}"))
        })?;
        self.offload.validate().map_err(|error| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[broker.offload] {error}"))
        })?;
        anyhow::ensure!(
            (1_000..=86_400_000).contains(&self.repair_after_ms),
            "GM-6004: repair_after_ms is {}; it must be 1000 to 86400000",
            self.repair_after_ms
        );
        anyhow::ensure!(
            (3_000..=120_000).contains(&self.lease_ms) && self.lease_ms >= 3 * self.metadata.call_timeout_ms,
            "GM-6004: lease_ms is {}; it must be 3000 to 120000 and at least three times \
             metadata.call_timeout_ms",
            self.lease_ms
        );
        anyhow::ensure!(
            self.bookie_grace_ms <= 600_000,
            "GM-6004: bookie_grace_ms is {}; it must be 0 to 600000",
            self.bookie_grace_ms
        );
        anyhow::ensure!(
            self.bookie_connections <= 16,
            "GM-6004: bookie_connections is {}; it must be 0 to 16",
            self.bookie_connections
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_key() {
        let refused = |config: Config| format!("{:#}", config.validate().unwrap_err());
        for quorum in ["3/2", "2/3/2", "a/b/c", "3/3/0", ""] {
            let config = Config { quorum: quorum.into(), ..Config::default() };
            assert!(refused(config).contains("quorum"), "{quorum}");
        }
        let lease = Config { lease_ms: 5_000, ..Config::default() };
        assert!(refused(lease).contains("lease_ms"));
        let grace = Config { bookie_grace_ms: 600_001, ..Config::default() };
        assert!(refused(grace).contains("bookie_grace_ms"));
        assert!(Config::default().validate().is_ok());
    }
}
