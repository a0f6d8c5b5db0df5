//! The classic group protocol: all members join, the leader assigns, and all members fetch their assignment.
//!
//! The group's row is marked unstable before a member is added or removed, and stable after all assignments are
//! written. A group that loads as stable continues in its generation; any other rebalances.

use super::assignor::{Partitions, Topics};
use super::classic_members::{self as members, Member, Members, payload_bytes};
use super::limits::{MEMBERS_MAX, PAYLOAD_BYTES_MAX};
use super::payload;
use super::rows::{ClassicRow, GroupRow, Subscription};
use super::step::{GroupResult, Reply, Sender, Step, Ticket, millis};
use bytes::Bytes;
use geminga_api::groups::GroupState;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use std::collections::HashMap;
use std::time::Duration;

/// The first rebalance of an empty group waits until no member has joined for this time.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
const INITIAL_DELAY_MAX: Duration = Duration::from_secs(3);
/// The longest time for which an id from `MEMBER_ID_REQUIRED` can be used to join.
const RESERVATION_MAX: Duration = Duration::from_secs(60);

/// A classic member's subscription in the terms of the consumer protocol.
pub(crate) struct Resolved {
    pub(crate) subscription: Subscription,
    pub(crate) topics: Topics,
    pub(crate) owned: Partitions,
}

pub(crate) struct Join {
    pub(crate) row: ClassicRow,
    pub(crate) protocol_type: String,
    /// Whether the request had no member id, so that `row` has a new one.
    pub(crate) is_new: bool,
    /// The version of JoinGroup. 4 adds `MEMBER_ID_REQUIRED`, and 9 lets a leader skip the assignment.
    pub(crate) version: i16,
    /// The member's subscription, if the group had members of the consumer protocol a moment ago.
    pub(crate) resolved: Option<Resolved>,
}

pub(crate) struct SyncRequest<'a> {
    pub(crate) sender: Sender<'a>,
    pub(crate) protocol_type: Option<&'a str>,
    pub(crate) protocol: Option<&'a str>,
    pub(crate) assignments: HashMap<&'a str, &'a [u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Empty,
    Joining {
        since: Mono,
        is_initial: bool,
    },
    Syncing,
    Stable,
}

#[derive(Default)]
pub(crate) struct Classic {
    pub(crate) row: GroupRow,
    pub(crate) members: Members,
    /// The ids from `MEMBER_ID_REQUIRED` that have not joined yet, with their expiry. They are not stored.
    pub(super) reserved: HashMap<String, Mono>,
    phase: Phase,
}

impl Classic {
    pub(crate) fn new(row: GroupRow) -> Self {
        Self { row, ..Self::default() }
    }

    pub(super) fn load_member(&mut self, row: ClassicRow, now: Mono) {
        self.members.insert(row.identity.id.clone(), Member::new(ClassicRow { converted: None, ..row }, now));
        // A crash can come between the row of a restarted static leader and the group's row that names it.
        let is_stable = self.row.is_stable && self.members.contains_key(&self.row.leader);
        self.phase = if is_stable { Phase::Stable } else { Phase::Joining { since: now, is_initial: false } };
    }

    pub(crate) fn state(&self) -> GroupState {
        match self.phase {
            Phase::Empty => GroupState::Empty,
            Phase::Joining { .. } => GroupState::PreparingRebalance,
            Phase::Syncing => GroupState::CompletingRebalance,
            Phase::Stable => GroupState::Stable,
        }
    }

    /// Whether a rebalance cannot continue without a request of this member.
    pub(crate) fn waits_for(&self, member: &Member) -> bool {
        match self.phase {
            Phase::Joining { .. } => member.joining.is_none(),
            Phase::Syncing => member.row.identity.id == self.row.leader,
            Phase::Empty | Phase::Stable => false,
        }
    }

    /// Unless this fails, the ticket gets a reply in this step or a later one.
    pub(super) fn join(&mut self, join: Join, ticket: Ticket, step: &mut Step<'_>) -> GroupResult {
        let previous = self.admit(&join, step)?.and_then(|id| self.members.remove(&id));
        let id = join.row.identity.id.clone();
        let mut member = Member::new(join.row, step.now);
        let mut keeps_generation = false;
        let known_leader = self.row.leader.clone();
        if let Some(mut previous) = previous {
            let error = if join.is_new {
                ResponseError::FencedInstanceId
            } else {
                ResponseError::RebalanceInProgress
            };
            previous.fail_requests(error, step);
            keeps_generation = self.can_continue(&previous, &member);
            if previous.row.identity.id == self.row.leader {
                self.row.leader.clone_from(&id);
            }
            member.row.identity.instance_id = previous.row.identity.instance_id;
            member.row.assignment = previous.row.assignment;
            member.sync_deadline = previous.sync_deadline;
        }
        self.row.protocol_type = join.protocol_type;
        self.members.insert(id.clone(), member);
        if keeps_generation && members::select_protocol(&self.members) == self.row.protocol {
            self.members[&id].store(step);
            let mut reply = self.join_reply(&id);
            if self.row.leader != known_leader {
                step.put_group(&mut self.row);
                reply.skip_assignment = join.version >= 9;
                if !reply.skip_assignment {
                    // An older client would compute an assignment that nobody receives, so it acts as a follower.
                    reply.group.leader = known_leader;
                    reply.members = Vec::new();
                }
            }
            step.replies.push((ticket, Ok(reply)));
            return Ok(());
        }
        self.start_rebalance(step);
        if let Some(member) = self.members.get_mut(&id) {
            member.joining = Some(ticket);
            member.store(step);
        }
        self.try_complete_join(step);
        Ok(())
    }

