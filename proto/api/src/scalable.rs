//! Scalable topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The segments and properties of a scalable topic.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalableTopicMetadata {
    /// Always 0.
    pub epoch: u64,
    /// The number of segments.
    pub next_segment_id: u32,
    /// The segments by their id.
    pub segments: BTreeMap<u32, SegmentInfo>,
    /// User-defined keys and values.
    pub properties: BTreeMap<String, String>,
}

/// A partition as a segment.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SegmentInfo {
    /// The partition's index.
    pub segment_id: u32,
    /// An equal part of all hashes. Clients route keys as for partitions.
    pub hash_range: HashRange,
    /// Always `ACTIVE`.
    pub state: String,
    /// Always empty.
    pub parent_ids: Vec<u32>,
    /// Always empty.
    pub child_ids: Vec<u32>,
    /// Always 0.
    pub created_at_epoch: u64,
    /// Always -1.
    pub sealed_at_epoch: i64,
    /// The partition's name.
    pub legacy_topic_name: String,
    /// Always empty.
    pub entry_bucket_splits: Vec<u32>,
}

/// A range of key hashes.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct HashRange {
    /// The first hash.
    pub start: u32,
    /// The last hash.
    pub end: u32,
}
