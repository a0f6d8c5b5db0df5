//! A member of the consumer protocol, and its steps from its current assignment to its target.

use super::assignor::{Partitions, Topics, by_topic};
use super::rows::{ClassicRow, ConsumerRow, Epochs, Identity, Settings, TopicPartitions, TopicSize};
use super::step::{GroupResult, Step, millis};
use bytes::Bytes;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use std::sync::Arc;

use uuid::Uuid;

/// The epoch with which a member joins.
pub(crate) const JOIN_EPOCH: i32 = 0;
/// The epoch with which a static member leaves and keeps its partitions. With -1 a member leaves permanently.
pub(crate) const STATIC_LEAVE_EPOCH: i32 = -2;

#[derive(Default)]
pub(crate) struct Member {
    pub(crate) identity: Identity,
    pub(crate) settings: Settings,
    pub(crate) epochs: Epochs,
    /// The partitions that it may read.
    pub(crate) assigned: Partitions,
    /// The partitions that it was asked to release. No other member gets them until it confirms.
    pub(crate) revoking: Partitions,
    /// The assignor's result. It is not stored.
    pub(crate) target: Partitions,
    /// The topics to which its subscription resolved.
    pub(crate) topics: Arc<Topics>,
    pub(crate) resolved_at: Mono,
    pub(super) last_seen: Mono,
    revoking_since: Mono,
    /// Set if it speaks the classic protocol.
    pub(crate) classic: Option<ClassicRow>,
    /// The time by which a classic member must send its next JoinGroup or SyncGroup.
    pub(super) deadline: Option<Mono>,
}

impl Member {
    pub(super) fn load(row: ConsumerRow, now: Mono) -> Option<Self> {
        let topics = row.topics.iter().map(|it| Some((Uuid::from_slice(&it.id).ok()?, it.partitions)));
        let assigned = decode_partitions(&row.assigned)?;
        Some(Self {
            topics: Arc::new(topics.collect::<Option<_>>()?),
            revoking: decode_partitions(&row.revoking)?,
            target: assigned.clone(),
            assigned,
            identity: row.identity,
            settings: row.settings,
            epochs: row.epochs,
            resolved_at: Mono::ZERO,
            last_seen: now,
            revoking_since: now,
            classic: None,
            deadline: None,
        })
    }

    pub(super) fn store(&self, step: &mut Step<'_>) {
        let topics =
            self.topics.iter().map(|(id, count)| TopicSize { id: id_bytes(*id), partitions: *count });
        let row = ConsumerRow {
            identity: self.identity.clone(),
            settings: self.settings.clone(),
            epochs: self.epochs,
            topics: topics.collect(),
            assigned: encode_partitions(&self.assigned),
            revoking: encode_partitions(&self.revoking),
        };
        match &self.classic {
            Some(classic) => step
                .put(self.identity.key(), &ClassicRow { converted: Some(Box::new(row)), ..classic.clone() }),
            None => step.put(self.identity.key(), &row),
        }
    }

    pub(super) fn has_expired(&self, now: Mono, session_ms: u32) -> bool {
        let is_late = now >= self.revoking_since + millis(self.settings.rebalance_timeout_ms);
        let session = millis(self.classic.as_ref().map_or(session_ms, |it| it.session_timeout_ms));
        now >= self.last_seen + session
            || (is_late && !self.revoking.is_empty())
            || self.deadline.is_some_and(|deadline| now >= deadline)
    }

    /// A classic member whose group changes to the consumer protocol in this generation.
    pub(super) fn converted(row: ClassicRow, generation: i32, assigned: Partitions, now: Mono) -> Self {
        Self {
            identity: row.identity.clone(),
            epochs: Epochs { current: generation, previous: generation, oldest_for_commit: generation },
            target: assigned.clone(),
            assigned,
            last_seen: now,
            classic: Some(row),
            ..Self::default()
        }
    }

    /// A member reaches the group epoch only with a subset of its target, so comparing the sizes is enough.
    pub(super) fn is_reconciled(&self, group_epoch: i32) -> bool {
        self.epochs.current == group_epoch
            && self.revoking.is_empty()
            && self.assigned.len() == self.target.len()
    }

    /// A member that missed a response may use its previous epoch, if it owns only assigned partitions.
    pub(super) fn check_heartbeat(&self, epoch: i32, owned: Option<&Partitions>) -> GroupResult {
        let is_previous = epoch == self.epochs.previous && epoch < self.epochs.current;
        if epoch == self.epochs.current
            || (is_previous && owned.is_some_and(|it| it.is_subset(&self.assigned)))
        {
            return Ok(());
        }
        Err(ResponseError::FencedMemberEpoch)
    }

    pub(super) fn check_offset_access(&self, epoch: i32) -> GroupResult {
        let Epochs { current, oldest_for_commit, .. } = self.epochs;
        if epoch > JOIN_EPOCH && (oldest_for_commit.min(current)..=current).contains(&epoch) {
            return Ok(());
        }
        Err(if self.classic.is_some() {
            ResponseError::IllegalGeneration
        } else {
            ResponseError::StaleMemberEpoch
        })
    }

    /// Moves towards the target, and returns whether `assigned` changed. `owned` is the member's report, if it
    /// sent one. `free` is the part of the target that no member holds.
    pub(super) fn reconcile(
        &mut self,
        group_epoch: i32,
        owned: Option<&Partitions>,
        free: Partitions,
        now: Mono,
    ) -> bool {
        if !self.finish_revocation(owned) {
            return false;
        }
        self.revoking = &self.assigned - &self.target;
        self.assigned.retain(|partition| self.target.contains(partition));
        self.revoking_since = now;
        let has_changed = !self.revoking.is_empty() || !free.is_empty();
        if self.finish_revocation(owned) {
            self.assigned.extend(free);
            if self.epochs.current == JOIN_EPOCH {
                self.epochs.oldest_for_commit = group_epoch;
            }
            if self.epochs.current != group_epoch {
                self.epochs.previous = std::mem::replace(&mut self.epochs.current, group_epoch);
            }
        }
        has_changed
    }

    /// Returns whether nothing is left to revoke.
    fn finish_revocation(&mut self, owned: Option<&Partitions>) -> bool {
        if !self.revoking.is_empty() && owned.is_some_and(|owned| owned.is_disjoint(&self.revoking)) {
            self.revoking.clear();
            self.epochs.oldest_for_commit = self.epochs.current.saturating_add(1);
        }
        self.revoking.is_empty()
    }
}

fn id_bytes(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

fn encode_partitions(partitions: &Partitions) -> Vec<TopicPartitions> {
    by_topic(partitions)
        .into_iter()
        .map(|(id, partitions)| TopicPartitions { id: id_bytes(id), partitions })
        .collect()
}

fn decode_partitions(topics: &[TopicPartitions]) -> Option<Partitions> {
    let mut partitions = Partitions::new();
    for topic in topics {
        let id = Uuid::from_slice(&topic.id).ok()?;
        partitions.extend(topic.partitions.iter().map(|index| (id, *index)));
    }
    Some(partitions)
}
