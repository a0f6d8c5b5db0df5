//! The ports of the protocols that are off by default.

use geminga_broker_core::topology::{Endpoint, Endpoints};
use geminga_common::listener::Listener;
use geminga_common::names::NamespaceName;
use geminga_common::tls::Acceptor;
use std::io;
use tokio::net::TcpListener;

/// A protocol that is off by default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    /// Kafka.
    Kafka,
    /// MQTT 3.1.1 and 5.
    Mqtt,
    /// AMQP 0-9-1.
    Amqp,
    /// NSQ's TCP protocol.
    Nsq,
    /// NSQ's HTTP routes.
    NsqHttp,
    /// RocketMQ 5.
    RocketMq,
}

impl Protocol {
    /// All of them, in the order of the ready line.
    pub const ALL: [Self; 6] =
        [Self::Kafka, Self::Mqtt, Self::Amqp, Self::Nsq, Self::NsqHttp, Self::RocketMq];

    /// Its name in flags and configuration keys.
    #[must_use]
    pub fn name(self) -> &'static str {
        if self == Self::NsqHttp { "nsq" } else { self.scheme(false) }
    }

    /// Whether one port serves clients with and without TLS.
    #[must_use]
    pub fn has_one_port(self) -> bool {
        matches!(self, Self::Nsq | Self::RocketMq)
    }

    /// The configuration key of the port for clients with or without TLS.
    #[must_use]
    pub fn port_key(self, has_tls: bool) -> String {
        let kind = match (self, has_tls) {
            (Self::NsqHttp, false) => "_http",
            (Self::NsqHttp, true) => "_https",
            (_, true) if !self.has_one_port() => "_tls",
            _ => "",
        };
        format!("{}{kind}_port", self.name())
    }

    /// The flag that sets [`Self::port_key`].
    #[must_use]
    pub fn port_flag(self, has_tls: bool) -> String {
        format!("--{}", self.port_key(has_tls).replace('_', "-"))
    }

    /// The scheme of its URLs.
    #[must_use]
    pub fn scheme(self, has_tls: bool) -> &'static str {
        let (plain, tls) = match self {
            Self::Kafka => ("kafka", "kafka+ssl"),
            Self::Mqtt => ("mqtt", "mqtts"),
            Self::Amqp => ("amqp", "amqps"),
            Self::Nsq => ("nsq", "nsq"),
            Self::NsqHttp => ("nsq+http", "nsq+https"),
            Self::RocketMq => ("rocketmq", "rocketmq"),
        };
        if has_tls { tls } else { plain }
    }
}

/// The bound ports of one protocol.
pub struct ProtocolPorts {
    pub(crate) protocol: Protocol,
    /// Also serves TLS if the protocol has one port.
    plain: Option<TcpListener>,
    tls: Option<TcpListener>,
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
        Ok(Self { protocol, plain, tls, endpoints, namespace })
    }

    /// Takes the sockets. The one for TLS uses `acceptor`.
    pub(crate) fn take_listeners(&mut self, acceptor: Option<&Acceptor>) -> Vec<Listener> {
        let tls = self.tls.take().zip(acceptor).map(|(socket, tls)| Listener::new(socket, Some(tls.clone())));
        self.plain.take().map(Listener::from).into_iter().chain(tls).collect()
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
