//! Since when a subscription has had no consumer.

use geminga_common::clock::Mono;
use std::collections::BTreeMap;

/// The property that holds the start of the idle time, in milliseconds since 1970. Users never see it.
pub const IDLE_SINCE: &str = "geminga.idleSince";

/// The idle time of one subscription. Times are milliseconds since 1970.
#[derive(Default)]
pub(crate) struct IdleTime {
    pub(crate) since_ms: Option<u64>,
    /// The value in the cursor log, or in the write that is in progress.
    pub(crate) stored_ms: Option<u64>,
    /// The cursor log may hold other properties than `stored_ms` and the subscription's.
    pub(crate) is_stale: bool,
    pub(crate) is_writing: bool,
    pub(crate) retry_at: Option<Mono>,
}

impl IdleTime {
    /// Removes the idle time from a subscription's stored properties.
    pub(crate) fn take_from(properties: &mut BTreeMap<String, String>) -> Self {
        let since_ms = properties.remove(IDLE_SINCE).and_then(|text| text.parse().ok());
        Self { since_ms, stored_ms: since_ms, ..Self::default() }
    }

    /// Call this when a write of the user's properties has ended. It has removed the idle time, or has been
    /// overwritten by a concurrent write of the idle time.
    pub(crate) fn properties_replaced(&mut self) {
        self.is_stale |= self.since_ms.is_some() || self.stored_ms.is_some() || self.is_writing;
    }

    pub(crate) fn needs_write(&self) -> bool {
        !self.is_writing && (self.is_stale || self.since_ms != self.stored_ms)
    }
}
