//! The ports that a broker or a standalone server opens for clients, and their TLS and authentication.

use crate::{failure, process};
use geminga_broker::{Addresses, KafkaPorts, Listeners, PortPair, Security};
use geminga_common::clock::Clock;
use geminga_common::error::{Code, Coded as _};
use geminga_common::names::NamespaceName;
use geminga_common::tls::{self, Acceptor, ClientAuth};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

/// The default port of the Pulsar protocol over TLS.
pub(crate) const PULSAR_TLS_PORT: u16 = 6651;
/// The default port of HTTPS.
pub(crate) const HTTPS_PORT: u16 = 8443;
/// The value of an optional port that is not opened.
pub(crate) const PORT_OFF: i32 = -1;

/// The flags for TLS ports that `standalone` and `broker` share.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct TlsPortArgs {
    /// Port of the Pulsar protocol over TLS; 0 picks a free port. Needs `tls.cert_file`. Default 6651.
    #[arg(long)]
    pub(crate) pulsar_tls_port: Option<u16>,
    /// Port of the REST API and metrics over TLS; 0 picks a free port. Needs `tls.cert_file`. Default 8443.
    #[arg(long)]
    pub(crate) https_port: Option<u16>,
    /// Open only the TLS ports.
    #[arg(long)]
    pub(crate) no_plain_ports: bool,
}

/// The flags for the Kafka protocol that `standalone` and `broker` share.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct KafkaArgs {
    /// Serve the Kafka protocol on this port, usually 9092; 0 picks a free port. Default: off.
    #[arg(long)]
    kafka_port: Option<u16>,
    /// Serve the Kafka protocol over TLS on this port; 0 picks a free port. Needs `tls.cert_file`. Default: off.
    #[arg(long)]
    kafka_tls_port: Option<u16>,
    /// The namespace of Kafka clients that name none. Default public/default.
    #[arg(long, value_name = "TENANT/NAMESPACE")]
    kafka_namespace: Option<String>,
}

impl KafkaArgs {
    /// The configuration keys that the flags set.
    pub(crate) fn keys(&self) -> [(&'static str, Option<toml::Value>); 3] {
        [
            ("kafka_port", self.kafka_port.map(|port| i64::from(port).into())),
            ("kafka_tls_port", self.kafka_tls_port.map(|port| i64::from(port).into())),
            ("kafka_namespace", self.kafka_namespace.clone().map(Into::into)),
        ]
    }
}

/// The keys of a role's configuration that concern the ports for clients.
pub(crate) struct ClientPorts<'a> {
    /// The role's table, for error messages.
    pub(crate) table: &'static str,
    pub(crate) bind: IpAddr,
    pub(crate) advertised_host: &'a str,
    pub(crate) insecure: bool,
    /// The Pulsar and HTTP ports without TLS, unless they are turned off.
    pub(crate) plain: Option<[u16; 2]>,
    /// The Pulsar and HTTP ports with TLS.
    pub(crate) secure: [u16; 2],
    /// The Kafka ports without and with TLS, or [`PORT_OFF`].
    pub(crate) kafka: [i32; 2],
    pub(crate) kafka_namespace: &'a str,
    pub(crate) tls: &'a tls::Settings,
    pub(crate) auth: &'a geminga_broker::auth::Config,
}

