//! The state, members and lag of a consumer group. These types travel between brokers and in the REST API.

use geminga_common::names::TopicName;
use serde::{Deserialize, Serialize};

/// How much a query reports. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Detail {
    /// The name, type and state.
    State,
    /// The members, partitions and committed offsets.
    Offsets,
    /// The bounds and lag of each partition. This loads the topics.
    #[default]
    Lag,
}

/// Selects groups of a namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupQuery {
    /// Only the group of this name.
    pub group: Option<String>,
    /// Only the groups that read this topic or partition, without their other partitions.
    pub topic: Option<TopicName>,
    /// How much to report.
    pub detail: Detail,
}

/// The result of a request to delete a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Deletion {
    /// The group and its offsets were deleted.
    Deleted,
    /// There is no such group.
    NotFound,
    /// The group was kept because it has members.
    HasMembers,
}
