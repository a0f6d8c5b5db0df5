//! Checks and binds the ports of a protocol that is off by default.

use crate::process;
use geminga_broker::{Protocol, ProtocolPorts};
use geminga_common::names::NamespaceName;
use std::net::IpAddr;

/// The value of a port that is not opened.
pub(super) const PORT_OFF: i32 = -1;

/// The configuration keys of one protocol.
pub(super) struct OptionalPorts<'a> {
    pub(super) protocol: Protocol,
    pub(super) plain: i32,
    pub(super) tls: i32,
    pub(super) namespace: &'a str,
}

impl OptionalPorts<'_> {
    pub(super) fn validate(&self, allows_plain: bool, has_certificate: bool) -> Result<(), String> {
        let key = self.protocol.namespace_key();
        NamespaceName::parse(self.namespace).map_err(|error| format!("{key}: {error}"))?;
        let [plain_key, tls_key] = [false, true].map(|has_tls| self.protocol.port_key(has_tls));
        for (key, port) in [(plain_key, self.plain), (tls_key, self.tls)] {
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
        Ok(())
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
        let bind = async |port: i32| match u16::try_from(port) {
            Ok(port) => process::listen(ip, port).await.map(Some),
            Err(_) => Ok(None),
        };
        let (plain, tls) = (bind(self.plain).await?, bind(self.tls).await?);
        let namespace = NamespaceName::parse(self.namespace)?;
        Ok(Some(ProtocolPorts::new(self.protocol, plain, tls, advertised_host, namespace)?))
    }
}
