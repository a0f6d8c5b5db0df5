//! The URLs under which clients reach a broker.
//!
//! The ownership records have room for one pair of URLs only. A broker with TLS therefore also registers
//! `tls/{broker}` under its lease, as JSON: `{"pulsar":"pulsar+ssl://…","http":"https://…"}`.

use crate::AdvertisedListeners;
use crate::ownership::Member;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The URLs under which clients reach a broker.
#[derive(Clone, Debug, Default)]
pub struct Addresses {
    /// `pulsar://host:port`, or the TLS URL if the plain ports are off.
    pub pulsar: String,
    /// `http://host:port`, or the TLS URL if the plain ports are off.
    pub http: String,
    /// The URLs of the TLS ports, if TLS is on.
    pub tls: Option<TlsUrls>,
    /// The URLs of the Kafka ports.
    pub kafka: Vec<String>,
    /// The URLs of the MQTT ports.
    pub mqtt: Vec<String>,
    /// The URLs of the AMQP ports.
    pub amqp: Vec<String>,
    /// The URL of NSQ's TCP port.
    pub nsq: Vec<String>,
    /// The URLs of NSQ's HTTP ports.
    pub nsq_http: Vec<String>,
    /// The URL of the RocketMQ port.
    pub rocketmq: Vec<String>,
    /// The URLs of the registry's own ports.
    pub registry: Vec<String>,
    /// The broker listens on a loopback address.
    pub loopback: bool,
    /// Lookups tell clients to stay on the address by which they came.
    pub relay: bool,
    /// The URLs for clients that ask for a listener by name.
    pub listeners: AdvertisedListeners,
    /// The availability zone, or empty.
    pub zone: String,
}

/// The URLs of a broker's TLS ports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TlsUrls {
    /// `pulsar+ssl://host:port`.
    pub pulsar: String,
    /// `https://host:port`.
    pub http: String,
}

impl Addresses {
    /// The broker as a cluster member. Its id is the address of its Pulsar port.
    #[must_use]
    pub fn member(&self) -> Member {
        let id = authority(&self.pulsar).to_owned();
        Member { id, pulsar_url: self.pulsar.clone(), http_url: self.http.clone() }
    }
}

impl TlsUrls {
    /// Encodes the record that is stored under `tls/{broker}`.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("two strings are valid JSON").into()
    }
}

/// The `host:port` of a broker's URL.
#[must_use]
pub fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, authority)| authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_the_tls_urls_does_not_change() {
        let urls = TlsUrls { pulsar: "pulsar+ssl://a:1".into(), http: "https://a:2".into() };
        assert_eq!(urls.encode(), r#"{"pulsar":"pulsar+ssl://a:1","http":"https://a:2"}"#);
    }
}
