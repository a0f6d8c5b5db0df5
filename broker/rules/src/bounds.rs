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

impl Bounds {
    /// The index at which a reader stops.
    #[must_use]
    pub fn limit(&self, committed_only: bool) -> u64 {
        if committed_only { self.stable } else { self.end }
    }
}
