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
    /// Adds other counts.
    pub fn add(&mut self, other: Self) {
        self.messages_in += other.messages_in;
        self.bytes_in += other.bytes_in;
        self.messages_out += other.messages_out;
        self.bytes_out += other.bytes_out;
        self.connections += other.connections;
    }
}

/// What a tenant has written to each storage class, and what that has cost in requests. The counters start when a broker starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct StorageActivity {
    /// Bytes published to persistent topics of the class `bookkeeper`.
    pub bookkeeper_bytes_in: u64,
    /// Bytes published to topics of the class `object`.
    pub object_bytes_in: u64,
    /// The tenant's share, by size, of the PUTs that the class `object` needs before it acknowledges.
    pub object_log_puts: u64,
    /// Requests for the tenant's offloaded ledgers, of both classes.
    pub offload_requests: u64,
    /// Bytes sent and received in those requests.
    pub offload_bytes: u64,
}

impl StorageActivity {
    /// Adds other counts.
    pub fn add(&mut self, other: Self) {
        self.bookkeeper_bytes_in += other.bookkeeper_bytes_in;
        self.object_bytes_in += other.object_bytes_in;
        self.object_log_puts += other.object_log_puts;
        self.offload_requests += other.offload_requests;
        self.offload_bytes += other.offload_bytes;
    }

    /// Whether all counts are zero.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
