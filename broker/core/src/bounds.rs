//! The range of message indexes in a topic.

use serde::{Deserialize, Serialize};

/// The message indexes of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Bounds {
    /// The first index that can be read.
    pub first: u64,
    /// The first index of an open transaction, or else `end`.
    pub stable: u64,
    /// The index after the last durable message.
    pub end: u64,
}
