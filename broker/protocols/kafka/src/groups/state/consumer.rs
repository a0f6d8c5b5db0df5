//! The consumer group protocol (KIP-848): the coordinator assigns, and members converge through heartbeats.
//!
//! A partition enters a member's row only after it has left every other row, and a new group epoch is written
//! before a member gets it. Target assignments are computed again after a load.
//!
//! A share group (KIP-932) differs only in that a partition may have several members, and so needs no revocation.

use super::assignor::{self, Assignor, Partitions, Subscriber, Topics};
use super::consumer_member::{JOIN_EPOCH, Member, STATIC_LEAVE_EPOCH};
use super::limits::{MEMBERS_MAX, PARTITIONS_MAX, TOPICS_MAX};
use super::rows::{ClassicRow, Epochs, GroupRow, Identity, Settings};
use super::step::{GroupResult, Sender, Step};
use geminga_api::groups::GroupState;
use kafka_protocol::ResponseError;
use prost::Message as _;
use std::collections::BTreeMap;
use std::sync::Arc;

/// About the stored size of one subscribed topic.
const TOPIC_BYTES: usize = 24;

/// A heartbeat of a member that joins or stays.
pub(crate) struct Heartbeat {
    pub(crate) identity: Identity,
    pub(crate) epoch: i32,
    /// The member's settings, including those that the request left out as unchanged.
    pub(crate) settings: Settings,
    /// The topics of the subscription, if they were resolved for this heartbeat.
    pub(crate) topics: Option<Arc<Topics>>,
    /// The partitions that the member reads, if it reported them. Empty when it joins.
    pub(crate) owned: Option<Partitions>,
    /// Whether the request had all fields, as it does when a member joins and after an error.
    pub(crate) is_complete: bool,
    /// Set if this stands for the JoinGroup of a classic member.
    pub(crate) classic: Option<ClassicRow>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    pub(crate) epoch: i32,
    /// `None` if the member already knows it.
    pub(crate) assignment: Option<Partitions>,
    pub(crate) is_reconciled: bool,
}

pub(crate) struct Consumer {
    pub(crate) row: GroupRow,
    pub(crate) members: BTreeMap<String, Member>,
    /// False from a load until the assignor has run.
    has_targets: bool,
}

impl Consumer {
    pub(super) fn new(row: GroupRow) -> Self {
        Self { row, members: BTreeMap::new(), has_targets: false }
    }

    pub(crate) fn state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.row.is_share
            || self.members.values().all(|member| member.is_reconciled(self.row.epoch))
        {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// The assignor that most members ask for.
    pub(crate) fn assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            self.members
                .values()
                .filter(|it| it.settings.assignor.as_deref() == Some(assignor.name()))
                .count()
        };
        if self.row.is_share {
            Assignor::Simple
        } else if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    fn find_static(&self, instance_id: Option<&str>) -> Option<&Member> {
        instance_id?;
        self.members.values().find(|it| it.identity.instance_id.as_deref() == instance_id)
    }

    pub(crate) fn find(&self, id: &str, instance_id: Option<&str>) -> GroupResult<&Member> {
        match self.members.get(id) {
            Some(member)
                if instance_id.is_none() || member.identity.instance_id.as_deref() == instance_id =>
            {
                Ok(member)
            }
            _ if self.find_static(instance_id).is_some() => Err(ResponseError::FencedInstanceId),
            _ => Err(ResponseError::UnknownMemberId),
        }
    }

    /// The member that a heartbeat updates or replaces.
    fn identify(&self, beat: &Heartbeat) -> GroupResult<Option<&Member>> {
        let id = &beat.identity.id;
        let instance_id = beat.identity.instance_id.as_deref();
        if beat.epoch != JOIN_EPOCH {
            let member = self.find(id, instance_id)?;
            member.check_heartbeat(beat.epoch, beat.owned.as_ref())?;
            return Ok(Some(member));
        }
        match (self.members.get(id), self.find_static(instance_id)) {
            (Some(member), _) if member.identity.instance_id.as_deref() == instance_id => Ok(Some(member)),
            (Some(_), _) => Err(ResponseError::FencedInstanceId),
            // A classic static member does not leave before it is replaced.
            (None, Some(member)) if member.classic.is_some() || beat.classic.is_some() => Ok(Some(member)),
            (None, Some(member)) if member.epochs.current != STATIC_LEAVE_EPOCH => {
                Err(ResponseError::UnreleasedInstanceId)
            }
            (None, member) => Ok(member),
        }
    }

    fn is_within_limits(&self, beat: &Heartbeat, previous: Option<&Member>, step: &Step<'_>) -> bool {
        let Some(topics) = &beat.topics else { return previous.is_some() };
        if previous.is_none_or(|it| it.topics != *topics) {
            let others = self.members.values().filter(|it| {
                it.identity.id != beat.identity.id && it.settings.subscription != beat.settings.subscription
            });
            let all = assignor::union(others.map(|it| &*it.topics).chain([&**topics]));
            if all.len() > TOPICS_MAX || all.values().map(|it| u64::from(*it)).sum::<u64>() > PARTITIONS_MAX {
                return false;
            }
        }
        let size = |settings: &Settings, topics: &Topics| settings.encoded_len() + topics.len() * TOPIC_BYTES;
        (previous.is_some() || self.members.len() < MEMBERS_MAX)
            && step.has_space(previous.map(|it| size(&it.settings, &it.topics)), size(&beat.settings, topics))
    }

