//! Changes a running group between the classic and the consumer protocol, and serves its classic members in between.
//!
//! The first member of the consumer protocol converts a stable classic group. The coordinator then assigns for the
//! classic members too: their JoinGroup counts as a heartbeat, and their generation is their member epoch. Once only
//! classic members remain and all have reached the group epoch, the group is classic again.
//!
//! A classic member's row is valid under both protocols, so the write of the group's row is the whole change.

use super::assignor::{Partitions, Topics};
use super::classic::{Classic, Join, Resolved, SyncRequest};
use super::consumer::{Consumer, Heartbeat};
use super::consumer_member::{JOIN_EPOCH, Member};
use super::payload::{self, NamedPartitions};
use super::rows::{ClassicRow, GroupRow, Settings, Subscription};
use super::step::{GroupResult, Reply, Sender, Step, millis};
use geminga_api::groups::GroupState;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use uuid::Uuid;

/// These assignors only distribute partitions, so the coordinator can replace them.
const PLAIN_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// The id and the partition count of each topic name, or `None` if there is no such topic.
pub(crate) type KnownTopics = HashMap<String, Option<(Uuid, u32)>>;

/// The subscribed topics and the partitions of a classic member.
fn contents<'a>(row: &'a ClassicRow, protocol: &str) -> Option<(BTreeSet<&'a str>, NamedPartitions<'a>)> {
    let metadata = &row.protocols.iter().find(|it| it.name == protocol)?.metadata;
    let assigned =
        if row.assignment.is_empty() { Vec::new() } else { payload::assigned_partitions(&row.assignment)? };
    let is_plain = PLAIN_ASSIGNORS.contains(&protocol) || !payload::has_user_data(&row.assignment);
    is_plain.then_some((payload::subscribed_topics(metadata)?.into_iter().collect(), assigned))
}

/// The topics that [`upgrade`] must know.
pub(crate) fn topic_names(classic: &Classic) -> BTreeSet<String> {
    let all = classic.members.values().filter_map(|it| contents(&it.row, &classic.row.protocol));
    let names = all
        .flat_map(|(subscribed, assigned)| subscribed.into_iter().chain(assigned.into_iter().map(|it| it.0)));
    names.map(str::to_owned).collect()
}

/// Converts a classic group that has members.
pub(super) fn upgrade(classic: &Classic, known: &KnownTopics, step: &mut Step<'_>) -> GroupResult<Consumer> {
    if classic.row.protocol_type != payload::CONSUMER {
        return Err(ResponseError::GroupIdNotFound);
    }
    // During a rebalance, it is not known who has which partition. The client asks again.
    if classic.state() != GroupState::Stable {
        return Err(ResponseError::CoordinatorLoadInProgress);
    }
    let find = |name: &str| known.get(name).copied().ok_or(ResponseError::CoordinatorLoadInProgress);
    let mut consumer = Consumer::new(GroupRow {
        uses_consumer_protocol: true,
        epoch: classic.row.epoch,
        protocol_type: payload::CONSUMER.to_owned(),
        ..GroupRow::default()
    });
    for (id, old) in &classic.members {
        let (names, partitions) =
            contents(&old.row, &classic.row.protocol).ok_or(ResponseError::GroupIdNotFound)?;
        let mut topics = Topics::new();
        let mut assigned = Partitions::new();
        for name in &names {
            topics.extend(find(name)?);
        }
        for (name, indexes) in partitions {
            assigned
                .extend(find(name)?.into_iter().flat_map(|(id, _)| indexes.iter().map(move |it| (id, *it))));
        }
        let mut member = Member::converted(old.row.clone(), classic.row.epoch, assigned, step.now);
        let names = names.into_iter().map(str::to_owned).collect();
        member.settings = settings(&old.row, Subscription { names, ..Subscription::default() });
        member.topics = Arc::new(topics);
        consumer.members.insert(id.clone(), member);
    }
    consumer.members.values().for_each(|member| member.store(step));
    step.put_group(&mut consumer.row);
    Ok(consumer)
}

/// Converts a group back if it is ready for that. It then rebalances, so that it has a leader.
pub(super) fn downgrade(consumer: &Consumer, step: &mut Step<'_>) -> Option<Classic> {
    let is_ready =
        |it: &Member| it.classic.is_some() && it.deadline.is_none() && it.is_reconciled(consumer.row.epoch);
    if consumer.members.is_empty() || !consumer.members.values().all(is_ready) {
        return None;
    }
    let mut classic = Classic::new(GroupRow { uses_consumer_protocol: false, ..consumer.row.clone() });
    consumer
        .members
        .values()
        .filter_map(|it| it.classic.clone())
        .for_each(|row| classic.load_member(row, step.now));
    step.put_group(&mut classic.row);
    Some(classic)
}

