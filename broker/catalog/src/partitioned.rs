//! The metadata record of a partitioned topic, stored under `pt/`.

use crate::lenient_json;
use geminga_common::rng::Rng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum partitions of a topic. Pulsar has no limit by default, but one request must not be able to create
/// 2^31 topics.
pub const PARTITIONS_MAX: u32 = 20_000;

/// A partitioned topic's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionedTopicMetadata {
    /// Number of partitions.
    pub partitions: u32,
    /// Set while the partitions are being deleted; none may be created then. The record is removed when the
    /// deletion is complete.
    #[serde(default)]
    pub deleted: bool,
    /// Set together with `deleted` when the deletion can no longer be refused; see [`crate::Deletions`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deletion_decided: bool,
    /// When an administrator created the topic, in milliseconds since 1970; `None` if it was created automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// A random number that distinguishes this topic from earlier ones of its name. Older records have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
    /// User-defined properties.
    #[serde(
        default,
        deserialize_with = "lenient_json::or_default",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub properties: BTreeMap<String, String>,
}

impl PartitionedTopicMetadata {
    /// The record of a new topic.
    #[must_use]
    pub fn new(partitions: u32, created_ms: Option<u64>, properties: BTreeMap<String, String>) -> Self {
        let incarnation = Some(Rng::from_system().next_u64());
        Self { partitions, deleted: false, deletion_decided: false, created_ms, incarnation, properties }
    }
}
