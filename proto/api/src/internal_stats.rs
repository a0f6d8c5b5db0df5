//! The response of `GET …/internalStats`. The field names are Pulsar's.
//!
//! Missing fields are read as their defaults, so that the CLI works with brokers of other versions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Ledgers and cursors of a topic.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct InternalStats {
    pub entries_added_counter: u64,
    pub number_of_entries: u64,
    pub total_size: u64,
    pub current_ledger_entries: u64,
    pub current_ledger_size: u64,
    /// A timestamp in ISO 8601 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_ledger_created_timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_ledger_creation_failure_timestamp: Option<String>,
    pub waiting_cursors_count: u64,
    pub pending_add_entries_count: u64,
    /// `ledger:entry`; `ledger:-1` when the ledger is empty.
    pub last_confirmed_entry: String,
    pub state: String,
    pub ledgers: Vec<LedgerStats>,
    pub cursors: BTreeMap<String, CursorStats>,
    pub properties: BTreeMap<String, String>,
    pub schema_ledgers: Vec<LedgerStats>,
    pub compacted_ledger: CompactedLedger,
}

/// A ledger of a topic.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct LedgerStats {
    pub ledger_id: u64,
    pub entries: u64,
    pub size: u64,
    pub offloaded: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    pub under_replicated: bool,
}

/// The ledger that topic compaction wrote. Its numbers are all −1 while there is none.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct CompactedLedger {
    pub ledger_id: i64,
    pub entries: i64,
    pub size: i64,
    pub offloaded: bool,
    pub under_replicated: bool,
}

impl Default for CompactedLedger {
    fn default() -> Self {
        Self { ledger_id: -1, entries: -1, size: -1, offloaded: false, under_replicated: false }
    }
}

/// A cursor of a topic. `cursor_ledger` is −1: the cursors of a bundle share one log.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct CursorStats {
    pub mark_delete_position: String,
    pub read_position: String,
    pub waiting_read_op: bool,
    pub pending_read_ops: u64,
    /// Entries added since the topic was loaded minus the backlog, so it can be negative.
    pub messages_consumed_counter: i64,
    pub cursor_ledger: i64,
    pub cursor_ledger_last_entry: i64,
    pub individually_deleted_messages: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_ledger_switch_timestamp: Option<String>,
    pub state: String,
    pub active: bool,
    pub number_of_entries_since_first_not_acked_message: u64,
    pub total_non_contiguous_deleted_messages_range: u64,
    pub subscription_have_pending_read: bool,
    pub subscription_have_pending_replay_read: bool,
    pub properties: BTreeMap<String, i64>,
}

impl Default for CursorStats {
    fn default() -> Self {
        Self {
            mark_delete_position: String::new(),
            read_position: String::new(),
            waiting_read_op: false,
            pending_read_ops: 0,
            messages_consumed_counter: 0,
            cursor_ledger: -1,
            cursor_ledger_last_entry: -1,
            individually_deleted_messages: "[]".to_owned(),
            last_ledger_switch_timestamp: None,
            state: "Open".to_owned(),
            active: false,
            number_of_entries_since_first_not_acked_message: 0,
            total_non_contiguous_deleted_messages_range: 0,
            subscription_have_pending_read: false,
            subscription_have_pending_replay_read: false,
            properties: BTreeMap::new(),
        }
    }
}
