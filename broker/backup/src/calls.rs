//! The heads of requests and responses between the command line and the brokers.

use crate::image::{ClusterImage, CursorState, NamespaceImage, Record, StoredPosition, TopicImage};
use geminga_common::ids::TransactionId;
use prost::Message;

/// Stops trimming and automatic compaction in a scope, for a limited time.
#[derive(Clone, PartialEq, Message)]
pub struct Hold {
    /// A tenant, `tenant/namespace`, or empty for everything.
    #[prost(string, tag = "1")]
    pub scope: String,
    /// The namespaces up to this one are no longer held.
    #[prost(string, tag = "2")]
    pub copied: String,
    /// Fail if the hold has expired.
    #[prost(bool, tag = "3")]
    pub is_renewal: bool,
}

/// A transaction's id.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Transaction {
    /// The coordinator.
    #[prost(uint64, tag = "1")]
    pub coordinator: u64,
    /// The number.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

impl From<TransactionId> for Transaction {
    fn from(TransactionId { coordinator, number }: TransactionId) -> Self {
        Self { coordinator, number }
    }
}

impl From<Transaction> for TransactionId {
    fn from(Transaction { coordinator, number }: Transaction) -> Self {
        Self { coordinator, number }
    }
}

/// The transactions that count as committed in a backup.
#[derive(Clone, PartialEq, Message)]
pub struct Committed {
    /// Their ids.
    #[prost(message, repeated, tag = "1")]
    pub transactions: Vec<Transaction>,
}

/// The records of a namespace.
#[derive(Clone, PartialEq, Message)]
pub struct Catalog {
    /// The records.
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<Record>,
    /// The ranges of its bundles.
    #[prost(string, repeated, tag = "2")]
    pub bundles: Vec<String>,
}

/// The positions of all consumers in a bundle.
#[derive(Clone, PartialEq, Message)]
pub struct Positions {
    /// The bundle's ownership epoch.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Those in topics.
    #[prost(message, repeated, tag = "2")]
    pub topics: Vec<CursorState>,
    /// The shards of state tables.
    #[prost(message, repeated, tag = "3")]
    pub shards: Vec<CursorState>,
}

/// The ends of the topics in a bundle.
#[derive(Clone, PartialEq, Message)]
pub struct Ends {
    /// The topics. Only those without earlier [`Positions`] need their cursors.
    #[prost(message, repeated, tag = "1")]
    pub topics: Vec<TopicImage>,
}

/// Asks for the next chunk of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Read {
    /// The topic's id.
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// Where the chunk starts.
    #[prost(message, required, tag = "2")]
    pub start: StoredPosition,
    /// Where it ends at the latest.
    #[prost(message, required, tag = "3")]
    pub end: StoredPosition,
    /// Whether the range is in the ledger of the compacted view.
    #[prost(bool, tag = "4")]
    pub is_view: bool,
    /// Whether to refer to offloaded ledgers.
    #[prost(bool, tag = "5")]
    pub refers_to_offloaded: bool,
}

/// The offloaded ledgers that the backups in one place need.
#[derive(Clone, PartialEq, Message)]
pub struct Protections {
    /// A range for each topic.
    #[prost(message, repeated, tag = "1")]
    pub topics: Vec<Protection>,
    /// Release the earlier ledgers and the other topics, instead of adding these.
    #[prost(bool, tag = "2")]
    pub releases_others: bool,
}

/// The protected objects of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Protection {
    /// The topic's id.
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// The lowest ledger id in their keys.
    #[prost(uint64, tag = "2")]
    pub first: u64,
    /// The highest.
    #[prost(uint64, tag = "3")]
    pub last: u64,
}

/// The restore of records outside namespaces.
#[derive(Clone, PartialEq, Message)]
pub struct RestoreCluster {
    /// The records, under their new names.
    #[prost(message, required, tag = "1")]
    pub image: ClusterImage,
    /// Whether existing records are replaced.
    #[prost(bool, tag = "2")]
    pub overwrites: bool,
    /// Whether an existing tenant stays as it is even if it has no administrators.
    #[prost(bool, tag = "3")]
    pub only_creates_tenants: bool,
}

