//! The metadata record of a partitioned topic, stored under `pt/`.

use super::lenient;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Most partitions of a topic. Ours: Pulsar sets no bound by default, and one request must not make 2^31 topics.
pub const PARTITIONS_MAX: u32 = 20_000;

/// A partitioned topic's record, which is also what Pulsar's REST shows of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Partitioned {
    /// How many partitions.
    pub partitions: u32,
    /// Its partitions are being deleted: none may be created. A deleted topic has no record.
    #[serde(default)]
    pub deleted: bool,
    /// Free properties given at creation.
    #[serde(default, deserialize_with = "lenient::or_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
}
