//! The ports of the protocols that are off by default.

use crate::protocol::Protocol;
use geminga_broker_gateway::topology::{Endpoint, Endpoints};
use geminga_broker_kafka::NamedListener;
use geminga_common::listener::Listener;
use geminga_common::names::NamespaceName;
use geminga_common::tls::Acceptor;
use std::io;
use tokio::net::TcpListener;

/// The bound ports of one protocol.
pub struct ProtocolPorts {
    pub(crate) protocol: Protocol,
    /// Also serves TLS if the protocol has one port.
    plain: Option<TcpListener>,
    tls: Option<TcpListener>,
    /// Serves the same as `plain`, but is not advertised.
    alias: Option<TcpListener>,
    named: Vec<(TcpListener, NamedListener)>,
    pub(crate) endpoints: Endpoints,
    pub(crate) namespace: NamespaceName,
}

impl ProtocolPorts {
    /// Ports whose clients work in `namespace` by default. A non-empty `advertised` replaces their host.
    pub fn new(
        protocol: Protocol,
        plain: Option<TcpListener>,
        tls: Option<TcpListener>,
        advertised: &str,
        namespace: NamespaceName,
    ) -> io::Result<Self> {
        let endpoint = |socket: &TcpListener| {
            let address = socket.local_addr()?;
            let host = match advertised {
                "" => address.ip().to_string(),
                host => host.trim_matches(['[', ']']).to_owned(),
            };
            io::Result::Ok(Endpoint { host, port: address.port() })
        };
        let endpoints = Endpoints {
            plain: plain.as_ref().map(endpoint).transpose()?,
            tls: tls.as_ref().map(endpoint).transpose()?,
        };
        Ok(Self { protocol, plain, tls, alias: None, named: Vec::new(), endpoints, namespace })
    }

    /// Gives clients this address instead of the plain port's own.
    pub fn advertise(&mut self, host: &str, port: u16) {
        self.endpoints.plain = Some(Endpoint { host: host.trim_matches(['[', ']']).to_owned(), port });
    }

    /// Adds a second plain port, which is not advertised.
    pub fn add_alias(&mut self, socket: TcpListener) {
        self.alias = Some(socket);
    }

    /// Adds the port of a named Kafka listener.
    pub fn add_named(&mut self, socket: TcpListener, listener: NamedListener) {
        self.named.push((socket, listener));
    }

    /// Takes the sockets of the named listeners. Those for TLS use `acceptor`.
    pub(crate) fn take_named(&mut self, acceptor: Option<&Acceptor>) -> Vec<(NamedListener, Listener)> {
        let open = |(socket, named): (TcpListener, NamedListener)| {
            let tls = if named.has_tls { Some(acceptor?.clone()) } else { None };
            Some((named, Listener::new(socket, tls)))
        };
        self.named.drain(..).filter_map(open).collect()
    }

    /// Takes the sockets. The one for TLS uses `acceptor`.
    pub(crate) fn take_listeners(&mut self, acceptor: Option<&Acceptor>) -> Vec<Listener> {
        let tls = self.tls.take().zip(acceptor).map(|(socket, tls)| Listener::new(socket, Some(tls.clone())));
        self.plain.take().into_iter().chain(self.alias.take()).map(Listener::from).chain(tls).collect()
    }

    /// The URLs of the ports, the plain one first.
    pub(crate) fn urls(&self) -> Vec<String> {
        let ports = [
            (self.protocol.scheme(false), &self.endpoints.plain),
            (self.protocol.scheme(true), &self.endpoints.tls),
        ];
        ports
            .into_iter()
            .filter_map(|(scheme, endpoint)| Some(format!("{scheme}://{}", endpoint.as_ref()?)))
            .collect()
    }
}