/// The restore of a namespace.
#[derive(Clone, PartialEq, Message)]
pub struct RestoreNamespace {
    /// Names the backup and the part of it that is restored.
    #[prost(string, tag = "1")]
    pub origin: String,
    /// The name of the source cluster.
    #[prost(string, tag = "2")]
    pub cluster: String,
    /// The namespace, under its old name.
    #[prost(message, required, tag = "3")]
    pub image: NamespaceImage,
    /// Whether to leave out the policies for persistence and offloading.
    #[prost(bool, tag = "4")]
    pub uses_default_storage: bool,
    /// Whether an existing namespace without topics is replaced even if it has policies.
    #[prost(bool, tag = "5")]
    pub overwrites: bool,
    /// Only check that the cluster can enforce the policies.
    #[prost(bool, tag = "6")]
    pub is_check: bool,
    /// Whether to lift the policies that remove messages by their age.
    #[prost(bool, tag = "7")]
    pub keeps_expired: bool,
    /// The origin of the staged restore that this one continues, if there is one.
    #[prost(string, tag = "8")]
    pub continues: String,
}

/// The answer to a check.
#[derive(Clone, PartialEq, Message)]
pub struct Checked {
    /// The topics whose messages will expire.
    #[prost(message, repeated, tag = "1")]
    pub topics: Vec<AgeLimits>,
    /// False if the broker is of release 0.3, which reports no limits and cannot lift them.
    #[prost(bool, tag = "2")]
    pub knows_age_limits: bool,
}

/// The ages at which the messages of a restored topic will expire.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct AgeLimits {
    /// The topic's id in the backup.
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// The first entry that a subscription has not acknowledged.
    #[prost(message, required, tag = "2")]
    pub backlog_start: StoredPosition,
    /// The limit before that entry.
    #[prost(uint64, optional, tag = "3")]
    pub retention_ms: Option<u64>,
    /// The limit from that entry on.
    #[prost(uint64, optional, tag = "4")]
    pub ttl_ms: Option<u64>,
    /// The entries of its compacted view, if the retention applies to them.
    #[prost(uint64, tag = "5")]
    pub view_entries: u64,
}

/// The origin of a namespace whose restore was cancelled, until it is deleted.
pub const CANCELLED: &str = "cancelled";

/// The start of the origin of a staged restore, which any later backup from the same place may continue.
pub const STAGED: &str = "staged ";

/// The restores that have not finished.
#[derive(Clone, PartialEq, Message)]
pub struct Unfinished {
    /// Their origins, by namespace.
    #[prost(btree_map = "string, string", tag = "1")]
    pub origins: std::collections::BTreeMap<String, String>,
}

/// What the target has under the name of a namespace.
#[derive(Clone, PartialEq, Message)]
pub struct RestoreStatus {
    /// The origin of a restore that has not finished.
    #[prost(string, optional, tag = "1")]
    pub unfinished: Option<String>,
    /// The origin of the restore that has created the namespace.
    #[prost(string, optional, tag = "2")]
    pub finished: Option<String>,
    /// Whether the namespace exists, and has topics, policies or other state.
    #[prost(bool, tag = "3")]
    pub is_used: bool,
    /// The full names of its partitioned topics.
    #[prost(string, repeated, tag = "4")]
    pub partitioned: Vec<String>,
    /// The full names of its other topics and of its partitions.
    #[prost(string, repeated, tag = "5")]
    pub others: Vec<String>,
}

/// How far the restore of a topic has come.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Imported {
    /// The last entry of the last complete ledger.
    #[prost(message, optional, tag = "1")]
    pub last: Option<StoredPosition>,
    /// Whether the compacted view is complete.
    #[prost(bool, tag = "2")]
    pub has_view: bool,
    /// False if the broker is of release 0.3, which can neither stage a restore nor continue one.
    #[prost(bool, tag = "3")]
    pub knows_staging: bool,
}

/// The head of each part of an upload. Its body is in [`crate::frames`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Part {
    /// Whether the upload is complete.
    #[prost(bool, tag = "1")]
    pub is_last: bool,
}
