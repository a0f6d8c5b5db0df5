//! The settings and the state of mirrors, which copy a Kafka cluster into a namespace with the same offsets.

use serde::{Deserialize, Serialize};

/// Why a topic refuses a producer.
pub const MIRROR_REFUSAL: &str = "the topic is a mirror, and takes no producers until it is promoted";

/// The part of a topic's record that belongs to its mirror.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicMirror {
    /// The topic's id at the source, in hexadecimal digits; zeros if the source has no ids.
    pub source_id: String,
    /// Why copying has stopped permanently.
    pub failure: Option<String>,
    /// Once it is promoted, the offset at which each partition has left its source.
    pub ends: Option<Vec<u64>>,
    /// The first offset that each partition had at its source then. Empty after a promotion by force.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub firsts: Vec<u64>,
}

impl TopicMirror {
    /// Whether the topic takes producers.
    #[must_use]
    pub fn is_promoted(&self) -> bool {
        self.ends.is_some()
    }

    /// Whether records are still copied.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.is_promoted() && self.failure.is_none()
    }

    /// The offset at which a partition was promoted.
    #[must_use]
    pub fn end_of(&self, partition: u32) -> Option<u64> {
        self.ends.as_ref()?.get(partition as usize).copied()
    }
}
