//! The quotas and usage of tenants.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// The limits of a tenant. A limit that is absent and has no default is not enforced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct TenantQuota {
    /// Messages published per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_rate_in_msgs: Option<NonZeroU64>,
    /// Bytes published per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_rate_in_bytes: Option<NonZeroU64>,
    /// Messages delivered per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dispatch_rate_in_msgs: Option<NonZeroU64>,
    /// Bytes delivered per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dispatch_rate_in_bytes: Option<NonZeroU64>,
    /// Bytes on bookies or in the object store, without replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_storage_bytes: Option<NonZeroU64>,
    /// Topics, with each partition counted as one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_topics: Option<NonZeroU64>,
    /// Client connections with a producer or a consumer in the tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<NonZeroU64>,
    /// Namespaces. If it is absent, a tenant that was created at cluster level 8 may have 10000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_namespaces: Option<NonZeroU64>,
    /// Bytes of schemas, ACLs, users, policies and AMQP declarations. If it is absent, a tenant that was created at cluster
    /// level 8 may have 256 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_metadata_bytes: Option<NonZeroU64>,
}

/// The limits of a tenant's metadata that are in effect, whether they are set or defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MetadataLimits {
    /// The most namespaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_namespaces: Option<u64>,
    /// The most bytes of metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_metadata_bytes: Option<u64>,
}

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

/// What a tenant uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TenantUsage {
    /// Traffic and connections.
    #[serde(flatten)]
    pub activity: Activity,
    /// Bytes and requests by storage class.
    #[serde(flatten)]
    pub storage: StorageActivity,
    /// Bytes on bookies or in the object store, without replicas.
    pub storage_size: u64,
    /// The part of `storageSize` that is in the object store.
    pub offloaded_storage_size: u64,
    /// Topics, with each partition counted as one.
    pub topics: u64,
}

/// What a tenant uses, with its metadata.
#[derive(Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FullUsage {
    /// Traffic, storage and topics.
    #[serde(flatten)]
    pub usage: TenantUsage,
    /// Namespaces.
    #[serde(default)] // release 0.3 lacks it
    #[schemars(with = "u64", !default)]
    pub namespaces: Option<u64>,
    /// Bytes of schemas, ACLs, users, policies and AMQP declarations.
    #[serde(default)] // release 0.3 lacks it
    #[schemars(with = "u64", !default)]
    pub metadata_bytes: Option<u64>,
    /// The limits of these two, including the defaults.
    #[serde(flatten)]
    pub limits: MetadataLimits,
}
