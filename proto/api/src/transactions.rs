//! Open transactions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TransactionMetadata {
    pub txn_id: String,
    pub status: String,
    pub open_timestamp: u64,
    /// The timeout in milliseconds after `openTimestamp`.
    pub timeout_at: u64,
    pub owner: Option<String>,
    pub produced_partitions: BTreeMap<String, TransactionInBufferStats>,
    pub acked_partitions: BTreeMap<String, BTreeMap<String, TransactionInPendingAckStats>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TransactionInBufferStats {
    pub start_position: Option<String>,
    pub aborted: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TransactionInPendingAckStats {
    pub cumulative_ack_position: Option<String>,
}