    pub(super) fn heartbeat(&mut self, beat: Heartbeat, step: &mut Step<'_>) -> GroupResult<Progress> {
        let previous = self.identify(&beat)?;
        if !self.is_within_limits(&beat, previous, step) {
            return Err(ResponseError::GroupMaxSizeReached);
        }
        let previous = previous.map(|it| it.identity.id.clone()).and_then(|id| self.members.remove(&id));
        let mut needs_epoch = previous.as_ref().is_none_or(|it| {
            it.settings.subscription != beat.settings.subscription
                || it.settings.assignor != beat.settings.assignor
        });
        let id = beat.identity.id.clone();
        let mut member = previous.unwrap_or_default();
        let must_store =
            beat.epoch == JOIN_EPOCH || member.settings != beat.settings || beat.classic.is_some();
        member.classic = beat.classic;
        member.deadline = None;
        if beat.epoch == JOIN_EPOCH {
            member.identity = beat.identity;
            member.epochs = Epochs::default();
        }
        member.settings = beat.settings;
        member.last_seen = step.now;
        if let Some(topics) = beat.topics {
            needs_epoch |= member.topics != topics;
            member.topics = topics;
            member.resolved_at = step.now;
            needs_epoch |= self.share_topics(&member, step);
        }
        self.members.insert(id.clone(), member);
        if needs_epoch || !self.has_targets {
            needs_epoch |= self.compute_targets();
        }
        if needs_epoch {
            self.raise_epoch(step);
        }
        let free = self.free_partitions(&self.members[&id]);
        let member = self.members.get_mut(&id).ok_or(ResponseError::UnknownMemberId)?;
        let before = (member.epochs, member.revoking.len());
        let has_changed = !member.is_reconciled(self.row.epoch)
            && member.reconcile(self.row.epoch, beat.owned.as_ref(), free, step.now);
        if must_store || needs_epoch || has_changed || before != (member.epochs, member.revoking.len()) {
            member.store(step);
        }
        let missed_response = beat.epoch != before.0.current;
        Ok(Progress {
            epoch: member.epochs.current,
            assignment: (has_changed || beat.is_complete || missed_response).then(|| member.assigned.clone()),
            is_reconciled: member.is_reconciled(self.row.epoch),
        })
    }

    /// Gives a member's topics to all members with the same subscription, so that a new topic is spread over them
    /// in one rebalance. Returns whether any had other topics. They are stored with each member's next epoch.
    fn share_topics(&mut self, source: &Member, step: &Step<'_>) -> bool {
        let mut has_changed = false;
        for member in self.members.values_mut() {
            if member.settings.subscription == source.settings.subscription {
                has_changed |= member.topics != source.topics;
                member.topics = source.topics.clone();
                member.resolved_at = step.now;
            }
        }
        has_changed
    }

    /// Runs the assignor, and returns whether a target changed.
    fn compute_targets(&mut self) -> bool {
        let assignor = self.assignor();
        let mut members: Vec<_> = self.members.values_mut().collect();
        // A static member keeps its rank when its member id changes.
        members.sort_by(|a, b| a.identity.instance_id.cmp(&b.identity.instance_id));
        let subscribers: Vec<_> =
            members.iter().map(|it| Subscriber { topics: &it.topics, current: &it.target }).collect();
        let targets = assignor.assign(&subscribers);
        let mut has_changed = false;
        for (member, target) in members.into_iter().zip(targets) {
            has_changed |= member.target != target;
            member.target = target;
        }
        self.has_targets = true;
        has_changed
    }

    fn raise_epoch(&mut self, step: &mut Step<'_>) {
        self.row.epoch = self.row.epoch.saturating_add(1);
        step.put_group(&mut self.row);
    }

    /// The partitions of a member's target that it lacks and that no other member holds.
    pub(super) fn free_partitions(&self, member: &Member) -> Partitions {
        if member.is_reconciled(self.row.epoch) {
            return Partitions::new();
        }
        let mut free = &member.target - &member.assigned;
        if !free.is_empty() && !self.row.is_share {
            let others = self.members.values().filter(|it| it.identity.id != member.identity.id);
            for partition in others.flat_map(|it| it.assigned.iter().chain(&it.revoking)) {
                free.remove(partition);
            }
        }
        free
    }

    /// An administrator may name a static member by its instance id alone.
    pub(crate) fn leave(&mut self, sender: Sender<'_>, step: &mut Step<'_>) -> GroupResult {
        let member = match sender.id {
            "" => self.find_static(sender.instance_id).ok_or(ResponseError::UnknownMemberId)?,
            id => self.find(id, sender.instance_id)?,
        };
        let id = member.identity.id.clone();
        match self.members.get_mut(&id) {
            Some(member) if sender.epoch == STATIC_LEAVE_EPOCH => {
                member.epochs.current = STATIC_LEAVE_EPOCH;
                member.last_seen = step.now;
                member.revoking.clear();
                member.store(step);
            }
            _ => self.remove_where(|it| it.identity.id == id, step),
        }
        Ok(())
    }

    fn remove_where(&mut self, is_removed: impl Fn(&Member) -> bool, step: &mut Step<'_>) {
        if !self.members.values().any(&is_removed) {
            return;
        }
        self.raise_epoch(step);
        for member in self.members.values().filter(|it| is_removed(it)) {
            step.delete(member.identity.key());
        }
        self.members.retain(|_, member| !is_removed(member));
        self.compute_targets();
    }

    pub(super) fn tick(&mut self, session_ms: u32, step: &mut Step<'_>) {
        let now = step.now;
        self.remove_where(|member| member.has_expired(now, session_ms), step);
    }
}
