//! The inputs and effects of one event in a group.

use super::assignor::Partitions;
use super::rows::{self, GroupRow, Identity, Key};
use bytes::Bytes;
use geminga_broker_topic::table::RowChange;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use std::time::Duration;

/// Even in a full shard, a value may grow to this size, so that existing groups keep working.
const SMALL_VALUE_BYTES: usize = 512;

pub(crate) type GroupResult<T = ()> = Result<T, ResponseError>;

/// Names a request that waits for its [`Reply`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Ticket(pub(crate) u64);

/// The member that a request claims to come from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    pub(crate) id: &'a str,
    pub(crate) instance_id: Option<&'a str>,
    /// The classic generation, or the member epoch.
    pub(crate) epoch: i32,
}

/// A classic member's view of a generation: the answer to JoinGroup and to SyncGroup.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Reply {
    pub(crate) group: GroupRow,
    /// All members with their metadata. Only the leader's JoinGroup gets them.
    pub(crate) members: Vec<(Identity, Bytes)>,
    /// Whether the leader must keep the current assignment.
    pub(crate) skip_assignment: bool,
    /// Only SyncGroup gets it.
    pub(crate) assignment: Bytes,
    /// Replaces `assignment` in a group of the consumer protocol.
    pub(crate) partitions: Option<Partitions>,
}

/// One event. Its result and its replies may be sent only when its changes, and all earlier ones, are durable.
#[derive(Default)]
pub(crate) struct Step<'a> {
    pub(crate) group: &'a str,
    pub(crate) now: Mono,
    pub(crate) wall_ms: u64,
    /// Whether the shard has no space for more state.
    pub(crate) is_full: bool,
    pub(crate) changes: Vec<RowChange>,
    pub(crate) replies: Vec<(Ticket, GroupResult<Reply>)>,
}

impl Step<'_> {
    pub(crate) fn put(&mut self, key: Key<'_>, row: &impl prost::Message) {
        self.changes.push((key.encode(self.group), Some(rows::encode(row))));
    }

    pub(crate) fn put_group(&mut self, row: &mut GroupRow) {
        row.written_ms = self.wall_ms.max(1);
        self.put(Key::Group, &*row);
    }

    pub(crate) fn delete(&mut self, key: Key<'_>) {
        self.changes.push((key.encode(self.group), None));
    }

    /// Makes sure that the step has a change, because only the shard's current owner can complete a write.
    pub(crate) fn confirm_ownership(&mut self) {
        if self.changes.is_empty() {
            // No member has an empty id.
            self.delete(Key::Member(""));
        }
    }

    pub(crate) fn fail(&mut self, ticket: Option<Ticket>, error: ResponseError) {
        self.replies.extend(ticket.map(|ticket| (ticket, Err(error))));
    }

    /// Whether a value of `new` bytes may be added, or may replace one of `old` bytes.
    pub(crate) fn has_space(&self, old: Option<usize>, new: usize) -> bool {
        !self.is_full || old.is_some_and(|old| new <= old.max(SMALL_VALUE_BYTES))
    }
}

pub(crate) fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}
