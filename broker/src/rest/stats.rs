//! Stats as Pulsar's admin API prints them. Field names are Pulsar's in camel case; counters are integers (Go and KEDA read
//! them strictly), rates are floats, maps and lists are never null.
//!
//! Whoever fills these keeps the counters anyway; rates come from differences over the last period.

use serde::Serialize;
use std::collections::BTreeMap;

/// A topic's stats. Times are milliseconds since 1970, 0 for never.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)] // the field names are Pulsar's own and documented there
pub struct TopicStats {
    pub msg_rate_in: f64,
    pub msg_throughput_in: f64,
    pub msg_rate_out: f64,
    pub msg_throughput_out: f64,
    pub bytes_in_counter: u64,
    pub msg_in_counter: u64,
    pub system_topic_bytes_in_counter: u64,
    pub bytes_out_counter: u64,
    pub msg_out_counter: u64,
    pub bytes_out_internal_counter: u64,
    pub average_msg_size: f64,
    pub msg_chunk_published: bool,
    pub storage_size: u64,
    pub backlog_size: u64,
    pub backlog_quota_limit_size: i64,
    pub backlog_quota_limit_time: i64,
    pub oldest_backlog_message_age_seconds: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_backlog_message_subscription_name: Option<String>,
    pub publish_rate_limited_times: u64,
    pub earliest_msg_publish_time_in_backlogs: u64,
    pub offloaded_storage_size: u64,
    pub last_offload_ledger_id: u64,
    pub last_offload_success_time_stamp: u64,
    pub last_offload_failure_time_stamp: u64,
    pub ongoing_txn_count: u64,
    pub aborted_txn_count: u64,
    pub committed_txn_count: u64,
    pub publishers: Vec<PublisherStats>,
    pub waiting_publishers: u32,
    pub subscriptions: BTreeMap<String, SubscriptionStats>,
    pub replication: BTreeMap<String, ReplicatorStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deduplication_status: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_epoch: Option<u64>,
    pub non_contiguous_deleted_messages_ranges: u64,
    pub non_contiguous_deleted_messages_ranges_serialized_size: u64,
    pub delayed_message_index_size_in_bytes: u64,
    pub compaction: CompactionStats,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_broker: Option<String>,
    pub topic_creation_time_stamp: u64,
    pub last_publish_time_stamp: u64,
    /// What offloading has done and cost, for `/metrics`.
    #[serde(skip)]
    pub offload: Option<geminga_offload::meters::Figures>,
    /// Ours: why producers are kept out or slowed down at the moment, `None` while they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_wait_reason: Option<String>,
    /// Ours: why a ledger is not offloaded, or its bookie copies not let go, although it is due; `None` while nothing waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offload_wait_reason: Option<String>,
    /// Ledgers whose bookie copies wait for that, for `/metrics`.
    #[serde(skip)]
    pub offload_releases_waiting: u64,
}

/// The last compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct CompactionStats {
    pub last_compaction_removed_event_count: u64,
    pub last_compaction_succeed_timestamp: u64,
    pub last_compaction_failed_timestamp: u64,
    pub last_compaction_duration_time_in_mills: u64,
}

/// A producer.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct PublisherStats {
    /// `Shared`, `Exclusive`, `ExclusiveWithFencing` or `WaitForExclusive`.
    pub access_mode: String,
    pub msg_rate_in: f64,
    pub msg_throughput_in: f64,
    pub average_msg_size: f64,
    pub chunked_message_rate: f64,
    pub producer_id: u64,
    pub supports_partial_producer: bool,
    pub producer_name: String,
    pub address: String,
    /// ISO 8601.
    pub connected_since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_version: Option<String>,
    pub metadata: BTreeMap<String, String>,
}

