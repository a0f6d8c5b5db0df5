//! One description for each listener that is off by default.
//!
//! The flags, configuration keys, help texts and ready line of `standalone`, `broker` and `cluster up` are derived
//! from it. All listeners share the server's certificate, and log their clients in with the core's `WatchedLogin`.
//! To add a protocol, describe it here and start its server in `broker.rs`.

use geminga_broker_cluster::Addresses;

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
    /// RocketMQ's gRPC and Remoting.
    RocketMq,
    /// The Schema Registry, at the root of the URL.
    Registry,
}

/// Describes the listener of a [`Protocol`].
pub struct ListenerSpec {
    /// Listeners with the same name share the key `NAME_namespace`.
    name: &'static str,
    /// Completes "Port of" in help texts.
    pub serves: &'static str,
    /// The port that the protocol's clients use by default.
    pub usual_port: u16,
    plain: PortNames,
    /// `None` if the plain port also serves TLS.
    tls: Option<PortNames>,
    /// Completes "The namespace of" in help texts.
    pub namespace_of: &'static str,
    /// The field that advertises the open ports.
    pub(crate) urls: fn(&mut Addresses) -> &mut Vec<String>,
}

/// The configuration key and the URL scheme of a port.
struct PortNames {
    key: &'static str,
    scheme: &'static str,
}

const KAFKA: ListenerSpec = ListenerSpec {
    name: "kafka",
    serves: "the Kafka protocol",
    usual_port: 9092,
    plain: PortNames { key: "kafka_port", scheme: "kafka" },
    tls: Some(PortNames { key: "kafka_tls_port", scheme: "kafka+ssl" }),
    namespace_of: "Kafka clients that name none",
    urls: |addresses| &mut addresses.kafka,
};

const MQTT: ListenerSpec = ListenerSpec {
    name: "mqtt",
    serves: "the MQTT protocol",
    usual_port: 1883,
    plain: PortNames { key: "mqtt_port", scheme: "mqtt" },
    tls: Some(PortNames { key: "mqtt_tls_port", scheme: "mqtts" }),
    namespace_of: "MQTT clients that name none",
    urls: |addresses| &mut addresses.mqtt,
};

const AMQP: ListenerSpec = ListenerSpec {
    name: "amqp",
    serves: "the AMQP protocol",
    usual_port: 5672,
    plain: PortNames { key: "amqp_port", scheme: "amqp" },
    tls: Some(PortNames { key: "amqp_tls_port", scheme: "amqps" }),
    namespace_of: "AMQP clients that name none",
    urls: |addresses| &mut addresses.amqp,
};

const NSQ: ListenerSpec = ListenerSpec {
    name: "nsq",
    serves: "the NSQ protocol",
    usual_port: 4150,
    plain: PortNames { key: "nsq_port", scheme: "nsq" },
    tls: None,
    namespace_of: "all NSQ clients",
    urls: |addresses| &mut addresses.nsq,
};

const NSQ_HTTP: ListenerSpec = ListenerSpec {
    serves: "the HTTP routes of nsqd and nsqlookupd",
    usual_port: 4151,
    plain: PortNames { key: "nsq_http_port", scheme: "nsq+http" },
    tls: Some(PortNames { key: "nsq_https_port", scheme: "nsq+https" }),
    urls: |addresses| &mut addresses.nsq_http,
    ..NSQ
};

const ROCKETMQ: ListenerSpec = ListenerSpec {
    name: "rocketmq",
    serves: "RocketMQ's gRPC and Remoting protocols",
    usual_port: 8081,
    plain: PortNames { key: "rocketmq_port", scheme: "rocketmq" },
    tls: None,
    namespace_of: "RocketMQ clients that name none",
    urls: |addresses| &mut addresses.rocketmq,
};

const REGISTRY: ListenerSpec = ListenerSpec {
    name: "registry",
    serves: "the Schema Registry without a path",
    usual_port: 8081,
    plain: PortNames { key: "registry_port", scheme: "registry+http" },
    tls: Some(PortNames { key: "registry_tls_port", scheme: "registry+https" }),
    namespace_of: "the registry port's clients that name none",
    urls: |addresses| &mut addresses.registry,
};

impl Protocol {
    /// All of them, in the order of the ready line.
    pub const ALL: [Self; 7] =
        [Self::Kafka, Self::Mqtt, Self::Amqp, Self::Nsq, Self::NsqHttp, Self::RocketMq, Self::Registry];

    /// The description of its listener.
    #[must_use]
    pub fn spec(self) -> &'static ListenerSpec {
        match self {
            Self::Kafka => &KAFKA,
            Self::Mqtt => &MQTT,
            Self::Amqp => &AMQP,
            Self::Nsq => &NSQ,
            Self::NsqHttp => &NSQ_HTTP,
            Self::RocketMq => &ROCKETMQ,
            Self::Registry => &REGISTRY,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.spec().name
    }

    /// Whether one port serves clients with and without TLS.
    #[must_use]
    pub fn has_one_port(self) -> bool {
        self.spec().tls.is_none()
    }

    fn port(self, has_tls: bool) -> &'static PortNames {
        self.spec().tls.as_ref().filter(|_| has_tls).unwrap_or(&self.spec().plain)
    }

    /// The configuration key of the port for clients with or without TLS.
    #[must_use]
    pub fn port_key(self, has_tls: bool) -> &'static str {
        self.port(has_tls).key
    }

    /// The flag that sets [`Self::port_key`].
    #[must_use]
    pub fn port_flag(self, has_tls: bool) -> String {
        format!("--{}", self.port_key(has_tls).replace('_', "-"))
    }

    /// The configuration key of its clients' namespace.
    #[must_use]
    pub fn namespace_key(self) -> String {
        format!("{}_namespace", self.name())
    }

    /// The scheme of its URLs.
    #[must_use]
    pub fn scheme(self, has_tls: bool) -> &'static str {
        self.port(has_tls).scheme
    }

    /// The URLs of all these protocols, in the order of [`Self::ALL`].
    #[must_use]
    pub fn all_urls(mut addresses: Addresses) -> Vec<String> {
        Self::ALL.map(|protocol| std::mem::take((protocol.spec().urls)(&mut addresses))).concat()
    }
}
