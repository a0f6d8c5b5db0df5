//! A broker's ports, and the URLs that it advertises for them.

use crate::protocol_ports::ProtocolPorts;
use geminga_broker_cluster::{Addresses, TlsUrls, authority};
use geminga_broker_rpc::Link;
use geminga_common::listener::Listener;
use geminga_common::tls::Acceptor;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use tokio::net::TcpListener;

/// A bound port for the Pulsar protocol and one for HTTP.
pub struct PortPair {
    /// The port of the Pulsar protocol.
    pub pulsar: TcpListener,
    /// The port of the REST API and metrics.
    pub http: TcpListener,
}

/// A broker's bound ports. At least one pair must be present.
pub struct Listeners {
    /// The ports without TLS.
    pub plain: Option<PortPair>,
    /// The ports with TLS.
    pub tls: Option<(PortPair, Acceptor)>,
    /// The port for other brokers. `None` in a standalone server.
    pub link: Option<(TcpListener, Link)>,
    /// The ports of the other protocols. Those with TLS use the certificate of `tls`.
    pub optional: Vec<ProtocolPorts>,
}

impl Listeners {
    /// Ports without TLS.
    #[must_use]
    pub fn plain(pulsar: TcpListener, http: TcpListener) -> Self {
        Self { plain: Some(PortPair { pulsar, http }), tls: None, link: None, optional: Vec::new() }
    }

    /// The URLs of the ports. A non-empty `advertised` replaces their host.
    pub fn addresses(&self, advertised: &str) -> io::Result<Addresses> {
        let urls = |ports: &PortPair, schemes: [&str; 2]| {
            let pulsar = ports.pulsar.local_addr()?;
            let http = ports.http.local_addr()?;
            io::Result::Ok((
                url(schemes[0], pulsar, advertised),
                url(schemes[1], http, advertised),
                pulsar.ip(),
            ))
        };
        let tls = self.tls.as_ref().map(|(ports, _)| urls(ports, ["pulsar+ssl", "https"])).transpose()?;
        let plain = self.plain.as_ref().map(|ports| urls(ports, ["pulsar", "http"])).transpose()?;
        let (pulsar, http, ip) =
            plain.or_else(|| tls.clone()).ok_or_else(|| io::Error::other("no port is open"))?;
        let tls = tls.map(|(pulsar, http, _)| TlsUrls { pulsar, http });
        let mut addresses =
            Addresses { pulsar, http, tls, loopback: ip.is_loopback(), ..Addresses::default() };
        for ports in &self.optional {
            (ports.protocol.spec().urls)(&mut addresses).extend(ports.urls());
        }
        Ok(addresses)
    }

    /// The listeners of the Pulsar protocol and those of HTTP.
    pub(crate) fn by_protocol(self) -> (Vec<Listener>, Vec<Listener>) {
        let pairs = self.plain.map(|ports| (ports, None)).into_iter();
        pairs
            .chain(self.tls.map(|(ports, tls)| (ports, Some(tls))))
            .map(|(ports, tls)| (Listener::new(ports.pulsar, tls.clone()), Listener::new(ports.http, tls)))
            .unzip()
    }
}

/// The `host:port` under which other brokers reach the link. A non-empty `advertised` replaces its host.
pub fn link_address(listener: &TcpListener, advertised: &str) -> io::Result<String> {
    Ok(authority(&url("link", listener.local_addr()?, advertised)).to_owned())
}

fn url(scheme: &str, address: SocketAddr, advertised: &str) -> String {
    match (advertised, advertised.parse::<Ipv6Addr>()) {
        ("", _) => format!("{scheme}://{address}"),
        (_, Ok(host)) => format!("{scheme}://[{host}]:{}", address.port()),
        (host, Err(_)) => format!("{scheme}://{host}:{}", address.port()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv6_host_is_put_in_brackets() {
        for (advertised, host) in [
            ("", "[::1]"),
            ("2001:db8::7", "[2001:db8::7]"),
            ("[2001:db8::7]", "[2001:db8::7]"),
            ("10.0.0.7", "10.0.0.7"),
            ("broker-7.example", "broker-7.example"),
        ] {
            assert_eq!(
                url("pulsar", "[::1]:6650".parse().unwrap(), advertised),
                format!("pulsar://{host}:6650")
            );
        }
    }
}