    /// Checks a join, and returns the id of the member that it updates or replaces.
    fn admit(&mut self, join: &Join, step: &Step<'_>) -> GroupResult<Option<String>> {
        let id = &join.row.identity.id;
        let instance_id = join.row.identity.instance_id.as_deref();
        let has_same_type = self.members.is_empty() || join.protocol_type == self.row.protocol_type;
        let has_common_protocol = join.row.protocols.iter().any(|it| members::all_support(&self.members, it));
        if join.protocol_type.is_empty() || !has_same_type || !has_common_protocol {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        let previous = if join.is_new {
            members::find_static(&self.members, instance_id)
        } else if instance_id.is_none() && self.reserved.remove(id).is_some() {
            None
        } else {
            Some(members::find(&self.members, id, instance_id)?)
        };
        let is_too_many = previous.is_none() && self.members.len() + self.reserved.len() >= MEMBERS_MAX;
        if is_too_many || !step.has_space(previous.map(|it| payload_bytes(&it.row)), payload_bytes(&join.row))
        {
            return Err(ResponseError::GroupMaxSizeReached);
        }
        if join.is_new && instance_id.is_none() && join.version >= 4 {
            self.reserved
                .insert(id.clone(), step.now + millis(join.row.session_timeout_ms).min(RESERVATION_MAX));
            return Err(ResponseError::MemberIdRequired);
        }
        Ok(previous.map(|it| it.row.identity.id.clone()))
    }

    /// Whether a member that joins again can stay in the current generation.
    fn can_continue(&self, old: &Member, new: &Member) -> bool {
        if old.row.identity.id != new.row.identity.id {
            // A restarted static member has other metadata, such as no owned partitions. Only its topics matter.
            let [old, new] =
                [old, new].map(|it| payload::subscribed_topics(it.metadata(&self.row.protocol)?));
            return self.phase == Phase::Stable
                && (self.row.protocol_type != payload::CONSUMER || old == new);
        }
        // The leader of a stable group joins to ask for a rebalance, for example after partitions were added.
        let is_follower = self.phase == Phase::Stable && old.row.identity.id != self.row.leader;
        old.row.protocols == new.row.protocols && (self.phase == Phase::Syncing || is_follower)
    }

    fn join_reply(&self, id: &str) -> Reply {
        let mut reply = Reply { group: self.row.clone(), ..Reply::default() };
        if id == self.row.leader {
            let metadata = |member: &Member| member.metadata(&self.row.protocol).cloned().unwrap_or_default();
            reply.members = self.members.values().map(|it| (it.row.identity.clone(), metadata(it))).collect();
        }
        reply
    }

    fn start_rebalance(&mut self, step: &mut Step<'_>) {
        if matches!(self.phase, Phase::Joining { .. }) {
            return;
        }
        self.phase = Phase::Joining { since: step.now, is_initial: self.phase == Phase::Empty };
        self.row.is_stable = false;
        step.put_group(&mut self.row);
        for member in self.members.values_mut() {
            member.sync_deadline = None;
            if member.syncing.is_some() {
                member.last_seen = step.now;
                member.fail_requests(ResponseError::RebalanceInProgress, step);
            }
        }
    }

    fn try_complete_join(&mut self, step: &mut Step<'_>) {
        let Phase::Joining { since, is_initial } = self.phase else { return };
        let now = step.now;
        let timeout = members::rebalance_timeout(&self.members);
        let is_delayed = is_initial && now < since + INITIAL_DELAY_MAX;
        let is_ready =
            |it: &Member| it.joining.is_some() && (!is_delayed || now >= it.last_seen + INITIAL_DELAY);
        if now < since + timeout && !self.members.values().all(is_ready) {
            return;
        }
        // A static member stays until its session expires.
        self.remove_where(|it| it.joining.is_none() && it.row.identity.instance_id.is_none(), step);
        let mut candidates = self.members.get(&self.row.leader).into_iter().chain(self.members.values());
        let leader = candidates.find(|it| it.joining.is_some()).map(|it| it.row.identity.id.clone());
        if leader.is_none() && !self.members.is_empty() {
            self.phase = Phase::Joining { since: now, is_initial: false };
            return;
        }
        self.phase = if leader.is_some() { Phase::Syncing } else { Phase::Empty };
        self.row.leader = leader.unwrap_or_default();
        self.row.is_stable = false;
        self.row.protocol = members::select_protocol(&self.members).to_owned();
        self.row.epoch = self.row.epoch.saturating_add(1);
        step.put_group(&mut self.row);
        let mut joined = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(ticket) = member.joining.take() {
                member.last_seen = now;
                member.sync_deadline = Some(now + timeout);
                joined.push((ticket, id.clone()));
            }
        }
        step.replies.extend(joined.into_iter().map(|(ticket, id)| (ticket, Ok(self.join_reply(&id)))));
    }

