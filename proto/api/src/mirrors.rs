//! Mirrors of Kafka clusters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The source of a namespace, and the parts of it that are copied. It has secrets, and so no `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Mirror {
    /// Brokers of the source, as `HOST:PORT`.
    pub bootstrap_servers: Vec<String>,
    /// A regular expression for whole topic names. By default, all that do not start with `_`.
    pub topics: Option<String>,
    /// A regular expression for the consumer groups whose offsets are copied. By default, all.
    pub groups: Option<String>,
    /// Set if the source's brokers use TLS.
    pub tls: Option<MirrorTls>,
    /// Set if they require SASL.
    pub sasl: Option<MirrorSasl>,
    /// The source's Schema Registry.
    pub schema_registry: Option<MirrorRegistry>,
}

/// Certificates and keys, as PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorTls {
    /// The CAs to trust. By default, those of the broker's system.
    pub ca: Option<String>,
    /// The client certificate.
    pub certificate: Option<String>,
    /// Its private key.
    pub key: Option<String>,
}

/// A SASL login.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorSasl {
    /// `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// The user name.
    pub username: String,
    /// The password.
    pub password: String,
}

/// A server with Confluent's Schema Registry API.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorRegistry {
    /// Its URL, without a login.
    pub url: String,
    /// The user name for basic authentication.
    pub username: Option<String>,
    /// The password.
    pub password: Option<String>,
}

/// A request to let mirror topics take producers.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Promotion {
    /// Their Kafka names. By default, all topics of the mirror.
    pub topics: Vec<String>,
    /// Do not ask the source. Records and offsets that are not copied yet are left behind.
    pub force: bool,
}

/// How far a mirror has come.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MirrorStatus {
    /// The brokers of the source.
    pub bootstrap_servers: Vec<String>,
    /// Why the source could not be compared.
    pub error: Option<String>,
    /// The selected topics, by name.
    pub topics: Vec<MirrorTopic>,
    /// Set if the mirror copies a registry.
    pub schemas: Option<MirrorSchemas>,
    /// The groups and subjects whose last copy has failed.
    #[serde(default)] // release 0.3 lacks it
    #[schemars(!default)]
    pub failures: Vec<MirrorItem>,
    /// What the source has, but a mirror never copies.
    #[serde(default)] // release 0.3 lacks it
    #[schemars(!default)]
    pub skipped: Vec<MirrorItem>,
}

/// The subjects of a mirror's source.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MirrorSchemas {
    /// Their number.
    pub subjects: usize,
    /// How many of them are still to be compared.
    pub pending: usize,
}

/// What a [`MirrorItem`] is.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum MirrorItemKind {
    /// A consumer group or share group.
    Group,
    /// A subject of the registry.
    Subject,
    /// A context of the registry.
    Context,
}

/// A part of the source that is not copied.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MirrorItem {
    /// What it is.
    pub kind: MirrorItemKind,
    /// Its name.
    pub name: String,
    /// Why it is not copied.
    pub reason: String,
}

/// The state of a mirror topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum MirrorState {
    /// It is about to be created.
    Pending,
    /// Its records are copied, and it takes no producers.
    Mirroring,
    /// It takes producers.
    Promoted,
    /// It cannot be copied.
    Failed,
}

/// One topic of a mirror.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MirrorTopic {
    /// Its Kafka name.
    pub name: String,
    /// Its state.
    pub state: MirrorState,
    /// Why it has failed, or why it cannot be copied or compared at the moment.
    pub reason: Option<String>,
    /// The offsets of the source that are not copied yet, in all partitions.
    pub lag: Option<u64>,
    /// The same for each partition.
    pub partition_lags: Vec<u64>,
}
