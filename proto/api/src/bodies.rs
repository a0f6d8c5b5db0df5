//! Small bodies that several routes share, and those of topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The body of every error response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    /// What failed, for a person to read.
    pub reason: String,
}

/// A message id. A part that does not apply is -1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MessageId {
    /// Index of the message in its batch.
    pub batch_index: i32,
    /// Number of messages in the batch; 0 if unknown.
    pub batch_size: i32,
    /// Entry id.
    pub entry_id: i64,
    /// Ledger id.
    pub ledger_id: i64,
    /// Partition index.
    pub partition_index: i32,
}

impl MessageId {
    /// The id of a whole entry.
    #[must_use]
    pub fn of_entry(ledger_id: i64, entry_id: i64) -> Self {
        Self { batch_index: -1, batch_size: 0, entry_id, ledger_id, partition_index: -1 }
    }
}

/// The partition count and properties of a topic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PartitionedTopicMetadata {
    /// Number of partitions; 0 for a non-partitioned topic.
    pub partitions: u32,
    /// Whether the topic is being deleted.
    #[serde(default)]
    pub deleted: bool,
    /// User-defined properties.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
}

/// The state of a background operation on a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum OperationState {
    /// Not requested since the topic was loaded.
    NotRun,
    /// In progress.
    Running,
    /// Completed.
    Success,
    /// Failed.
    Error,
}

/// The progress of a manual offload. Pulsar has `status`, `lastError` and `firstUnoffloadedMessage`; the
/// other fields are Geminga extensions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OffloadProgress {
    /// Size of the ledgers to offload.
    pub bytes: u64,
    /// The first message that was not offloaded. Set after a success.
    pub first_unoffloaded_message: Option<MessageId>,
    /// Why the offload failed; empty if it did not.
    pub last_error: String,
    /// Number of ledgers to offload.
    pub ledgers: u64,
    /// Size of the ledgers offloaded so far.
    pub offloaded_bytes: u64,
    /// Number of ledgers offloaded so far.
    pub offloaded_ledgers: u64,
    /// State of the offload.
    pub status: OperationState,
    /// Why uploads are delayed, if they are.
    pub wait_reason: Option<String>,
}

/// A subscription's delayed messages.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DelayedMessages {
    /// How many there are in all.
    pub total: u64,
    /// Those that are due first, in the order of delivery.
    pub messages: Vec<DelayedMessage>,
}

/// A delayed message.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DelayedMessage {
    pub ledger_id: u64,
    pub entry_id: u64,
    /// The delivery time, in milliseconds since 1970.
    pub deliver_at: u64,
}

/// The state of the latest compaction since the topic was loaded.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CompactionStatus {
    pub last_error: String,
    pub status: OperationState,
}

/// A number of messages. Each chunk of a chunked message counts as one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, Deserialize, schemars::JsonSchema)]
pub struct MessageCount {
    /// The number of messages.
    pub messages: u64,
    /// The number of entries that hold them.
    pub entries: u64,
    /// If false, both numbers are lower bounds: the backlog has more than 1000 gaps or partly acknowledged
    /// batches, or a filter and more than 10000 entries; or some messages are only in the compacted view.
    pub exact: bool,
}
