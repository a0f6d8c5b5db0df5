//! Moving the offsets of a consumer group. These types travel between brokers and in the REST API.

use geminga_api::groups::OffsetChange;
use geminga_common::names::TopicName;
use serde::{Deserialize, Serialize};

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
