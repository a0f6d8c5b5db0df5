//! The configuration keys for ports that `standalone` and `broker` share.

use super::keys::{DEFAULT_NAMESPACE, KEYS, KeyKind};
use super::optional_ports::{NAME_SERVER_KEY, OptionalPorts, PORT_OFF};
use geminga_broker::Protocol;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

/// The default port of the Pulsar protocol over TLS.
pub(super) const PULSAR_TLS_PORT: u16 = 6651;
/// The default port of HTTPS.
pub(super) const HTTPS_PORT: u16 = 8443;
/// The usual port of RocketMQ's name server.
const NAME_SERVER_PORT: i32 = 9876;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub(crate) struct PortSettings {
    /// Port of the Pulsar protocol. 0 picks a free port.
    pulsar_port: u16,
    /// Port of the REST API and metrics. 0 picks a free port.
    http_port: u16,
    /// Port of the Pulsar protocol over TLS. It is opened if `tls.cert_file` is set. 0 picks a free port.
    pulsar_tls_port: u16,
    /// Port of the REST API and metrics over TLS. It is opened if `tls.cert_file` is set. 0 picks a free port.
    https_port: u16,
    /// Open `pulsar_port` and `http_port`, which do not use TLS.
    pub(crate) plain_ports: bool,
    /// Further Kafka ports, each as `NAME:kafka://HOST:PORT` or `NAME:kafka+ssl://HOST:PORT`. Their clients are given
    /// the addresses that all brokers have under that name. `?bind=PORT` opens another port than the advertised one.
    /// With `?relay`, the address may lead to any broker, such as a load balancer does.
    kafka_listeners: Vec<String>,
    /// The `HOST:PORT` that RocketMQ's Remoting clients are given in routes, such as a load balancer in front of all
    /// brokers. Empty means the advertised host with `rocketmq_port`.
    rocketmq_address: String,
    /// A second port that serves the same as `rocketmq_port`, for Remoting clients that expect a name server there,
    /// usually 9876. -1 opens none.
    rocketmq_name_server_port: i32,
    #[serde(flatten)]
    protocols: ProtocolSettings,
}

impl Default for PortSettings {
    fn default() -> Self {
        Self {
            pulsar_port: 6650,
            http_port: 8080,
            pulsar_tls_port: PULSAR_TLS_PORT,
            https_port: HTTPS_PORT,
            plain_ports: true,
            kafka_listeners: Vec::new(),
            rocketmq_address: String::new(),
            rocketmq_name_server_port: PORT_OFF,
            protocols: ProtocolSettings::default(),
        }
    }
}

impl PortSettings {
    /// The plain Pulsar port if it is open, and otherwise the one with TLS.
    pub(crate) fn pulsar(&self) -> u16 {
        self.plain().unwrap_or(self.secure())[0]
    }

    /// The Pulsar and HTTP ports without TLS, unless they are turned off.
    pub(super) fn plain(&self) -> Option<[u16; 2]> {
        self.plain_ports.then_some([self.pulsar_port, self.http_port])
    }

    /// The Pulsar and HTTP ports with TLS.
    pub(super) fn secure(&self) -> [u16; 2] {
        [self.pulsar_tls_port, self.https_port]
    }

    /// Gives each protocol its usual ports, except for the keys that the user has set.
    pub(crate) fn open_usual(
        &mut self,
        has_certificate: bool,
        is_set: &dyn Fn(&str) -> bool,
    ) -> Result<(), String> {
        let mut taken = self.protocols.ports.clone();
        if self.plain_ports {
            taken.extend([("pulsar_port", self.pulsar_port.into()), ("http_port", self.http_port.into())]);
        }
        if has_certificate {
            taken.extend([
                ("pulsar_tls_port", self.pulsar_tls_port.into()),
                ("https_port", self.https_port.into()),
            ]);
        }
        for key in &*KEYS {
            let Some(usual) = key.usual_port(self.plain_ports, has_certificate).map(i32::from) else {
                continue;
            };
            let name = &*key.name;
            if is_set(name) {
                if self.protocols.ports[name] == PORT_OFF {
                    tracing::warn!("{name} is set to -1, so all_protocols does not open port {usual}");
                }
            } else if let Some((other, _)) = taken.iter().find(|(_, port)| **port == usual) {
                let flag = key.protocol.port_flag(key.kind == KeyKind::TlsPort);
                return Err(format!(
                    "{other} is {usual}, which all_protocols needs for {name}. Pass {flag} with another port"
                ));
            } else {
                self.protocols.ports.insert(name, usual);
            }
        }
        let is_chosen = is_set(Protocol::RocketMq.port_key(false)) || is_set(NAME_SERVER_KEY);
        if !is_chosen && taken.values().all(|port| *port != NAME_SERVER_PORT) {
            self.rocketmq_name_server_port = NAME_SERVER_PORT;
        }
        Ok(())
    }

    pub(super) fn optional(&self) -> [OptionalPorts<'_>; Protocol::ALL.len()] {
        let ProtocolSettings { ports, namespaces } = &self.protocols;
        Protocol::ALL.map(|protocol| OptionalPorts {
            protocol,
            plain: ports[protocol.port_key(false)],
            tls: if protocol.has_one_port() { PORT_OFF } else { ports[protocol.port_key(true)] },
            name_server: if protocol == Protocol::RocketMq {
                self.rocketmq_name_server_port
            } else {
                PORT_OFF
            },
            namespace: &namespaces[&*protocol.namespace_key()],
            named: if protocol == Protocol::Kafka { &self.kafka_listeners } else { &[] },
            address: if protocol == Protocol::RocketMq { &self.rocketmq_address } else { "" },
        })
    }
}

/// The value of each of [`KEYS`].
#[derive(Clone, Debug, Serialize)]
struct ProtocolSettings {
    #[serde(flatten)]
    ports: BTreeMap<&'static str, i32>,
    #[serde(flatten)]
    namespaces: BTreeMap<&'static str, String>,
}

impl Default for ProtocolSettings {
    fn default() -> Self {
        let mut ports = BTreeMap::new();
        let mut namespaces = BTreeMap::new();
        for key in &*KEYS {
            if key.kind == KeyKind::Namespace {
                namespaces.insert(&*key.name, DEFAULT_NAMESPACE.to_owned());
            } else {
                ports.insert(&*key.name, PORT_OFF);
            }
        }
        Self { ports, namespaces }
    }
}

impl<'de> Deserialize<'de> for ProtocolSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for ProtocolSettings {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut table: A) -> Result<Self, A::Error> {
        while let Some(key) = table.next_key::<String>()? {
            if let Some(port) = self.ports.get_mut(&*key) {
                *port = table.next_value()?;
            } else if let Some(namespace) = self.namespaces.get_mut(&*key) {
                *namespace = table.next_value()?;
            } else {
                return Err(A::Error::custom(format_args!("unknown field `{key}`")));
            }
        }
        Ok(self)
    }
}

/// Has only the descriptions. The reference takes the types from the defaults.
impl JsonSchema for ProtocolSettings {
    fn schema_name() -> Cow<'static, str> {
        "ProtocolSettings".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let mut properties = serde_json::Map::new();
        for key in &*KEYS {
            properties.insert(key.name.clone(), serde_json::json!({ "description": key.description() }));
        }
        json_schema!({ "type": "object", "properties": properties })
    }
}
