//! The state, members and lag of a consumer group. These types travel between brokers and in the REST API.

use geminga_common::names::TopicName;
use schemars::JsonSchema;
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

/// The state of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub enum GroupState {
    /// There are no members.
    #[default]
    Empty,
    /// The coordinator waits for the members to join again.
    PreparingRebalance,
    /// The coordinator waits for the leader's assignment.
    CompletingRebalance,
    /// Partitions are moving between members.
    Reconciling,
    /// Every member has its assignment.
    Stable,
}

impl GroupState {
    /// The name that clients and the REST API show.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }

    /// Whether the assignment is changing.
    #[must_use]
    pub fn is_rebalancing(self) -> bool {
        !matches!(self, Self::Empty | Self::Stable)
    }
}

/// A consumer group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupStatus {
    /// The group id.
    pub name: String,
    /// The rebalance protocol: `classic`, `consumer` or `share`.
    pub group_type: String,
    /// The kind of its members, such as `consumer` or `connect`. Empty if it never had any.
    pub protocol_type: String,
    /// Its state.
    pub state: GroupState,
    /// The generation or group epoch, which rises with every rebalance.
    pub generation: i32,
    /// The assignment strategy.
    pub assignor: String,
    /// Its members.
    pub members: Vec<GroupMember>,
    /// The partitions that have a committed offset or are assigned.
    pub partitions: Vec<GroupPartition>,
}

impl GroupStatus {
    /// The total lag of the partitions with a committed offset. `None` if there is none, or one did not answer.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        let mut committed = self.partitions.iter().filter(|it| it.committed_offset.is_some()).peekable();
        committed.peek()?;
        committed.map(|it| it.lag).sum()
    }
}

/// A member of a consumer group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupMember {
    /// The member id.
    pub id: String,
    /// The instance id of a static member.
    pub instance_id: Option<String>,
    /// The name that the client gave itself.
    pub client_id: String,
    /// The client's IP address.
    pub host: String,
    /// Whether a rebalance waits for this member.
    pub delays_rebalance: bool,
}

/// The progress of a group in one partition. Offsets are message indexes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupPartition {
    /// The full name of the partition, or of a non-partitioned topic.
    #[schemars(with = "String")]
    pub topic: TopicName,
    /// The id of the member that it is assigned to.
    pub member: Option<String>,
    /// The offset at which the group continues.
    pub committed_offset: Option<u64>,
    /// The first offset that can be read. Null if the partition did not answer in time.
    pub start_offset: Option<u64>,
    /// The offset of the next message. Null if the partition did not answer in time.
    pub end_offset: Option<u64>,
    /// The end offset minus the committed offset, and at least 0.
    pub lag: Option<u64>,
    /// Whether retention or compaction keeps messages. A group's offsets keep none.
    pub has_retention: bool,
}

impl GroupPartition {
    /// The part of the lag that is still stored. `None` if the partition did not answer.
    #[must_use]
    pub fn unread(&self) -> Option<u64> {
        let Some(committed) = self.committed_offset else { return Some(0) };
        Some(self.end_offset?.saturating_sub(committed.max(self.start_offset?)))
    }
}
