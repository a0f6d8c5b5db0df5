//! Named listeners. A Kafka client cannot name a listener, so each has a port of its own.

use geminga_broker_cluster::split_listener;
use geminga_broker_gateway::topology::Endpoint;
use std::str::FromStr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A further Kafka port, whose clients are given other addresses. Its text is `NAME:SCHEME://HOST:PORT[?OPTIONS]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedListener {
    /// The name, which is the same on all brokers.
    pub name: String,
    /// The address under which clients reach the port.
    pub advertised: Endpoint,
    /// The port to open.
    pub bind_port: u16,
    /// Whether the scheme is `kafka+ssl`.
    pub has_tls: bool,
    /// The address leads to any broker, which passes each request on to the right one.
    pub relays: bool,
}

impl FromStr for NamedListener {
    type Err = String;

    fn from_str(entry: &str) -> Result<Self, String> {
        let invalid = |reason: &str| format!("`{entry}` {reason}");
        let (address, options) = entry.trim().split_once('?').unwrap_or((entry.trim(), ""));
        let (name, scheme, host, port) = split_listener(address)
            .ok_or_else(|| invalid("does not have the form name:scheme://host:port"))?;
        if !matches!(scheme, "kafka" | "kafka+ssl") {
            return Err(invalid("must use the scheme kafka or kafka+ssl"));
        }
        let advertised = Endpoint { host: host.to_owned(), port };
        let mut this = Self {
            name: name.to_owned(),
            advertised,
            bind_port: port,
            has_tls: scheme != "kafka",
            relays: false,
        };
        for option in options.split('&').filter(|it| !it.is_empty()) {
            match option.strip_prefix("bind=").map(str::parse) {
                Some(Ok(port @ 1..)) => this.bind_port = port,
                None if option == "relay" => this.relays = true,
                _ => return Err(invalid("may only have the options bind=PORT and relay")),
            }
        }
        Ok(this)
    }
}

/// How a client has reached this broker.
#[derive(Clone)]
pub(crate) enum Entrance {
    Plain,
    Tls,
    Named(Arc<NamedListener>),
    /// Through a broker that relays. The token is cancelled when it wants the current request answered at once.
    Relayed(CancellationToken),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_an_address_and_options() {
        let parsed: NamedListener = "out:kafka+ssl://[::1]:9?bind=8&relay".parse().unwrap();
        let advertised = Endpoint { host: "::1".into(), port: 9 };
        assert_eq!(
            parsed,
            NamedListener { name: "out".into(), advertised, bind_port: 8, has_tls: true, relays: true }
        );
        assert_eq!(
            "a:kafka://b:7".parse().map(|it: NamedListener| (it.bind_port, it.relays)),
            Ok((7, false))
        );
        for invalid in
            ["kafka://b:7", "a:pulsar://b:7", "a:kafka://b", "a:kafka://b:7?bind=0", "a:kafka://b:7?relay=no"]
        {
            assert!(invalid.parse::<NamedListener>().is_err(), "{invalid}");
        }
    }
}
