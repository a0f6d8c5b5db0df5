//! A group: its members under one of the two protocols, and its offsets.

use super::classic::{Classic, Join, SyncRequest};
use super::consumer::{Consumer, Heartbeat, Progress};
use super::consumer_member::{JOIN_EPOCH, Member};
use super::migration::{self, KnownTopics};
use super::offsets::{OffsetMap, Offsets};
use super::payload;
use super::rows::{self, ClassicRow, ConfigsRow, GroupRow, Key, MemberProbe, NamedPartition, OffsetRow};
use super::step::{GroupResult, Sender, Step, Ticket};
use crate::configs::Configs;
use crate::configs::groups::{GroupSettings, MemberTimes};
use geminga_api::groups::GroupState;
use geminga_broker_gateway::groups::Deletion;
use geminga_broker_topic::table::Rows;
use geminga_common::clock::Mono;
use geminga_common::ids::TransactionId;
use kafka_protocol::ResponseError;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use uuid::Uuid;

/// How long a group without members keeps an offset. It is the default of Kafka's `offsets.retention.minutes`.
const OFFSET_RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// How long a group without members and offsets is still listed.
const EMPTY_RETENTION_MS: u64 = 10 * 60 * 1000;

pub(crate) enum Membership {
    Classic(Classic),
    Consumer(Consumer),
}

impl Default for Membership {
    fn default() -> Self {
        Self::Classic(Classic::default())
    }
}

/// The default value stands for a group that does not exist.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) membership: Membership,
    pub(crate) offsets: Offsets,
    /// The topics on which a share group may have subscriptions.
    pub(crate) shared_topics: BTreeSet<String>,
    /// They do not depend on whether the group exists.
    pub(crate) configs: Configs,
    pub(crate) settings: GroupSettings,
}

fn load_member(value: &[u8], now: Mono) -> Option<Member> {
    if rows::decode::<MemberProbe>(value)?.converted.is_none() {
        return Member::load(rows::decode(value)?, now);
    }
    let mut classic: ClassicRow = rows::decode(value)?;
    let mut member = Member::load(*classic.converted.take()?, now)?;
    member.classic = Some(classic);
    Some(member)
}

/// Builds the groups of a shard. All sessions start again at `now`. `None` if a row is corrupt.
pub(crate) fn load(stored: &Rows, now: Mono) -> Option<BTreeMap<String, Group>> {
    let mut groups = BTreeMap::<String, Group>::new();
    // A group's own row sorts before its other rows.
    for (key, value) in stored {
        let (name, key) = Key::decode(key)?;
        if key == Key::Feed {
            continue;
        }
        let group = groups.entry(name.to_owned()).or_default();
        match (key, &mut group.membership) {
            (Key::Group, membership) => {
                let row: GroupRow = rows::decode(value)?;
                *membership = if row.uses_consumer_protocol {
                    Membership::Consumer(Consumer::new(row))
                } else {
                    Membership::Classic(Classic::new(row))
                };
            }
            (Key::Offset { transaction, topic, partition }, _) => {
                group.offsets.insert(transaction, (topic.to_owned(), partition), rows::decode(value)?);
            }
            (Key::Configs, _) => {
                group.configs = rows::decode::<ConfigsRow>(value)?.configs;
                group.settings = GroupSettings::of(&group.configs);
            }
            (Key::SharedTopic(topic), _) => drop(group.shared_topics.insert(topic.to_owned())),
            (_, Membership::Classic(classic)) => classic.load_member(rows::decode(value)?, now),
            (_, Membership::Consumer(consumer)) => {
                let member = load_member(value, now)?;
                consumer.members.insert(member.identity.id.clone(), member);
            }
        }
    }
    Some(groups)
}

