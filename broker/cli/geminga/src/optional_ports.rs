//! The flags and ports of the protocols that are off by default.

use crate::process;
use geminga_broker::{Protocol, ProtocolPorts};
use geminga_common::names::NamespaceName;
use std::net::IpAddr;

/// The value of a port that is not opened.
pub(crate) const PORT_OFF: i32 = -1;

/// The flags that `standalone` and `broker` share.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ProtocolArgs {
    /// Serve the Kafka protocol on this port, usually 9092; 0 picks a free port. Default: off.
    #[arg(long)]
    kafka_port: Option<u16>,
    /// Serve the Kafka protocol over TLS on this port; 0 picks a free port. Needs `tls.cert_file`. Default: off.
    #[arg(long)]
    kafka_tls_port: Option<u16>,
    /// The namespace of Kafka clients that name none. Default public/default.
    #[arg(long, value_name = "TENANT/NAMESPACE")]
    kafka_namespace: Option<String>,
    /// Serve the MQTT protocol on this port, usually 1883; 0 picks a free port. Default: off.
    #[arg(long)]
    mqtt_port: Option<u16>,
    /// Serve the MQTT protocol over TLS on this port; 0 picks a free port. Needs `tls.cert_file`. Default: off.
    #[arg(long)]
    mqtt_tls_port: Option<u16>,
    /// The namespace of MQTT clients that name none. Default public/default.
    #[arg(long, value_name = "TENANT/NAMESPACE")]
    mqtt_namespace: Option<String>,
    /// Serve the AMQP protocol on this port, usually 5672; 0 picks a free port. Default: off.
    #[arg(long)]
    amqp_port: Option<u16>,
    /// Serve the AMQP protocol over TLS on this port; 0 picks a free port. Needs `tls.cert_file`. Default: off.
    #[arg(long)]
    amqp_tls_port: Option<u16>,
    /// The namespace of AMQP clients that name none. Default public/default.
    #[arg(long, value_name = "TENANT/NAMESPACE")]
    amqp_namespace: Option<String>,
    /// Serve the NSQ protocol on this port, usually 4150; 0 picks a free port. It also serves TLS. Default: off.
    #[arg(long)]
    nsq_port: Option<u16>,
    /// Serve the HTTP routes of nsqd and nsqlookupd on this port, usually 4151; 0 picks a free port. Default: off.
    #[arg(long)]
    nsq_http_port: Option<u16>,
    /// Serve NSQ's HTTP routes over TLS on this port; 0 picks a free port. Needs `tls.cert_file`. Default: off.
    #[arg(long)]
    nsq_https_port: Option<u16>,
    /// The namespace of all NSQ clients. Default public/default.
    #[arg(long, value_name = "TENANT/NAMESPACE")]
    nsq_namespace: Option<String>,
    /// Serve the RocketMQ 5 protocol on this port, usually 8081; 0 picks a free port. It also serves TLS.
    /// Default: off.
    #[arg(long)]
    rocketmq_port: Option<u16>,
    /// The namespace of RocketMQ clients that name none. Default public/default.
    #[arg(long, value_name = "TENANT/NAMESPACE")]
    rocketmq_namespace: Option<String>,
}

impl ProtocolArgs {
    /// The configuration keys that the flags set.
    pub(crate) fn keys(&self) -> [(&'static str, Option<toml::Value>); 15] {
        let port = |port: Option<u16>| port.map(|port| i64::from(port).into());
        [
            ("kafka_port", port(self.kafka_port)),
            ("kafka_tls_port", port(self.kafka_tls_port)),
            ("kafka_namespace", self.kafka_namespace.clone().map(Into::into)),
            ("mqtt_port", port(self.mqtt_port)),
            ("mqtt_tls_port", port(self.mqtt_tls_port)),
            ("mqtt_namespace", self.mqtt_namespace.clone().map(Into::into)),
            ("amqp_port", port(self.amqp_port)),
            ("amqp_tls_port", port(self.amqp_tls_port)),
            ("amqp_namespace", self.amqp_namespace.clone().map(Into::into)),
            ("nsq_port", port(self.nsq_port)),
            ("nsq_http_port", port(self.nsq_http_port)),
            ("nsq_https_port", port(self.nsq_https_port)),
            ("nsq_namespace", self.nsq_namespace.clone().map(Into::into)),
            ("rocketmq_port", port(self.rocketmq_port)),
            ("rocketmq_namespace", self.rocketmq_namespace.clone().map(Into::into)),
        ]
    }
}

/// The [`OptionalPorts`] of a role's configuration. The roles have the same keys in different structs.
macro_rules! all_of {
    ($config:expr) => {{
        use geminga_broker::Protocol::{Amqp, Kafka, Mqtt, Nsq, NsqHttp, RocketMq};
        use $crate::optional_ports::{OptionalPorts, PORT_OFF};
        let keys = $config;
        [
            OptionalPorts::new(Kafka, keys.kafka_port, keys.kafka_tls_port, &keys.kafka_namespace),
            OptionalPorts::new(Mqtt, keys.mqtt_port, keys.mqtt_tls_port, &keys.mqtt_namespace),
            OptionalPorts::new(Amqp, keys.amqp_port, keys.amqp_tls_port, &keys.amqp_namespace),
            OptionalPorts::new(Nsq, keys.nsq_port, PORT_OFF, &keys.nsq_namespace),
            OptionalPorts::new(NsqHttp, keys.nsq_http_port, keys.nsq_https_port, &keys.nsq_namespace),
            OptionalPorts::new(RocketMq, keys.rocketmq_port, PORT_OFF, &keys.rocketmq_namespace),
        ]
    }};
}
pub(crate) use all_of;

/// The configuration keys of one protocol.
pub(crate) struct OptionalPorts<'a> {
    protocol: Protocol,
    plain: i32,
    tls: i32,
    namespace: &'a str,
}

impl<'a> OptionalPorts<'a> {
    pub(crate) fn new(protocol: Protocol, plain: i32, tls: i32, namespace: &'a str) -> Self {
        Self { protocol, plain, tls, namespace }
    }

    pub(crate) fn validate(&self, allows_plain: bool, has_certificate: bool) -> Result<(), String> {
        let name = self.protocol.name();
        NamespaceName::parse(self.namespace).map_err(|error| format!("{name}_namespace: {error}"))?;
        let [plain_key, tls_key] = [false, true].map(|has_tls| self.protocol.port_key(has_tls));
        for (key, port) in [(&plain_key, self.plain), (&tls_key, self.tls)] {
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
    pub(crate) async fn listen(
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
