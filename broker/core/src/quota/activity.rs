//! The counters of a tenant's traffic and connections.

use serde::{Deserialize, Serialize};

/// A tenant's traffic and connections. The counters start when a broker starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct Activity {
    /// Messages published.
    #[serde(rename = "msgInCounter")]
    pub messages_in: u64,
    /// Bytes published.
    #[serde(rename = "bytesInCounter")]
    pub bytes_in: u64,
    /// Messages delivered.
    #[serde(rename = "msgOutCounter")]
    pub messages_out: u64,
    /// Bytes delivered.
    #[serde(rename = "bytesOutCounter")]
    pub bytes_out: u64,
    /// Client connections with a producer or a consumer in the tenant.
    pub connections: u64,
}

impl Activity {
    pub(crate) fn add(&mut self, other: Self) {
        self.messages_in += other.messages_in;
        self.bytes_in += other.bytes_in;
        self.messages_out += other.messages_out;
        self.bytes_out += other.bytes_out;
        self.connections += other.connections;
    }
}