impl Group {
    pub(crate) fn row(&self) -> &GroupRow {
        match &self.membership {
            Membership::Classic(classic) => &classic.row,
            Membership::Consumer(consumer) => &consumer.row,
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.row().written_ms != 0
    }

    pub(crate) fn state(&self) -> GroupState {
        match &self.membership {
            Membership::Classic(classic) => classic.state(),
            Membership::Consumer(consumer) => consumer.state(),
        }
    }

    pub(crate) fn has_members(&self) -> bool {
        match &self.membership {
            Membership::Classic(classic) => !classic.members.is_empty(),
            Membership::Consumer(consumer) => !consumer.members.is_empty(),
        }
    }

    /// The number of member ids that were given out and have not joined yet.
    pub(crate) fn reserved_ids(&self) -> usize {
        match &self.membership {
            Membership::Classic(classic) => classic.reserved.len(),
            Membership::Consumer(_) => 0,
        }
    }

    pub(crate) fn classic(&mut self) -> GroupResult<&mut Classic> {
        match &mut self.membership {
            Membership::Classic(classic) => Ok(classic),
            Membership::Consumer(_) => Err(ResponseError::UnknownMemberId),
        }
    }

    pub(crate) fn consumer(&mut self) -> GroupResult<&mut Consumer> {
        match &mut self.membership {
            Membership::Consumer(consumer) if !consumer.row.is_share => Ok(consumer),
            _ => Err(ResponseError::UnknownMemberId),
        }
    }

    pub(crate) fn share(&mut self) -> GroupResult<&mut Consumer> {
        match &mut self.membership {
            Membership::Consumer(consumer) if consumer.row.is_share => Ok(consumer),
            _ => Err(ResponseError::GroupIdNotFound),
        }
    }

    pub(crate) fn times(&self) -> MemberTimes {
        if self.row().is_share { self.settings.share } else { self.settings.consumer }
    }

    /// Replaces the configs. The error is for the client.
    pub(crate) fn configure(&mut self, configs: Configs, step: &mut Step<'_>) -> Result<(), String> {
        let settings = GroupSettings::of(&configs);
        settings.check()?;
        if configs.is_empty() {
            step.delete(Key::Configs);
        } else if step.has_space((!self.configs.is_empty()).then_some(0), 0) {
            step.put(Key::Configs, &ConfigsRow { configs: configs.clone() });
        } else {
            return Err("the namespace has too much group state".to_owned());
        }
        self.configs = configs;
        self.settings = settings;
        Ok(())
    }

    /// Creates an empty share group, unless it exists.
    pub(crate) fn create_share(&mut self, step: &mut Step<'_>) -> GroupResult {
        if !self.exists() && self.reserved_ids() == 0 {
            step.has_space(None, 0).then_some(()).ok_or(ResponseError::GroupMaxSizeReached)?;
            let protocol_type = "share".to_owned();
            let mut row = GroupRow {
                uses_consumer_protocol: true,
                is_share: true,
                protocol_type,
                ..GroupRow::default()
            };
            step.put_group(&mut row);
            self.membership = Membership::Consumer(Consumer::new(row));
        }
        self.share().map(drop)
    }

    /// Records a topic before a share group gets a subscription on it.
    pub(crate) fn add_shared_topic(&mut self, topic: &str, step: &mut Step<'_>) -> GroupResult {
        if !self.shared_topics.contains(topic) {
            step.has_space(None, 0).then_some(()).ok_or(ResponseError::GroupMaxSizeReached)?;
            step.put(Key::SharedTopic(topic), &());
            self.shared_topics.insert(topic.to_owned());
        }
        Ok(())
    }

    pub(crate) fn remove_shared_topic(&mut self, topic: &str, step: &mut Step<'_>) {
        if self.shared_topics.remove(topic) {
            step.delete(Key::SharedTopic(topic));
        }
    }

    /// Handles ShareGroupHeartbeat.
    pub(crate) fn share_heartbeat(&mut self, beat: Heartbeat, step: &mut Step<'_>) -> GroupResult<Progress> {
        if beat.epoch == JOIN_EPOCH {
            self.create_share(step)?;
        }
        self.share()?.heartbeat(beat, step)
    }

    /// Handles SyncGroup. Unless this fails, the ticket gets a reply in this step or a later one.
    pub(crate) fn sync(
        &mut self,
        sync: &SyncRequest<'_>,
        ticket: Ticket,
        step: &mut Step<'_>,
    ) -> GroupResult {
        let reply = match &mut self.membership {
            Membership::Classic(classic) => return classic.sync(sync, ticket, step),
            Membership::Consumer(consumer) => migration::sync(consumer, sync, step.now)?,
        };
        step.replies.push((ticket, Ok(reply)));
        Ok(())
    }

    /// Handles Heartbeat. Returns the member if the coordinator assigns its partitions.
    pub(crate) fn heartbeat(&mut self, sender: Sender<'_>, now: Mono) -> GroupResult<Option<&mut Member>> {
        match &mut self.membership {
            Membership::Classic(classic) => classic.heartbeat(sender, now).map(|()| None),
            Membership::Consumer(consumer) => migration::heartbeat(consumer, sender, now).map(Some),
        }
    }

    /// Changes a classic group with members to the consumer protocol, before a member of that protocol joins.
    pub(crate) fn upgrade(&mut self, known: &KnownTopics, step: &mut Step<'_>) -> GroupResult {
        if let Membership::Classic(classic) = &self.membership
            && !classic.members.is_empty()
        {
            self.membership = Membership::Consumer(migration::upgrade(classic, known, step)?);
        }
        Ok(())
    }

    /// Handles JoinGroup. An empty group changes to the classic protocol.
    pub(crate) fn join(&mut self, join: Join, ticket: Ticket, step: &mut Step<'_>) -> GroupResult {
        match &mut self.membership {
            Membership::Classic(classic) => return classic.join(join, ticket, step),
            Membership::Consumer(consumer) if consumer.row.is_share || !consumer.members.is_empty() => {
                let reply = migration::join(consumer, join, step)?;
                step.replies.push((ticket, Ok(reply)));
                return Ok(());
            }
            Membership::Consumer(_) => {}
        }
        let mut classic = Classic::new(GroupRow { uses_consumer_protocol: false, ..self.row().clone() });
        let result = classic.join(join, ticket, step);
        if matches!(result, Ok(()) | Err(ResponseError::MemberIdRequired)) {
            self.membership = Membership::Classic(classic);
        }
        result
    }

    /// Handles ConsumerGroupHeartbeat. An empty group changes to the consumer protocol.
    pub(crate) fn consumer_heartbeat(
        &mut self,
        beat: Heartbeat,
        step: &mut Step<'_>,
    ) -> GroupResult<Progress> {
        if self.row().is_share {
            return Err(ResponseError::GroupIdNotFound);
        }
        if self.row().uses_consumer_protocol || beat.epoch != JOIN_EPOCH {
            return self.consumer()?.heartbeat(beat, step);
        }
        if self.has_members() {
            return Err(ResponseError::GroupIdNotFound);
        }
        let mut consumer = Consumer::new(GroupRow {
            uses_consumer_protocol: true,
            epoch: self.row().epoch,
            protocol_type: payload::CONSUMER.to_owned(),
            ..GroupRow::default()
        });
        let progress = consumer.heartbeat(beat, step)?;
        self.membership = Membership::Consumer(consumer);
        Ok(progress)
    }

    /// Handles LeaveGroup, with which administrators remove members of either protocol.
    pub(crate) fn leave(&mut self, id: &str, instance_id: Option<&str>, step: &mut Step<'_>) -> GroupResult {
        match &mut self.membership {
            Membership::Classic(classic) => classic.leave(id, instance_id, step),
            Membership::Consumer(consumer) if consumer.row.is_share => Err(ResponseError::UnknownMemberId),
            Membership::Consumer(consumer) => consumer.leave(Sender { id, instance_id, epoch: -1 }, step),
        }
    }

    pub(crate) fn commit(
        &mut self,
        sender: Sender<'_>,
        transaction: Option<TransactionId>,
        offsets: OffsetMap,
        step: &mut Step<'_>,
    ) -> GroupResult {
        self.check_commit(sender, transaction.is_some(), step.now)?;
        self.offsets.check_space(transaction, &offsets, step)?;
        if !self.exists() {
            step.put_group(&mut self.classic()?.row);
        }
        self.offsets.commit(transaction, offsets, step);
        Ok(())
    }

    /// Takes the offsets of a mirror's source while the group has no members. An offset that was committed here is
    /// only raised.
    pub(crate) fn copy_offsets(&mut self, mut offsets: OffsetMap, step: &mut Step<'_>) -> GroupResult {
        offsets.retain(|partition, new| match self.offsets.committed.get(partition) {
            Some(old) if old.topic_id != new.topic_id => true,
            Some(old) if old.is_mirrored => (old.offset, &old.metadata) != (new.offset, &new.metadata),
            old => old.is_none_or(|old| old.offset < new.offset),
        });
        if offsets.is_empty() || self.has_members() || self.row().is_share {
            return Ok(());
        }
        self.commit(Sender { id: "", instance_id: None, epoch: -1 }, None, offsets, step)
    }

    pub(crate) fn member_count(&self) -> usize {
        match &self.membership {
            Membership::Classic(classic) => classic.members.len(),
            Membership::Consumer(consumer) => consumer.members.len(),
        }
    }

    /// Takes an administrator's offsets. A share group only records their topics, because its subscriptions hold them.
    pub(crate) fn reset(&mut self, offsets: OffsetMap, step: &mut Step<'_>) -> GroupResult {
        match (self.exists(), self.has_members()) {
            (false, _) => Err(ResponseError::GroupIdNotFound),
            (_, true) => Err(ResponseError::NonEmptyGroup),
            _ if self.row().is_share => {
                offsets.keys().try_for_each(|(topic, _)| self.add_shared_topic(topic, step))
            }
            _ => self.commit(Sender { id: "", instance_id: None, epoch: -1 }, None, offsets, step),
        }
    }

    fn check_commit(&mut self, sender: Sender<'_>, is_transactional: bool, now: Mono) -> GroupResult {
        if self.row().is_share {
            return Err(ResponseError::GroupIdNotFound);
        }
        // Tools and consumers with a manual assignment are not members. Before version 3, TxnOffsetCommit names none.
        let is_anonymous = sender.id.is_empty() && sender.instance_id.is_none();
        if sender.epoch < 0 && (!self.has_members() || (is_transactional && is_anonymous)) {
            return Ok(());
        }
        if !self.exists() {
            return Err(ResponseError::GroupIdNotFound);
        }
        match &mut self.membership {
            Membership::Classic(classic) => classic.check_commit(sender, is_transactional, now),
            Membership::Consumer(consumer) => {
                consumer.find(sender.id, None)?.check_offset_access(sender.epoch)
            }
        }
    }

    /// Checks the member that OffsetFetch names, if any.
    pub(crate) fn check_fetch(&self, sender: Sender<'_>) -> GroupResult {
        match &self.membership {
            Membership::Consumer(consumer) if sender.epoch >= 0 => {
                consumer.find(sender.id, None)?.check_offset_access(sender.epoch)
            }
            _ => Ok(()),
        }
    }

    /// Handles OffsetDelete. Returns those of `topics` that keep their offsets because a member subscribes to them.
    pub(crate) fn delete_offsets(
        &mut self,
        topics: &HashMap<&str, (Uuid, HashSet<i32>)>,
        step: &mut Step<'_>,
    ) -> GroupResult<HashSet<Uuid>> {
        if !self.exists() || self.row().is_share {
            return Err(ResponseError::GroupIdNotFound);
        }
        let mut subscribed = HashSet::new();
        match &self.membership {
            Membership::Consumer(consumer) => {
                subscribed.extend(consumer.members.values().flat_map(|it| it.topics.keys().copied()))
            }
            Membership::Classic(classic) => {
                for protocol in classic.members.values().flat_map(|it| &it.row.protocols) {
                    let names = payload::subscribed_topics(&protocol.metadata)
                        .filter(|_| classic.row.protocol_type == payload::CONSUMER)
                        .ok_or(ResponseError::NonEmptyGroup)?;
                    subscribed.extend(names.into_iter().filter_map(|name| topics.get(name)).map(|it| it.0));
                }
            }
        }
        let is_deleted = |(topic, index): &NamedPartition, _: &OffsetRow| {
            topics
                .get(topic.as_str())
                .is_some_and(|(id, indexes)| !subscribed.contains(id) && indexes.contains(index))
        };
        self.offsets.delete_where(is_deleted, step);
        Ok(subscribed)
    }

    pub(crate) fn delete(&mut self, step: &mut Step<'_>) -> Deletion {
        if !self.exists() {
            return Deletion::NotFound;
        }
        if self.has_members() {
            return Deletion::HasMembers;
        }
        self.offsets.delete_where(|_, _| true, step);
        self.shared_topics.iter().for_each(|topic| step.delete(Key::SharedTopic(topic)));
        step.delete(Key::Group);
        *self =
            Self { configs: std::mem::take(&mut self.configs), settings: self.settings, ..Self::default() };
        Deletion::Deleted
    }

    /// Applies the timeouts of members and rebalances.
    pub(crate) fn tick(&mut self, step: &mut Step<'_>) {
        let session_ms = self.times().session_ms;
        match &mut self.membership {
            Membership::Classic(classic) => classic.tick(step),
            Membership::Consumer(consumer) => {
                consumer.tick(session_ms, step);
                if let Some(classic) = migration::downgrade(consumer, step) {
                    self.membership = Membership::Classic(classic);
                }
            }
        }
    }

    /// Deletes the old offsets of topics to which no member subscribes. Does nothing while that is not known.
    fn expire_unsubscribed(&mut self, step: &mut Step<'_>) {
        let now_ms = step.wall_ms;
        let is_old = |row: &OffsetRow| {
            now_ms.saturating_sub(row.commit_ms) >= row.retention_ms.unwrap_or(OFFSET_RETENTION_MS)
        };
        let mut old = HashMap::<String, (Uuid, HashSet<i32>)>::new();
        for ((topic, index), row) in self.offsets.committed.iter().filter(|(_, row)| is_old(row)) {
            let id = Uuid::from_slice(&row.topic_id).unwrap_or_default();
            let (first_id, indexes) = old.entry(topic.clone()).or_insert_with(|| (id, HashSet::new()));
            indexes.extend((*first_id == id).then_some(*index));
        }
        if !old.is_empty() && self.state() == GroupState::Stable {
            let topics = old.iter().map(|(name, offsets)| (name.as_str(), offsets.clone())).collect();
            let _kept_unless_consumers = self.delete_offsets(&topics, step);
        }
    }

    /// When [`Self::expire`] next changes a group without members.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        let empty_since_ms = self.row().written_ms;
        let first = self.offsets.committed.values().map(|row| offset_expiry_ms(row, empty_since_ms)).min();
        (self.exists() && self.shared_topics.is_empty())
            .then(|| first.unwrap_or(empty_since_ms + EMPTY_RETENTION_MS))
    }

    /// Deletes the old offsets that are not in use, and finally the group.
    pub(crate) fn expire(&mut self, step: &mut Step<'_>) {
        if self.reserved_ids() > 0 || !self.offsets.pending.is_empty() || !self.shared_topics.is_empty() {
            return;
        }
        if self.has_members() {
            return self.expire_unsubscribed(step);
        }
        let now_ms = step.wall_ms;
        let empty_since_ms = self.row().written_ms;
        let is_expired =
            |_: &NamedPartition, row: &OffsetRow| offset_expiry_ms(row, empty_since_ms) <= now_ms;
        self.offsets.delete_where(is_expired, step);
        if self.offsets.is_empty() && now_ms.saturating_sub(empty_since_ms) >= EMPTY_RETENTION_MS {
            self.delete(step);
        }
    }
}

fn offset_expiry_ms(row: &OffsetRow, empty_since_ms: u64) -> u64 {
    row.commit_ms.max(empty_since_ms).saturating_add(row.retention_ms.unwrap_or(OFFSET_RETENTION_MS))
}