    /// Checks the sender's id and generation, and renews its session.
    fn renew(&mut self, sender: Sender<'_>, now: Mono) -> GroupResult<&mut Member> {
        members::find(&self.members, sender.id, sender.instance_id)?;
        if sender.epoch != self.row.epoch {
            return Err(ResponseError::IllegalGeneration);
        }
        let member = self.members.get_mut(sender.id).ok_or(ResponseError::UnknownMemberId)?;
        member.last_seen = now;
        Ok(member)
    }

    /// Unless this fails, the ticket gets a reply in this step or a later one.
    pub(crate) fn sync(
        &mut self,
        sync: &SyncRequest<'_>,
        ticket: Ticket,
        step: &mut Step<'_>,
    ) -> GroupResult {
        self.heartbeat(sync.sender, step.now)?;
        if sync.protocol_type.is_some_and(|it| it != self.row.protocol_type)
            || sync.protocol.is_some_and(|it| it != self.row.protocol)
        {
            return Err(ResponseError::InconsistentGroupProtocol);
        }
        if self.phase == Phase::Syncing && sync.sender.id == self.row.leader {
            self.assign(&sync.assignments, step)?;
        }
        let member = self.renew(sync.sender, step.now)?;
        member.sync_deadline = None;
        step.fail(member.syncing.replace(ticket), ResponseError::RebalanceInProgress);
        if self.phase == Phase::Stable {
            for member in self.members.values_mut() {
                let Some(ticket) = member.syncing.take() else { continue };
                member.last_seen = step.now;
                let group = self.row.clone();
                let assignment = member.row.assignment.clone();
                step.replies.push((ticket, Ok(Reply { group, assignment, ..Reply::default() })));
            }
        }
        Ok(())
    }

    fn assign(&mut self, assignments: &HashMap<&str, &[u8]>, step: &mut Step<'_>) -> GroupResult {
        let assignment_of = |id: &str| assignments.get(id).copied().unwrap_or_default();
        for (id, member) in &self.members {
            let size = assignment_of(id).len();
            if size > PAYLOAD_BYTES_MAX || !step.has_space(Some(member.row.assignment.len()), size) {
                return Err(ResponseError::MessageTooLarge);
            }
        }
        for (id, member) in &mut self.members {
            if member.row.assignment != assignment_of(id) {
                member.row.assignment = Bytes::copy_from_slice(assignment_of(id));
                member.store(step);
            }
        }
        self.phase = Phase::Stable;
        self.row.is_stable = true;
        step.put_group(&mut self.row);
        Ok(())
    }

    pub(crate) fn heartbeat(&mut self, sender: Sender<'_>, now: Mono) -> GroupResult {
        self.renew(sender, now)?;
        match self.phase {
            Phase::Joining { .. } => Err(ResponseError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    pub(super) fn check_commit(
        &mut self,
        sender: Sender<'_>,
        is_transactional: bool,
        now: Mono,
    ) -> GroupResult {
        self.renew(sender, now)?;
        if self.phase == Phase::Syncing && !is_transactional {
            return Err(ResponseError::RebalanceInProgress);
        }
        Ok(())
    }

    /// An administrator may name a static member by its instance id alone.
    pub(super) fn leave(&mut self, id: &str, instance_id: Option<&str>, step: &mut Step<'_>) -> GroupResult {
        if self.reserved.remove(id).is_some() {
            return Ok(());
        }
        let member = match id {
            "" => members::find_static(&self.members, instance_id).ok_or(ResponseError::UnknownMemberId)?,
            id => members::find(&self.members, id, instance_id)?,
        };
        let id = member.row.identity.id.clone();
        self.remove_where(|it| it.row.identity.id == id, step);
        self.try_complete_join(step);
        Ok(())
    }

    fn remove_where(&mut self, is_removed: impl Fn(&Member) -> bool, step: &mut Step<'_>) {
        let ids: Vec<_> =
            self.members.iter().filter(|(_, it)| is_removed(it)).map(|(id, _)| id.clone()).collect();
        for id in ids {
            let Some(mut member) = self.members.remove(&id) else { continue };
            member.fail_requests(ResponseError::UnknownMemberId, step);
            self.start_rebalance(step);
            step.delete(member.row.identity.key());
        }
    }

    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        let now = step.now;
        self.reserved.retain(|_, expiry| now < *expiry);
        self.remove_where(|member| member.has_expired(now), step);
        self.try_complete_join(step);
    }
}
