//! The table `[standalone]`.

use crate::listeners::{ClientPorts, PortSettings};
use crate::log_format::LogFormat;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::path::PathBuf;

/// Settings of `standalone`, table `[standalone]` of the configuration file.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)] // `deny_unknown_fields` excludes `flatten`; the loader rejects unknown keys
#[schemars(!default)]
pub(crate) struct Config {
    /// Directory for all data. It is created if it is missing.
    pub(crate) data_dir: PathBuf,
    /// Address to listen on. A non-loopback address needs either `insecure`, or TLS and authentication with
    /// `plain_ports = false`.
    pub(crate) bind: IpAddr,
    /// Host name or address that clients connect to. If empty, `bind` is used. Required if `bind` is
    /// `0.0.0.0` or `::`.
    pub(crate) advertised_host: String,
    #[serde(flatten)]
    pub(crate) ports: PortSettings,
    /// Open the usual port of each protocol whose port is not set: without TLS if `plain_ports` is true, and with
    /// TLS if there is a certificate. A port that is set to -1 stays closed, and so does `registry_port`.
    pub(crate) all_protocols: bool,
    /// Turn on TLS and authentication, and make `plain_ports` false by default. A CA, a certificate and a
    /// token for the super user `admin` are generated in `data_dir`, unless `tls` and `auth` name other files.
    pub(crate) secure: bool,
    /// Log filter: a level, or directives such as `info,geminga_broker=debug`.
    pub(crate) log: String,
    /// Format of the log: `text`, or `json` for one JSON object per line.
    pub(crate) log_format: LogFormat,
    /// URL of an OpenTelemetry collector that takes traces over OTLP/HTTP, such as `http://collector:4318`. If
    /// empty, `OTEL_EXPORTER_OTLP_ENDPOINT` is used. Without either, tracing is off.
    pub(crate) otlp_endpoint: String,
    /// Allow a non-loopback `bind` address, without TLS and authentication, or with plain ports.
    pub(crate) insecure: bool,
    /// Start even if the store has lost files, in order to read the remaining data. To continue in normal
    /// operation, use `geminga admin accept-loss` instead. If false, the server refuses to start and changes
    /// nothing.
    ///
    /// Lost entries are reported as unreadable, never as absent, and topics that need them do not open. If a
    /// journal file, the manifest or an identity file is lost, the store accepts no more writes, and ignores
    /// the file if it is restored later. Rolled-back metadata is accepted permanently.
    pub(crate) serve_damaged: bool,
    /// Threads that serve connections and topics, at most 256. 0 uses half of the cores.
    pub(crate) threads: usize,
    /// Settings for topics and connections.
    pub(crate) broker: geminga_broker::Config,
    /// TLS certificates, as PEM files. Changed files are reloaded within seconds.
    pub(crate) tls: geminga_common::tls::Settings,
    /// Authentication and authorization. Setting any key turns both on. Changed files are reloaded within seconds.
    pub(crate) auth: geminga_broker::auth::Config,
    /// Tiered storage. Offloading is disabled unless `url` is set.
    pub(crate) offload: geminga_offload::Config,
    /// The bookie's storage engine.
    pub(crate) bookie: super::store::Settings,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("data"),
            bind: IpAddr::from([127, 0, 0, 1]),
            advertised_host: String::new(),
            ports: PortSettings::default(),
            all_protocols: false,
            secure: false,
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            otlp_endpoint: String::new(),
            insecure: false,
            serve_damaged: false,
            threads: 0,
            broker: geminga_broker::Config::default(),
            tls: Default::default(),
            auth: Default::default(),
            offload: geminga_offload::Config::default(),
            bookie: super::store::Settings::standalone(),
        }
    }
}

/// The configuration with the defaults of `secure`.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SecureConfig(pub(crate) Config);

impl Default for SecureConfig {
    fn default() -> Self {
        let mut config = Config::default();
        config.ports.plain_ports = false;
        Self(config)
    }
}

impl Config {
    pub(crate) fn client_ports(&self) -> ClientPorts<'_> {
        ClientPorts {
            table: "standalone",
            bind: self.bind,
            advertised_host: &self.advertised_host,
            insecure: self.insecure,
            ports: &self.ports,
            tls: &self.tls,
            auth: &self.auth,
        }
    }
}
