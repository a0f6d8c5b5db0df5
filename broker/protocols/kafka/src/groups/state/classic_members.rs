//! The members of a classic group: their sessions, their ids, and the choice of an assignment strategy.

use super::rows::{ClassicRow, Protocol};
use super::step::{GroupResult, Step, Ticket, millis};
use bytes::Bytes;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

pub(crate) struct Member {
    pub(crate) row: ClassicRow,
    pub(super) last_seen: Mono,
    /// Its waiting JoinGroup.
    pub(super) joining: Option<Ticket>,
    /// Its waiting SyncGroup.
    pub(super) syncing: Option<Ticket>,
    /// The time by which it must send this generation's SyncGroup.
    pub(super) sync_deadline: Option<Mono>,
}

impl Member {
    pub(super) fn new(row: ClassicRow, now: Mono) -> Self {
        Self { row, last_seen: now, joining: None, syncing: None, sync_deadline: None }
    }

    pub(crate) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.row.protocols.iter().find(|it| it.name == protocol).map(|it| &it.metadata)
    }

    /// A member cannot send heartbeats while it waits, so its session does not expire then.
    pub(super) fn has_expired(&self, now: Mono) -> bool {
        let is_silent = now >= self.last_seen + millis(self.row.session_timeout_ms);
        let is_waiting = self.joining.is_some() || self.syncing.is_some();
        !is_waiting && (is_silent || self.sync_deadline.is_some_and(|deadline| now >= deadline))
    }

    pub(super) fn fail_requests(&mut self, error: ResponseError, step: &mut Step<'_>) {
        step.fail(self.joining.take(), error);
        step.fail(self.syncing.take(), error);
    }

    pub(super) fn store(&self, step: &mut Step<'_>) {
        step.put(self.row.identity.key(), &self.row);
    }
}

/// Members by member id.
pub(crate) type Members = BTreeMap<String, Member>;

pub(super) fn find_static<'a>(members: &'a Members, instance_id: Option<&str>) -> Option<&'a Member> {
    instance_id?;
    members.values().find(|it| it.row.identity.instance_id.as_deref() == instance_id)
}

/// The member with this id, unless another one has taken over the instance id.
pub(super) fn find<'a>(members: &'a Members, id: &str, instance_id: Option<&str>) -> GroupResult<&'a Member> {
    match members.get(id) {
        Some(member)
            if instance_id.is_none() || member.row.identity.instance_id.as_deref() == instance_id =>
        {
            Ok(member)
        }
        _ if find_static(members, instance_id).is_some() => Err(ResponseError::FencedInstanceId),
        _ => Err(ResponseError::UnknownMemberId),
    }
}

pub(super) fn all_support(members: &Members, protocol: &Protocol) -> bool {
    members.values().all(|member| member.metadata(&protocol.name).is_some())
}

/// Of the strategies that all members support, the one that most of them prefer.
pub(super) fn select_protocol(members: &Members) -> &str {
    let offered = members.values().take(1).flat_map(|member| &member.row.protocols);
    let mut votes: HashMap<&str, usize> =
        offered.filter(|it| all_support(members, it)).map(|it| (it.name.as_str(), 0)).collect();
    for member in members.values() {
        if let Some(choice) = member.row.protocols.iter().find(|it| votes.contains_key(it.name.as_str())) {
            *votes.entry(&choice.name).or_default() += 1;
        }
    }
    votes.into_iter().max_by_key(|&(name, count)| (count, name)).map_or("", |(name, _)| name)
}

pub(super) fn rebalance_timeout(members: &Members) -> Duration {
    millis(members.values().map(|member| member.row.rebalance_timeout_ms).max().unwrap_or(0))
}

pub(crate) fn payload_bytes(row: &ClassicRow) -> usize {
    row.protocols.iter().map(|it| it.name.len() + it.metadata.len()).sum()
}
