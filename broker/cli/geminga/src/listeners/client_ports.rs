//! The ports that a broker or a standalone server opens for clients, and their TLS and authentication.

use super::settings::{HTTPS_PORT, PULSAR_TLS_PORT, PortSettings};
use crate::{failure, process};
use geminga_broker::{Addresses, Listeners, PortPair, Protocol, Security};
use geminga_common::clock::Clock;
use geminga_common::error::{Code, Coded as _};
use geminga_common::tls::{self, Acceptor, ClientAuth};
use std::net::IpAddr;
use std::sync::Arc;

/// The keys of a role's configuration that concern the ports for clients.
pub(crate) struct ClientPorts<'a> {
    /// The role's table, for error messages.
    pub(crate) table: &'static str,
    pub(crate) bind: IpAddr,
    pub(crate) advertised_host: &'a str,
    pub(crate) insecure: bool,
    pub(crate) ports: &'a PortSettings,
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
            && (self.ports.plain().is_none() || self.ports.secure() != [PULSAR_TLS_PORT, HTTPS_PORT])
        {
            let reason = "pulsar_tls_port, https_port and plain_ports = false need a certificate. Set tls.cert_file \
                          and tls.key_file";
            return Err(invalid("", reason));
        }
        for ports in &self.ports.optional() {
            ports
                .validate(self.ports.plain().is_some(), self.tls.server().is_some())
                .map_err(|reason| invalid("", &reason))?;
        }
        let gap = match (self.auth.is_enabled(), self.ports.plain()) {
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
        let mut listeners = Listeners { plain: None, tls: None, link: None, optional: Vec::new() };
        for ports in &self.ports.optional() {
            listeners.optional.extend(ports.listen(self.bind, self.advertised_host).await?);
        }
        if let Some(ports) = self.ports.plain() {
            listeners.plain = Some(bind(ports).await?);
        }
        if let Some(own) = self.tls.server() {
            let acceptor = Acceptor::load(&own, &self.tls.client_auth(), &[]);
            let acceptor = acceptor.map_err(|error| failure::coded(error.code(), error))?;
            listeners.tls = Some((bind(self.ports.secure()).await?, acceptor));
        }
        let addresses = listeners.addresses(self.advertised_host)?;
        Ok((listeners, addresses))
    }
}

/// The ready line: the Pulsar and HTTP URLs, their TLS URLs if both kinds of port are open, `storage`, and the
/// URLs of the other protocols.
pub(crate) fn ready_line(addresses: &Addresses, storage: std::fmt::Arguments<'_>) -> String {
    let Addresses { pulsar, http, tls, .. } = addresses;
    let urls = match tls {
        Some(tls) if tls.pulsar != *pulsar => format!("{pulsar} {http} {} {}", tls.pulsar, tls.http),
        _ => format!("{pulsar} {http}"),
    };
    Protocol::all_urls(addresses.clone())
        .iter()
        .fold(format!("{urls} {storage}"), |line, url| format!("{line} {url}"))
}
