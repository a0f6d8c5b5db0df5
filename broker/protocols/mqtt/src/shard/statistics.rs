//! The counts of a shard, and their sums for a namespace.

use geminga_common::clock::Mono;
use serde::{Deserialize, Serialize};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

pub(crate) const STATISTICS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Statistics {
    pub(crate) connected: u64,
    pub(crate) sessions: u64,
    pub(crate) subscriptions: u64,
    pub(crate) received: u64,
    pub(crate) sent: u64,
}

impl Statistics {
    pub(super) fn add(self, other: Self) -> Self {
        Self {
            connected: self.connected + other.connected,
            sessions: self.sessions + other.sessions,
            subscriptions: self.subscriptions + other.subscriptions,
            received: self.received + other.received,
            sent: self.sent + other.sent,
        }
    }
}

/// A shard's messages since it was loaded.
#[derive(Default)]
pub(crate) struct Traffic {
    pub(crate) received: AtomicU64,
    pub(crate) sent: AtomicU64,
    /// The latest sums, which the shard's subscribers share, and when they expire.
    pub(super) sums: tokio::sync::Mutex<Option<(Statistics, Mono)>>,
}
