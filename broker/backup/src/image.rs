//! The heads of a backup's files, in Protocol Buffers. Times are in milliseconds since 1970.

use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message;
use std::collections::BTreeMap;

/// A position in a topic or in a compacted view.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StoredPosition {
    /// The ledger id.
    #[prost(uint64, tag = "1")]
    pub ledger: u64,
    /// The entry id.
    #[prost(uint64, tag = "2")]
    pub entry: u64,
}

impl StoredPosition {
    /// The position.
    #[must_use]
    pub fn get(self) -> Position {
        Position::new(LedgerId(self.ledger), EntryId(self.entry))
    }
}

impl From<Position> for StoredPosition {
    fn from(position: Position) -> Self {
        Self { ledger: position.ledger.0, entry: position.entry.0 }
    }
}

/// The settings that all backups in one place share.
#[derive(Clone, PartialEq, Message)]
pub struct Repository {
    /// A random id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// A tenant, `tenant/namespace`, or empty for everything.
    #[prost(string, tag = "2")]
    pub scope: String,
    /// Whether chunks refer to offloaded ledgers instead of holding their entries.
    #[prost(bool, tag = "3")]
    pub refers_to_offloaded: bool,
}

/// One complete backup.
#[derive(Clone, PartialEq, Message)]
pub struct Manifest {
    /// Every message that was acknowledged before this time is included.
    #[prost(uint64, tag = "1")]
    pub began_ms: u64,
    /// The records outside namespaces.
    #[prost(message, required, tag = "2")]
    pub cluster: ClusterImage,
    /// The number of topics and partitions.
    #[prost(uint64, tag = "3")]
    pub topics: u64,
    /// The size of their ledgers.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// The size of the chunks that this backup has added.
    #[prost(uint64, tag = "5")]
    pub copied_bytes: u64,
}

/// The part of a backup that belongs to no namespace.
#[derive(Clone, PartialEq, Message)]
pub struct ClusterImage {
    /// The name of the cluster.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The sorted names of the namespaces in the scope.
    #[prost(string, repeated, tag = "2")]
    pub namespaces: Vec<String>,
    /// Tenants with their quotas and users, resource groups and revoked tokens.
    #[prost(message, repeated, tag = "3")]
    pub records: Vec<Record>,
    /// The cluster's default object store.
    #[prost(message, optional, tag = "4")]
    pub store: Option<ObjectStore>,
}

/// The address of an object store, as in the configuration.
#[derive(Clone, PartialEq, Message)]
pub struct ObjectStore {
    /// `offload.url`.
    #[prost(string, tag = "1")]
    pub url: String,
    /// `offload.endpoint`.
    #[prost(string, tag = "2")]
    pub endpoint: String,
    /// `offload.region`.
    #[prost(string, tag = "3")]
    pub region: String,
    /// `offload.path_style`.
    #[prost(bool, tag = "4")]
    pub path_style: bool,
}

/// The key prefix of a [`Record`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[allow(missing_docs)] // `common/src/metadata/keys.rs` describes the records
pub enum RecordKind {
    Tenant = 0,
    TenantQuota = 1,
    User = 2,
    ResourceGroup = 3,
    RevokedToken = 4,
    Namespace = 5,
    PartitionedTopic = 6,
    NonPersistentTopic = 7,
    TopicSettings = 8,
    Schema = 9,
    Subject = 10,
    Acl = 11,
    /// Has no value. It keeps release 0.3 from restoring an MQTT topic whose routing it would ignore.
    MqttRouting = 12,
}

impl RecordKind {
    /// Whether the names of such records start with a tenant.
    #[must_use]
    pub fn is_of_tenant(self) -> bool {
        matches!(self, Self::Tenant | Self::TenantQuota | Self::User)
    }
}

/// A record of the metadata store.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    /// Its kind.
    #[prost(enumeration = "RecordKind", tag = "1")]
    pub kind: i32,
    /// Its key, without the prefix of its kind and its namespace.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its stored value.
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

/// A namespace.
#[derive(Clone, PartialEq, Message)]
pub struct NamespaceImage {
    /// `tenant/namespace`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The highest ownership epoch of its bundles.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Its policies, partition counts and schemas.
    #[prost(message, repeated, tag = "3")]
    pub records: Vec<Record>,
    /// Its persistent topics and partitions.
    #[prost(message, repeated, tag = "4")]
    pub topics: Vec<TopicImage>,
    /// The shards of its state tables.
    #[prost(message, repeated, tag = "5")]
    pub shards: Vec<CursorState>,
}

/// The cursors and attachments of a topic, or the rows of a shard.
#[derive(Clone, PartialEq, Message)]
pub struct CursorState {
    /// The id of their owner in the cursor log.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Entries of a cursor log that create them.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub entries: Vec<Bytes>,
}

