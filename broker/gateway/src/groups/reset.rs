//! Moving the offsets of a consumer group. These types travel between brokers and in the REST API.

use geminga_common::names::TopicName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where a reset moves each offset. A result outside the partition becomes its start or its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum ResetTarget {
    /// The first stored message.
    Earliest,
    /// The end, after all messages.
    Latest,
    /// The first message with at least this time, in milliseconds since 1970.
    Time(u64),
    /// This offset.
    Offset(u64),
    /// This many messages forwards, or backwards if negative. A partition without an offset stays as it is.
    Shift(i64),
}

/// The effect of a reset on one partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OffsetChange {
    /// The full name of the partition, or of a non-partitioned topic.
    #[schemars(with = "String")]
    pub topic: TopicName,
    /// The offset before the reset, if the group has one.
    pub from: Option<u64>,
    /// The offset after it.
    pub to: u64,
    /// The stored messages that the group will never read.
    pub skipped: u64,
    /// The messages that it will read again.
    pub repeated: u64,
    /// The lag after the reset.
    pub lag: u64,
}

impl OffsetChange {
    /// Moves an offset as close to `wanted` as a partition with the offsets `first..end` allows.
    #[must_use]
    pub fn new(topic: TopicName, from: Option<u64>, wanted: u64, first: u64, end: u64) -> Self {
        let within = |offset: u64| offset.max(first).min(end);
        let to = within(wanted);
        let old = within(from.unwrap_or(wanted));
        Self {
            topic,
            from,
            to,
            skipped: to.saturating_sub(old),
            repeated: old.saturating_sub(to),
            lag: end - to,
        }
    }
}

/// What a reset would do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResetPlan {
    /// The group's members, which must leave before the reset.
    pub members: usize,
    /// The change in each partition.
    pub changes: Vec<OffsetChange>,
}

/// Why offsets cannot be reset.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResetRefusal {
    /// There is no such group.
    NotFound,
    /// The topic or partition does not exist, or groups cannot read it.
    UnknownTopic(TopicName),
    /// The group has members.
    HasMembers,
    /// The coordinator has no space for more offsets.
    Full,
}

#[test]
fn only_stored_messages_are_counted() {
    let counts = |from, wanted| {
        let change = OffsetChange::new(TopicName::parse("t").unwrap(), from, wanted, 10, 30);
        [change.to, change.skipped, change.repeated, change.lag]
    };
    assert_eq!(counts(Some(25), 0), [10, 0, 15, 20]);
    assert_eq!(counts(Some(3), u64::MAX), [30, 20, 0, 0]);
    assert_eq!(counts(Some(99), 28), [28, 0, 2, 2]);
    assert_eq!(counts(None, 12), [12, 0, 0, 18]);
}
