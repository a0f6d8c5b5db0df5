//! Client connections.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A client's connection. Unknown texts are empty.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Connection {
    /// Unique in the cluster.
    pub id: String,
    pub broker: String,
    pub protocol: String,
    /// The name that the client gave itself.
    pub client: String,
    /// The client library, or else the variant of the protocol.
    pub software: String,
    pub role: String,
    pub address: String,
    /// The namespaces in which it has worked.
    pub namespaces: Vec<String>,
    /// In milliseconds since 1970.
    pub connected_at: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Bytes per second from the client, during one second.
    pub throughput_in: f64,
    /// Bytes per second to the client.
    pub throughput_out: f64,
}

/// The busiest of the matching connections.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionList {
    /// The number of matching connections.
    pub total: u64,
    pub by_protocol: BTreeMap<String, u64>,
    pub connections: Vec<Connection>,
    /// The brokers whose connections are missing, each with the reason.
    pub unreachable_brokers: BTreeMap<String, String>,
}

impl ConnectionList {
    pub fn keep_busiest(&mut self, limit: usize) {
        let traffic = |it: &Connection| it.throughput_in + it.throughput_out;
        self.connections
            .sort_by(|a, b| traffic(b).total_cmp(&traffic(a)).then(a.connected_at.cmp(&b.connected_at)));
        self.connections.truncate(limit);
    }
}
