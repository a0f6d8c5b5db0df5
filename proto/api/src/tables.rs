//! The Iceberg tables of topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The policy `table`, which copies a topic into an Iceberg table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct TablePolicy {
    /// If false, nothing is copied, and an existing table stays.
    pub enabled: bool,
    /// The time between commits, 5 to 86400.
    pub commit_interval_seconds: u32,
    /// How long the table keeps a row after its message was published. 0 keeps it forever.
    pub retention_seconds: u64,
}

impl Default for TablePolicy {
    fn default() -> Self {
        Self { enabled: true, commit_interval_seconds: 60, retention_seconds: 0 }
    }
}

/// How far a table is behind its topic.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct TableLag {
    /// The messages that wait to be copied.
    pub lag_messages: u64,
    /// How long the oldest of them has waited.
    pub lag_seconds: u64,
    /// Why the last attempt to copy them failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl TableLag {
    /// Adds another partition.
    pub fn add(&mut self, other: &Self) {
        self.lag_messages += other.lag_messages;
        self.lag_seconds = self.lag_seconds.max(other.lag_seconds);
        self.error = self.error.take().or_else(|| other.error.clone());
    }
}

/// The state of a topic's table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct TableStatus {
    /// The policy in effect, if the topic or its namespace has one.
    pub policy: Option<TablePolicy>,
    /// The URL below which the table's files are. Absent until the table exists.
    pub location: Option<String>,
    /// Whether the table is in the external catalog.
    pub external: bool,
    pub rows: u64,
    /// The number of data files.
    pub files: u64,
    /// The size of the data files.
    pub bytes: u64,
    /// The messages that were removed from the topic before they could be copied.
    pub missed_messages: u64,
    /// The time of the current snapshot, in milliseconds since 1970.
    pub last_commit: Option<u64>,
    /// Why the last compaction or deletion of files failed.
    pub maintenance_error: Option<String>,
    #[serde(flatten)]
    pub lag: TableLag,
}