/// A subscription.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct SubscriptionStats {
    pub msg_rate_out: f64,
    pub msg_throughput_out: f64,
    pub bytes_out_counter: u64,
    pub msg_out_counter: u64,
    pub msg_rate_redeliver: f64,
    pub message_ack_rate: f64,
    pub chunked_message_rate: f64,
    /// Entries not acknowledged.
    pub msg_backlog: u64,
    /// −1 with `subscriptionBacklogSize=false`.
    pub backlog_size: i64,
    /// 0 unless requested; −1 without a backlog.
    pub earliest_msg_publish_time_in_backlog: i64,
    pub msg_backlog_no_delayed: u64,
    pub blocked_subscription_on_unacked_msgs: bool,
    pub msg_delayed: u64,
    pub msg_in_replay: u64,
    pub unacked_messages: u64,
    /// `Exclusive`, `Shared`, `Failover`, `Key_Shared`, or `None` if no consumer has connected since the topic was loaded.
    #[serde(rename = "type")]
    pub subscription_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_consumer_name: Option<String>,
    pub msg_rate_expired: f64,
    pub msg_expired: u64,
    pub total_msg_expired: u64,
    pub last_expire_timestamp: u64,
    pub last_consumed_flow_timestamp: u64,
    pub last_consumed_timestamp: u64,
    pub last_acked_timestamp: u64,
    pub last_mark_delete_advanced_timestamp: u64,
    pub consumers: Vec<ConsumerStats>,
    pub is_durable: bool,
    pub is_replicated: bool,
    pub allow_out_of_order_delivery: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_shared_mode: Option<String>,
    pub consumers_after_mark_delete_position: BTreeMap<String, String>,
    pub draining_hashes_count: u64,
    pub draining_hashes_cleared_total: u64,
    pub draining_hashes_unacked_messages: u64,
    pub non_contiguous_deleted_messages_ranges: u64,
    pub non_contiguous_deleted_messages_ranges_serialized_size: u64,
    pub delayed_message_index_size_in_bytes: u64,
    pub subscription_properties: BTreeMap<String, String>,
    pub filter_processed_msg_count: u64,
    pub filter_accepted_msg_count: u64,
    pub filter_rejected_msg_count: u64,
    pub filter_rescheduled_msg_count: u64,
    pub dispatch_throttled_msg_events_by_subscription_limit: u64,
    pub dispatch_throttled_bytes_events_by_subscription_limit: u64,
    pub dispatch_throttled_msg_events_by_topic_limit: u64,
    pub dispatch_throttled_bytes_events_by_topic_limit: u64,
    pub dispatch_throttled_msg_events_by_broker_limit: u64,
    pub dispatch_throttled_bytes_events_by_broker_limit: u64,
    /// The same as `isDurable`; Pulsar prints both.
    pub durable: bool,
    /// The same as `isReplicated`; Pulsar prints both.
    pub replicated: bool,
    /// Ours: why nothing is being delivered at the moment, `None` while something is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<String>,
    /// Ours: entries that it passed since the topic was loaded because they are lost for good, `None` for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_entries: Option<u64>,
}

/// A consumer.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct ConsumerStats {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_id: Option<String>,
    pub msg_rate_out: f64,
    pub msg_throughput_out: f64,
    pub bytes_out_counter: u64,
    pub msg_out_counter: u64,
    pub msg_rate_redeliver: f64,
    pub message_ack_rate: f64,
    pub chunked_message_rate: f64,
    pub consumer_name: String,
    pub available_permits: i64,
    pub unacked_messages: u64,
    pub avg_messages_per_entry: u64,
    pub blocked_consumer_on_unacked_msgs: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_position_when_joining: Option<String>,
    pub draining_hashes_count: u64,
    pub draining_hashes_cleared_total: u64,
    pub draining_hashes_unacked_messages: u64,
    /// Key_Shared only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining_hashes: Option<Vec<DrainingHash>>,
    pub address: String,
    /// ISO 8601.
    pub connected_since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_version: Option<String>,
    pub last_acked_timestamp: u64,
    pub last_consumed_timestamp: u64,
    pub last_consumed_flow_timestamp: u64,
    pub first_messages_sent_timestamp: u64,
    pub first_consumed_flow_timestamp: u64,
    /// `last_acked_timestamp` in ISO 8601.
    pub last_acked_time: String,
    /// `last_consumed_timestamp` in ISO 8601.
    pub last_consumed_time: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_hash_ranges: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_hash_range_arrays: Vec<[u32; 2]>,
    pub metadata: BTreeMap<String, String>,
}

/// A key hash that has moved to another consumer while this one still holds messages of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct DrainingHash {
    pub hash: u16,
    pub unack_msgs: u32,
    pub blocked_attempts: u32,
}

/// A replicator; there is none in this release, the type keeps `replication` an object.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct ReplicatorStats {
    pub msg_rate_in: f64,
    pub msg_rate_out: f64,
    pub replication_backlog: u64,
    pub connected: bool,
}

/// Ledgers and cursors of a topic.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct InternalStats {
    pub entries_added_counter: u64,
    pub number_of_entries: u64,
    pub total_size: u64,
    pub current_ledger_entries: u64,
    pub current_ledger_size: u64,
    /// ISO 8601.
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
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct LedgerStats {
    pub ledger_id: u64,
    pub entries: u64,
    pub size: u64,
    pub offloaded: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<String>,
    pub under_replicated: bool,
}

/// The compacted ledger; −1 throughout while there is none.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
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

/// A cursor of a topic. `cursor_ledger` is −1: cursors share a log per bundle here.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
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

impl TopicStats {
    /// Stats of a topic without traffic: limits unset.
    #[must_use]
    pub fn unused() -> Self {
        Self {
            backlog_quota_limit_size: -1,
            backlog_quota_limit_time: -1,
            oldest_backlog_message_age_seconds: -1,
            ..Self::default()
        }
    }
}
