//! Checks and binds the ports of a protocol that is off by default.

use crate::process;
use geminga_broker::{NamedListener, Protocol, ProtocolPorts};
use geminga_common::names::NamespaceName;
use std::net::IpAddr;

/// The value of a port that is not opened.
pub(super) const PORT_OFF: i32 = -1;

/// The key of RocketMQ's second port.
pub(super) const NAME_SERVER_KEY: &str = "rocketmq_name_server_port";

/// The configuration keys of one protocol.
pub(super) struct OptionalPorts<'a> {
    pub(super) protocol: Protocol,
    pub(super) plain: i32,
    pub(super) tls: i32,
    /// The value of [`NAME_SERVER_KEY`].
    pub(super) name_server: i32,
    pub(super) namespace: &'a str,
    pub(super) named: &'a [String],
    /// Replaces the advertised host and port, unless it is empty.
    pub(super) address: &'a str,
}

impl OptionalPorts<'_> {
    fn named(&self) -> Result<Vec<NamedListener>, String> {
        self.named
            .iter()
            .map(|entry| entry.parse().map_err(|reason| format!("kafka_listeners: {reason}")))
            .collect()
    }

    fn address(&self) -> Result<Option<(&str, u16)>, String> {
        let parse = || {
            let (host, port) = self.address.rsplit_once(':')?;
            let is_host = !host.is_empty()
                && host.chars().all(|it| it.is_ascii_alphanumeric() || "._-:[]".contains(it));
            Some((host, port.parse().ok().filter(|port| is_host && *port > 0)?))
        };
        match parse() {
            None if !self.address.is_empty() => Err("rocketmq_address must be HOST:PORT".to_owned()),
            Some(_) if self.plain == PORT_OFF => Err("rocketmq_address also needs rocketmq_port".to_owned()),
            address => Ok(address),
        }
    }

    fn validate_named(&self, allows_plain: bool, has_certificate: bool) -> Result<(), String> {
        let all = self.named()?;
        for (nth, NamedListener { name, has_tls, .. }) in all.iter().enumerate() {
            let problem = match has_tls {
                _ if all[..nth].iter().any(|it| it.name == *name) => "is given more than once",
                _ if [self.plain, self.tls] == [PORT_OFF; 2] => "also needs kafka_port or kafka_tls_port",
                true if !has_certificate => "needs a certificate. Set tls.cert_file and tls.key_file",
                false if !allows_plain => "has no TLS, but the ports without TLS are off. Use kafka+ssl",
                _ => continue,
            };
            return Err(format!("kafka_listeners: `{name}` {problem}"));
        }
        Ok(())
    }

    pub(super) fn validate(&self, allows_plain: bool, has_certificate: bool) -> Result<(), String> {
        let key = self.protocol.namespace_key();
        NamespaceName::parse(self.namespace).map_err(|error| format!("{key}: {error}"))?;
        let [plain_key, tls_key] = [false, true].map(|has_tls| self.protocol.port_key(has_tls));
        for (key, port) in [(plain_key, self.plain), (tls_key, self.tls), (NAME_SERVER_KEY, self.name_server)]
        {
            if port != PORT_OFF && u16::try_from(port).is_err() {
                return Err(format!("{key} is {port}; it must be 0 to 65535, or -1 for no port"));
            }
        }
        if self.plain != PORT_OFF && !allows_plain && !self.protocol.has_one_port() {
            let flag = self.protocol.port_flag(true);
            return Err(format!("{plain_key} is set, but the ports without TLS are off. Pass {flag}"));
        }
        if self.tls != PORT_OFF && !has_certificate {
            return Err(format!("{tls_key} needs a certificate. Set tls.cert_file and tls.key_file"));
        }
        if self.name_server != PORT_OFF && self.plain == PORT_OFF {
            return Err(format!("{NAME_SERVER_KEY} also needs {plain_key}"));
        }
        self.address()?;
        self.validate_named(allows_plain, has_certificate)
    }

    /// Binds the ports. `None` if both are off.
    pub(super) async fn listen(
        &self,
        ip: IpAddr,
        advertised_host: &str,
    ) -> anyhow::Result<Option<ProtocolPorts>> {
        if [self.plain, self.tls] == [PORT_OFF; 2] {
            return Ok(None);
        }
        // With `all_protocols`, the user has not named the port, so the error names its flag.
        let bind = async |port: i32, has_tls: bool| match u16::try_from(port) {
            Ok(port) => process::listen(ip, port).await.map(Some).map_err(|error| {
                let text = format!("{error}. {} sets this port", self.protocol.port_flag(has_tls));
                error.context(text)
            }),
            Err(_) => Ok(None),
        };
        let plain = bind(self.plain, false).await?;
        let tls = bind(self.tls, true).await?;
        let namespace = NamespaceName::parse(self.namespace)?;
        let mut ports = ProtocolPorts::new(self.protocol, plain, tls, advertised_host, namespace)?;
        if let Some((host, port)) = self.address().map_err(anyhow::Error::msg)? {
            ports.advertise(host, port);
        }
        if let Ok(port) = u16::try_from(self.name_server) {
            let named = |error| anyhow::anyhow!("{error}. The key {NAME_SERVER_KEY} sets this port");
            ports.add_alias(process::listen(ip, port).await.map_err(named)?);
        }
        for listener in self.named().map_err(anyhow::Error::msg)? {
            ports.add_named(process::listen(ip, listener.bind_port).await?, listener);
        }
        Ok(Some(ports))
    }
}
