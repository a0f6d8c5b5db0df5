//! The age and size beyond which retention hides entries.

use crate::state::TopicState;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_storage::managed_ledger::{ReadEntry, Retention};

/// A retention at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Rule {
    /// Entries with a lower timestamp are expired.
    pub(crate) before_ms: Option<u64>,
    /// An entry is expired if this many bytes follow it.
    pub(crate) bytes: Option<u64>,
    /// Whether entries also expire for readers of the compacted view.
    pub(crate) covers_view: bool,
}

impl Rule {
    /// `None` if the topic has no retention or an unlimited one.
    pub(crate) fn of(topic: &TopicState) -> Option<Self> {
        Self::under(topic, &topic.policies)
    }

    /// The rule that the topic would have under `policies`.
    pub(crate) fn under(topic: &TopicState, policies: &TopicPolicies) -> Option<Self> {
        let of_view = policies.view_retention();
        let has_view = of_view.is_some() && topic.compacted.is_some();
        let retention = of_view.unwrap_or(policies.backlog.retention);
        (retention != Retention::FOREVER && (retention != Retention::NONE || has_view)).then(|| Self {
            before_ms: retention.time_ms.map(|ms| topic.wall_ms().saturating_sub(ms)),
            bytes: retention.size_bytes,
            covers_view: of_view.is_some() || topic.compaction_hold().is_none(),
        })
    }

    /// Whether an entry may be expired for readers by message index. Sizes are estimated.
    pub(crate) fn may_hide(self, topic: &TopicState, read: &ReadEntry) -> bool {
        let view = topic.compacted.as_ref().filter(|view| read.position < view.summary.horizon);
        let after = || topic.log.size_between(read.after(), topic.log.end()) + view.map_or(0, |it| it.bytes);
        let is_old = self.before_ms.is_some_and(|ms| read.entry.header.timestamp_ms < ms);
        self.covers_view && (is_old || self.bytes.is_some_and(|max| after() >= max))
    }
}