/// A topic or partition.
#[derive(Clone, PartialEq, Message)]
pub struct TopicImage {
    /// Its name within the namespace.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its id in the source cluster.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// When it was created.
    #[prost(uint64, tag = "3")]
    pub created_ms: u64,
    /// Its entries.
    #[prost(message, required, tag = "4")]
    pub log: Stream,
    /// The message index at the start of the log.
    #[prost(uint64, tag = "5")]
    pub first_index: u64,
    /// The message index at its end.
    #[prost(uint64, tag = "6")]
    pub next_index: u64,
    /// Its last entry, even if that is trimmed.
    #[prost(message, optional, tag = "7")]
    pub last: Option<StoredPosition>,
    /// The batch size of that entry, if it is known.
    #[prost(uint32, optional, tag = "8")]
    pub last_batch: Option<u32>,
    /// The timestamp of that entry, or later.
    #[prost(uint64, tag = "9")]
    pub last_timestamp_ms: u64,
    /// The epoch of exclusive producers.
    #[prost(uint64, optional, tag = "10")]
    pub epoch: Option<u64>,
    /// Whether it takes no more messages.
    #[prost(bool, tag = "11")]
    pub is_terminated: bool,
    /// Its properties.
    #[prost(btree_map = "string, string", tag = "12")]
    pub properties: BTreeMap<String, String>,
    /// Its compacted view.
    #[prost(message, optional, tag = "13")]
    pub view: Option<View>,
    /// Its cursors and attachments, as in [`CursorState`].
    #[prost(bytes = "bytes", repeated, tag = "14")]
    pub cursors: Vec<Bytes>,
    /// In the same form, the attachments that replace those of transactions.
    #[prost(bytes = "bytes", repeated, tag = "15")]
    pub transactions: Vec<Bytes>,
    /// The lowest ledger id in the key of an object that holds its entries.
    #[prost(uint64, tag = "16")]
    pub first_object: u64,
    /// Whether its chunks may refer to offloaded objects.
    #[prost(bool, tag = "17")]
    pub is_protected: bool,
    /// The highest ledger id that its cursors may name.
    #[prost(uint64, tag = "18")]
    pub highest_ledger: u64,
    /// The source had offloaded the ledgers below this id. Release 0.3 neither writes nor needs it.
    #[prost(uint64, tag = "19")]
    pub offloaded_before: u64,
    /// When a metadata rollback last removed ledgers from the middle or the end of its log. Zero if none has.
    #[prost(uint64, tag = "20")]
    pub gap_ms: u64,
}

/// A compacted view.
#[derive(Clone, PartialEq, Message)]
pub struct View {
    /// The entries of its ledger.
    #[prost(message, required, tag = "1")]
    pub stream: Stream,
    /// The first entry of its footer.
    #[prost(uint64, tag = "2")]
    pub footer: u64,
    /// Its summary, as in the topic record.
    #[prost(bytes = "bytes", tag = "3")]
    pub summary: Bytes,
    /// It replaces the entries below this position.
    #[prost(message, required, tag = "4")]
    pub horizon: StoredPosition,
}

/// A range of entries, and the numbered chunks that hold it. The chunks may hold more at both ends.
#[derive(Clone, PartialEq, Message)]
pub struct Stream {
    /// The first entry.
    #[prost(message, required, tag = "1")]
    pub start: StoredPosition,
    /// The position after the last entry.
    #[prost(message, required, tag = "2")]
    pub end: StoredPosition,
    /// The size of the range.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// The number of the first chunk.
    #[prost(uint64, tag = "4")]
    pub first_chunk: u64,
    /// The number after the last chunk.
    #[prost(uint64, tag = "5")]
    pub end_chunk: u64,
    /// The head of the last chunk.
    #[prost(message, required, tag = "6")]
    pub last_chunk: Chunk,
}

/// The head of a file with entries. Its body is in [`crate::frames`].
#[derive(Clone, PartialEq, Message)]
pub struct Chunk {
    /// The start of the range that the chunk covers.
    #[prost(message, required, tag = "1")]
    pub start: StoredPosition,
    /// The end of that range.
    #[prost(message, required, tag = "2")]
    pub end: StoredPosition,
    /// The lost entries in this chunk and in earlier ones.
    #[prost(message, repeated, tag = "3")]
    pub lost: Vec<Lost>,
    /// The last frame in this chunk or in an earlier one. Release 0.3 neither writes nor needs it.
    #[prost(message, optional, tag = "4")]
    pub last_frame: Option<Fingerprint>,
    /// [`TopicImage::gap_ms`] when the chunk was written.
    #[prost(uint64, tag = "5")]
    pub gap_ms: u64,
}

/// Identifies a frame. If a topic has the same frame at the same position, no entry before it was replaced, because
/// an entry's header has its time, its message index and its offset in the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Fingerprint {
    /// The position of the entry, or the start of the offloaded ledger.
    #[prost(message, required, tag = "1")]
    pub position: StoredPosition,
    /// The CRC-32C of the entry's header and payload, or of the object's key.
    #[prost(fixed32, tag = "2")]
    pub checksum: u32,
    /// Whether the frame refers to an offloaded ledger.
    #[prost(bool, tag = "3")]
    pub is_offloaded: bool,
}

/// Entries whose loss an operator has accepted. Empty entries take their place, and a restore hides those.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lost {
    /// The first entry.
    #[prost(message, required, tag = "1")]
    pub first: StoredPosition,
    /// The number of entries.
    #[prost(uint64, tag = "2")]
    pub count: u64,
}

/// A ledger in the cluster's object store.
#[derive(Clone, PartialEq, Message)]
pub struct Offloaded {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub ledger: u64,
    /// The object's key.
    #[prost(string, tag = "2")]
    pub key: String,
    /// Its offload state, as in the topic record.
    #[prost(bytes = "bytes", tag = "3")]
    pub state: Bytes,
}
