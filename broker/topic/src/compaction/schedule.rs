//! Decides when a topic is compacted, and when its view has expired. No I/O. Times are milliseconds since 1970.

use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_storage::compacted::ViewTimes;

/// How far a topic is compacted.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    /// The times and the size of the view.
    pub(crate) view: Option<(ViewTimes, u64)>,
    /// The size of the entries after the view.
    pub(crate) dirty_bytes: u64,
    /// A lower bound of their timestamps.
    pub(crate) dirty_since_ms: Option<u64>,
}

impl Progress {
    /// The earliest time at which there may be work.
    pub(crate) fn due_ms(self, policies: &TopicPolicies) -> Option<u64> {
        self.compaction_ms(policies).into_iter().chain(self.expiry_ms(policies)).min()
    }

    pub(super) fn compaction_ms(self, policies: &TopicPolicies) -> Option<u64> {
        let is_large = self.dirty_bytes > policies.compaction_threshold?;
        let Some(rules) = policies.timed_compaction() else { return is_large.then_some(0) };
        let (times, view_bytes) = self.view.unwrap_or_default();
        let is_dirty = self.dirty_bytes as f64 >= rules.dirty_ratio * (self.dirty_bytes + view_bytes) as f64;
        let ages = [
            is_dirty.then_some(if is_large { 0 } else { rules.segment_ms }),
            // Uncompacted entries are not trimmed.
            policies.view_retention().and_then(|retention| retention.time_ms),
        ];
        let age_ms = ages.into_iter().flatten().fold(rules.lag_max_ms, u64::min).max(rules.lag_min_ms);
        let since_ms = self.dirty_since_ms.max(times.horizon_ms).filter(|_| self.dirty_bytes > 0);
        let tombstones = times.tombstones.map(|(_, since_ms)| since_ms.saturating_add(rules.tombstone_ms));
        since_ms.map(|ms| ms.saturating_add(age_ms)).into_iter().chain(tombstones).min()
    }

    /// When all entries of the view may be expired.
    fn expiry_ms(self, policies: &TopicPolicies) -> Option<u64> {
        let ((times, _), retention) = self.view.zip(policies.view_retention())?;
        if retention.size_bytes.is_some_and(|max| self.dirty_bytes >= max) {
            return Some(0);
        }
        Some(times.horizon_ms.unwrap_or(0).saturating_add(retention.time_ms?))
    }
}