fn settings(row: &ClassicRow, subscription: Subscription) -> Settings {
    Settings { subscription, rebalance_timeout_ms: row.rebalance_timeout_ms, ..Settings::default() }
}

/// No member is the leader, so all ask for their assignment.
fn reply(row: &ClassicRow, epoch: i32) -> Reply {
    let protocol = row.protocols.first().map(|it| it.name.clone()).unwrap_or_default();
    let group =
        GroupRow { epoch, protocol, protocol_type: payload::CONSUMER.to_owned(), ..GroupRow::default() };
    Reply { group, ..Reply::default() }
}

/// Handles JoinGroup.
pub(super) fn join(consumer: &mut Consumer, join: Join, step: &mut Step<'_>) -> GroupResult<Reply> {
    let Join { mut row, protocol_type, is_new, version, resolved } = join;
    // The group must be able to become classic again.
    let others = || consumer.members.values().filter_map(|it| it.classic.as_ref());
    let is_common = |name: &String| others().all(|other| other.protocols.iter().any(|it| it.name == *name));
    let is_consumer = protocol_type == payload::CONSUMER && !consumer.row.is_share;
    if !is_consumer || !row.protocols.iter().any(|it| is_common(&it.name)) {
        return Err(ResponseError::InconsistentGroupProtocol);
    }
    let id = row.identity.id.clone();
    let instance_id = row.identity.instance_id.clone();
    let epoch = match consumer.find(&id, instance_id.as_deref()) {
        _ if is_new && instance_id.is_none() && version >= 4 => return Err(ResponseError::MemberIdRequired),
        Ok(Member { classic: None, .. }) => return Err(ResponseError::UnknownMemberId),
        Ok(member) => {
            row.identity.clone_from(&member.identity);
            member.epochs.current
        }
        Err(error) if !is_new && instance_id.is_some() => return Err(error),
        Err(_) => JOIN_EPOCH,
    };
    let Resolved { subscription, topics, owned } = resolved.ok_or(ResponseError::RebalanceInProgress)?;
    let mut answer = reply(&row, epoch);
    let timeout = millis(row.rebalance_timeout_ms);
    let beat = Heartbeat {
        identity: row.identity.clone(),
        epoch,
        settings: settings(&row, subscription),
        topics: Some(Arc::new(topics)),
        owned: Some(if epoch == JOIN_EPOCH { Partitions::new() } else { owned }),
        is_complete: true,
        classic: Some(row),
    };
    answer.group.epoch = consumer.heartbeat(beat, step)?.epoch;
    consumer.members.entry(id).and_modify(|it| it.deadline = Some(step.now + timeout));
    Ok(answer)
}

/// Checks the id and the generation of a classic member, and renews its session.
fn renew<'a>(consumer: &'a mut Consumer, sender: Sender<'_>, now: Mono) -> GroupResult<&'a mut Member> {
    consumer.find(sender.id, sender.instance_id)?;
    let member = consumer.members.get_mut(sender.id).filter(|it| it.classic.is_some());
    let member = member.ok_or(ResponseError::UnknownMemberId)?;
    if sender.epoch != member.epochs.current {
        return Err(ResponseError::IllegalGeneration);
    }
    member.last_seen = now;
    Ok(member)
}

/// Handles SyncGroup.
pub(super) fn sync(consumer: &mut Consumer, sync: &SyncRequest<'_>, now: Mono) -> GroupResult<Reply> {
    let member = renew(consumer, sync.sender, now)?;
    let row = member.classic.as_ref().ok_or(ResponseError::UnknownMemberId)?;
    let mut answer = Reply { partitions: Some(member.assigned.clone()), ..reply(row, sync.sender.epoch) };
    // A member that has joined before the upgrade names the strategy of that generation.
    answer.group.protocol = sync.protocol.map_or(answer.group.protocol, str::to_owned);
    member.deadline = None;
    Ok(answer)
}

/// Handles Heartbeat. The member joins again when that takes it closer to its target.
pub(super) fn heartbeat<'a>(
    consumer: &'a mut Consumer,
    sender: Sender<'_>,
    now: Mono,
) -> GroupResult<&'a mut Member> {
    let has_free = consumer.members.get(sender.id).is_some_and(|it| !consumer.free_partitions(it).is_empty());
    let group_epoch = consumer.row.epoch;
    let member = renew(consumer, sender, now)?;
    if member.epochs.current != group_epoch || !member.revoking.is_empty() || has_free {
        member.deadline.get_or_insert(now + millis(member.settings.rebalance_timeout_ms));
        return Err(ResponseError::RebalanceInProgress);
    }
    Ok(member)
}
