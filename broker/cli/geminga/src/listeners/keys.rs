//! The configuration keys of the protocols that are off by default, with their flags and help texts.

use geminga_broker::{ListenerSpec, Protocol};
use std::sync::LazyLock;

pub(super) const DEFAULT_NAMESPACE: &str = "public/default";

/// All keys, in the order of `--help`.
pub(crate) static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut keys = Vec::new();
    for protocol in Protocol::ALL {
        keys.push(Key::new(protocol, KeyKind::Port, protocol.port_key(false)));
        if !protocol.has_one_port() {
            keys.push(Key::new(protocol, KeyKind::TlsPort, protocol.port_key(true)));
        }
        // A shared namespace comes once, after the last of its ports.
        let namespace = protocol.namespace_key();
        keys.retain(|key| key.name != namespace);
        keys.push(Key::new(protocol, KeyKind::Namespace, &namespace));
    }
    keys
});

/// The usual port for TLS, if there is one.
fn usual_tls_port(protocol: Protocol) -> Option<u16> {
    match protocol {
        Protocol::Kafka => Some(9093),
        Protocol::Mqtt => Some(8883),
        Protocol::Amqp => Some(5671),
        Protocol::NsqHttp => Some(4152),
        Protocol::Nsq | Protocol::RocketMq | Protocol::Registry => None,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Port,
    TlsPort,
    Namespace,
}

pub(crate) struct Key {
    pub(crate) protocol: Protocol,
    pub(crate) kind: KeyKind,
    pub(super) name: String,
    flag: String,
    value_name: String,
}

impl Key {
    fn new(protocol: Protocol, kind: KeyKind, name: &str) -> Self {
        let value_name = if kind == KeyKind::Namespace { "tenant/namespace" } else { name }.to_uppercase();
        Self { protocol, kind, name: name.to_owned(), flag: name.replace('_', "-"), value_name }
    }

    /// The port that `all_protocols` gives this key, if the server has ports of its kind.
    pub(super) fn usual_port(&self, allows_plain: bool, has_certificate: bool) -> Option<u16> {
        match self.kind {
            // RocketMQ has the same usual port, and the HTTP port serves the registry too.
            _ if self.protocol == Protocol::Registry => None,
            KeyKind::Port => {
                (allows_plain || self.protocol.has_one_port()).then(|| self.protocol.spec().usual_port)
            }
            KeyKind::TlsPort => usual_tls_port(self.protocol).filter(|_| has_certificate),
            KeyKind::Namespace => None,
        }
    }

    /// The flag that sets this key. Its id is the key's name.
    pub(crate) fn flag(&'static self) -> clap::Arg {
        let flag =
            clap::Arg::new(&*self.name).long(&*self.flag).value_name(&*self.value_name).help(self.help());
        match self.kind {
            KeyKind::Port | KeyKind::TlsPort => flag.value_parser(clap::value_parser!(u16)),
            KeyKind::Namespace => flag,
        }
    }

    fn help(&self) -> String {
        let ListenerSpec { serves, usual_port, namespace_of, .. } = self.protocol.spec();
        let free = "0 picks a free port";
        match self.kind {
            KeyKind::Port => {
                let tls = if self.protocol.has_one_port() { " It also serves TLS." } else { "" };
                format!("Serve {serves} on this port, usually {usual_port}; {free}.{tls} Default: off")
            }
            KeyKind::TlsPort => {
                format!("Serve {serves} over TLS on this port; {free}. Needs `tls.cert_file`. Default: off")
            }
            KeyKind::Namespace => format!("The namespace of {namespace_of}. Default {DEFAULT_NAMESPACE}"),
        }
    }

    /// The text for `config print` and the configuration reference.
    pub(super) fn description(&self) -> String {
        let ListenerSpec { serves, usual_port, namespace_of, .. } = self.protocol.spec();
        let values = "0 picks a free port, and -1 opens none";
        match self.kind {
            KeyKind::Port => {
                let needs = match self.protocol.has_one_port() {
                    true => "Without `plain_ports`, its clients must use TLS",
                    false => "It needs `plain_ports`",
                };
                format!("Port of {serves}, usually {usual_port}. {values}. {needs}.")
            }
            KeyKind::TlsPort => format!("Port of {serves} over TLS. {values}. It needs `tls.cert_file`."),
            KeyKind::Namespace => format!("The namespace of {namespace_of}, as `tenant/namespace`."),
        }
    }
}
