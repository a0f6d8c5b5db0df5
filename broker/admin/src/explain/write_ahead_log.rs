//! What the state of a broker's write-ahead log says about its object store.

use super::facts::finding;
use crate::human::size;
use geminga_api::Finding;
use geminga_api::Severity::{Critical, Info, Warning};
use geminga_broker_wal::{Slowness, Stats as WalStats};
use std::time::Duration;

/// A log has stalled if it has acknowledged nothing for this long, unless its store is merely slow.
const STALL: Duration = Duration::from_secs(6);

pub(super) fn is_stalled(stats: &WalStats) -> bool {
    stats.waiting >= STALL && stats.slowness.is_none()
}

/// Completes the sentence "The object store is slow: ".
pub(super) fn describe(slowness: Slowness) -> String {
    let latency = slowness.latency.map(|it| format!("a request takes {:.1} s", it.as_secs_f32()));
    let link = slowness.upload_rate.map(|rate| format!("uploads fill the link at about {}/s", size(rate)));
    latency.into_iter().chain(link).collect::<Vec<_>>().join(", and ")
}

/// The finding of `doctor`.
pub(super) fn check(broker: &str, stats: &WalStats) -> Option<Finding> {
    let cause = stats.failure.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
    if is_stalled(stats) {
        let seconds = stats.waiting.as_secs();
        let text =
            format!("The write-ahead log of broker {broker} has stored nothing for {seconds} s{cause}.");
        return Some(finding("wal_stalled", Critical, text, None));
    }
    if let Some(slowness) = stats.slowness {
        let text = format!("The object store of broker {broker} is slow: {}.", describe(slowness));
        return Some(finding("object_store_slow", Warning, text, None));
    }
    // Object stores fail single requests routinely.
    let text =
        format!("The write-ahead log of broker {broker} has repeated a request in the last minute{cause}.");
    stats.failure.is_some().then(|| finding("wal_retries", Info, text, None))
}