impl ClientPorts<'_> {
    /// Checks that the keys fit together, and that a public address is either protected or explicitly not.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        let table = self.table;
        let invalid = |suffix: &str, reason: &str| {
            failure::coded(Code::CONFIG_INVALID, format_args!("[{table}{suffix}] {reason}"))
        };
        self.tls.validate().map_err(|reason| invalid(".tls", &reason))?;
        self.auth.validate(self.verifies_certificates()).map_err(|reason| invalid(".auth", &reason))?;
        if self.tls.server().is_none()
            && (self.plain.is_none() || self.secure != [PULSAR_TLS_PORT, HTTPS_PORT])
        {
            let reason = "pulsar_tls_port, https_port and plain_ports = false need a certificate. Set tls.cert_file \
                          and tls.key_file";
            return Err(invalid("", reason));
        }
        self.validate_kafka().map_err(|reason| invalid("", &reason))?;
        let gap = match (self.auth.is_enabled(), self.plain) {
            (false, _) => Some("clients are not authenticated"),
            (true, Some(_)) => Some("the ports without TLS are open"),
            (true, None) => None,
        };
        if let Some(gap) = gap.filter(|_| !self.bind.is_loopback() && !self.insecure) {
            let text = format_args!(
                "{} is not a loopback address, and {gap}. Pass --insecure or bind to 127.0.0.1, or configure TLS \
                 and authentication and pass --no-plain-ports",
                self.bind
            );
            return Err(failure::coded(Code::INSECURE_BIND, text));
        }
        let setting = format!("'{table}.advertised_host' (--advertised-host)");
        process::check_advertised(self.bind, self.advertised_host, &setting)
    }

    fn validate_kafka(&self) -> Result<(), String> {
        NamespaceName::parse(self.kafka_namespace).map_err(|error| format!("kafka_namespace: {error}"))?;
        let [plain, tls] = self.kafka;
        for (key, port) in [("kafka_port", plain), ("kafka_tls_port", tls)] {
            if port != PORT_OFF && u16::try_from(port).is_err() {
                return Err(format!("{key} is {port}; it must be 0 to 65535, or -1 for no port"));
            }
        }
        if plain != PORT_OFF && self.plain.is_none() {
            return Err("kafka_port is set, but the ports without TLS are off. Pass --kafka-tls-port".into());
        }
        if tls != PORT_OFF && self.tls.server().is_none() {
            return Err("kafka_tls_port needs a certificate. Set tls.cert_file and tls.key_file".into());
        }
        Ok(())
    }

    async fn listen_kafka(&self) -> anyhow::Result<Option<KafkaPorts>> {
        if self.kafka == [PORT_OFF; 2] {
            return Ok(None);
        }
        let bind = async |port: i32| match u16::try_from(port) {
            Ok(port) => process::listen(self.bind, port).await.map(Some),
            Err(_) => Ok(None),
        };
        let (plain, tls) = (bind(self.kafka[0]).await?, bind(self.kafka[1]).await?);
        Ok(Some(KafkaPorts::new(
            plain,
            tls,
            self.advertised_host,
            NamespaceName::parse(self.kafka_namespace)?,
        )?))
    }

    fn verifies_certificates(&self) -> bool {
        self.tls.client_auth() != ClientAuth::None
    }

    /// Loads the keys and passwords. `None` if authentication is off.
    pub(crate) fn security(&self, clock: &Arc<dyn Clock>) -> anyhow::Result<Option<Security>> {
        if self.verifies_certificates() && !self.auth.is_enabled() {
            tracing::warn!(
                "tls.ca_file is set, but the table auth is empty, so every client that can connect may do \
                 everything. Set auth.super_users to turn authentication on"
            );
        }
        self.auth.load(clock.clone()).map_err(|error| failure::coded(error.code(), error))
    }

    /// Loads the certificate and binds the ports.
    pub(crate) async fn listen(&self) -> anyhow::Result<(Listeners, Addresses)> {
        let bind = async |[pulsar, http]: [u16; 2]| {
            let pulsar = process::listen(self.bind, pulsar).await?;
            anyhow::Ok(PortPair { pulsar, http: process::listen(self.bind, http).await? })
        };
        let mut listeners =
            Listeners { plain: None, tls: None, link: None, kafka: self.listen_kafka().await? };
        if let Some(ports) = self.plain {
            listeners.plain = Some(bind(ports).await?);
        }
        if let Some(own) = self.tls.server() {
            let acceptor = Acceptor::load(&own, &self.tls.client_auth(), &[]);
            let acceptor = acceptor.map_err(|error| failure::coded(error.code(), error))?;
            listeners.tls = Some((bind(self.secure).await?, acceptor));
        }
        let addresses = listeners.addresses(self.advertised_host)?;
        Ok((listeners, addresses))
    }
}

/// The ready line: the Pulsar and HTTP URLs, their TLS URLs if both kinds of port are open, `storage`, and the
/// Kafka URLs.
pub(crate) fn ready_line(addresses: &Addresses, storage: std::fmt::Arguments<'_>) -> String {
    let Addresses { pulsar, http, tls, kafka, .. } = addresses;
    let urls = match tls {
        Some(tls) if tls.pulsar != *pulsar => format!("{pulsar} {http} {} {}", tls.pulsar, tls.http),
        _ => format!("{pulsar} {http}"),
    };
    kafka.iter().fold(format!("{urls} {storage}"), |line, url| format!("{line} {url}"))
}

/// Refuses a configuration file that turns authentication on only for the `other` role. Otherwise a misplaced
/// table would leave this server open without notice.
pub(crate) fn check_auth_table(
    ports: &ClientPorts<'_>,
    other: &str,
    file: Option<&Path>,
) -> anyhow::Result<()> {
    let Some(file) = file.filter(|_| !ports.auth.is_enabled()) else { return Ok(()) };
    let tables: toml::Table = process::read_config(file)?.parse()?;
    let Some(auth) = tables.get(other).and_then(|role| role.get("auth")) else { return Ok(()) };
    if auth.clone().try_into().is_ok_and(|auth: geminga_broker::auth::Config| !auth.is_enabled()) {
        return Ok(());
    }
    let text = format_args!(
        "{} has [{other}.auth], but this server reads [{}.auth], so clients would not be authenticated. Rename \
         the table, or use a separate file",
        file.display(),
        ports.table
    );
    Err(failure::coded(Code::CONFIG_INVALID, text))
}
