//! Resets the offsets of a group for an administrator. Planning changes nothing, and storing a plan may be repeated.

use super::coordinator::GroupCoordinator;
use super::state::group::Group;
use super::state::offsets::OffsetMap;
use super::state::rows::OffsetRow;
use super::state::step::GroupResult;
use crate::catalog::TopicInfo;
use crate::share::offsets::{self, Action};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_api::groups::{OffsetChange, ResetTarget};
use geminga_broker_gateway::groups::{ResetPlan, ResetRefusal};
use geminga_broker_rules::TopicError;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use std::collections::BTreeSet;
use std::sync::Arc;

const CONCURRENCY: usize = 16;

type Outcome<T> = GroupResult<Result<T, ResetRefusal>>;

/// A copy of the parts of a group that a plan needs.
struct Before {
    is_share: bool,
    members: usize,
    committed: OffsetMap,
    topics: BTreeSet<String>,
}

impl Before {
    fn of(group: &Group) -> Self {
        let committed = group.offsets.committed.clone();
        let topics = committed.keys().map(|(topic, _)| topic).chain(&group.shared_topics).cloned().collect();
        Self { is_share: group.row().is_share, members: group.member_count(), committed, topics }
    }

    fn offset(&self, topic: &TopicInfo, index: i32) -> Option<u64> {
        let row = self.committed.get(&(topic.name.to_string(), index)).filter(|it| it.is_for(topic.id))?;
        row.offset.try_into().ok()
    }
}

async fn find_topic(coordinator: &GroupCoordinator, name: &str) -> GroupResult<Option<Arc<TopicInfo>>> {
    match coordinator.catalog.get(&coordinator.shard.id().namespace, name).await {
        Err(ResponseError::UnknownTopicOrPartition | ResponseError::InvalidTopicException) => Ok(None),
        found => Ok(Some(found?).filter(|it| !it.is_internal)),
    }
}

/// The indexes that a topic's or a partition's name selects. Empty if there is no such partition.
fn selected(topic: &TopicInfo, name: &TopicName) -> Vec<i32> {
    let indexes = (0..).zip(topic.partition_names());
    indexes
        .filter(|(_, partition)| *name == topic.topic || *partition == name)
        .map(|(index, _)| index)
        .collect()
}

pub(super) async fn plan(
    coordinator: &GroupCoordinator,
    name: &str,
    only: Option<TopicName>,
    target: ResetTarget,
) -> Outcome<ResetPlan> {
    let Some(before) =
        coordinator.run(name, |group, _| Ok(group.exists().then(|| Before::of(group)))).await?
    else {
        return Ok(Err(ResetRefusal::NotFound));
    };
    let mut partitions = Vec::new();
    if let Some(only) = only {
        if let Some(topic) = find_topic(coordinator, only.base_local()).await? {
            partitions.extend(selected(&topic, &only).into_iter().map(|index| (topic.clone(), index)));
        }
        if partitions.is_empty() {
            return Ok(Err(ResetRefusal::UnknownTopic(only)));
        }
    } else {
        for topic in &before.topics {
            let Some(topic) = find_topic(coordinator, topic).await? else { continue };
            // The offsets of a deleted topic of this name do not count.
            let all = selected(&topic, &topic.topic);
            if before.is_share || all.iter().any(|index| before.offset(&topic, *index).is_some()) {
                partitions.extend(all.into_iter().map(|index| (topic.clone(), index)));
            }
        }
    }
    let before = &before;
    let planned = futures::stream::iter(partitions).map(|(topic, index)| async move {
        plan_one(coordinator, name, before, &topic, index, target).await
    });
    let changes: Vec<_> = planned.buffered(CONCURRENCY).try_collect().await?;
    Ok(Ok(ResetPlan { members: before.members, changes: changes.into_iter().flatten().collect() }))
}

async fn plan_one(
    coordinator: &GroupCoordinator,
    name: &str,
    before: &Before,
    topic: &TopicInfo,
    index: i32,
    target: ResetTarget,
) -> GroupResult<Option<OffsetChange>> {
    let partition = topic.partition(index)?;
    let core = &coordinator.catalog.core;
    let (first, end) = match coordinator.shard.bounds(&partition).await {
        Ok(bounds) => (bounds.first, bounds.end),
        Err(TopicError::NotFound(_)) => (0, 0),
        Err(_) => return Err(ResponseError::CoordinatorLoadInProgress),
    };
    let from = match before.is_share {
        true => offsets::call(core, topic, name, index, Action::Describe).await?.map(|it| it.start),
        false => before.offset(topic, index),
    };
    let wanted = match target {
        ResetTarget::Earliest => Some(first),
        ResetTarget::Time(ms) if end > first => {
            offsets::call(core, topic, name, index, Action::FindTime(ms)).await?.map(|it| it.start)
        }
        ResetTarget::Latest | ResetTarget::Time(_) => Some(end),
        ResetTarget::Offset(offset) => Some(offset),
        ResetTarget::Shift(by) => from.map(|offset| offset.saturating_add_signed(by)),
    };
    Ok(wanted.map(|wanted| OffsetChange::new(partition, from, wanted, first, end)))
}

pub(super) async fn store(
    coordinator: &GroupCoordinator,
    name: &str,
    changes: Vec<OffsetChange>,
) -> Outcome<()> {
    let mut rows = OffsetMap::new();
    let mut moves = Vec::new();
    for OffsetChange { topic: partition, to, .. } in changes {
        let Some(topic) = find_topic(coordinator, partition.base_local()).await? else {
            return Ok(Err(ResetRefusal::UnknownTopic(partition)));
        };
        let index = partition.partition_index().unwrap_or(0) as i32;
        let topic_id = topic.id.as_bytes();
        let row = OffsetRow {
            topic_id: Bytes::copy_from_slice(topic_id),
            offset: to as i64,
            leader_epoch: -1,
            ..OffsetRow::default()
        };
        rows.insert((topic.name.to_string(), index), row);
        moves.push((topic, (index, Action::Move(to as i64))));
    }
    let stored = async {
        if coordinator.run(name, |group, step| group.reset(rows, step).map(|()| group.row().is_share)).await?
        {
            let core = &coordinator.catalog.core;
            let calls = futures::stream::iter(moves).map(|(topic, (index, action))| async move {
                offsets::call(core, &topic, name, index, action).await.map(drop)
            });
            calls.buffered(CONCURRENCY).try_collect::<()>().await?;
        }
        Ok(())
    };
    Ok(match stored.await {
        Err(ResponseError::GroupIdNotFound) => Err(ResetRefusal::NotFound),
        Err(ResponseError::NonEmptyGroup) => Err(ResetRefusal::HasMembers),
        Err(ResponseError::InvalidCommitOffsetSize | ResponseError::GroupMaxSizeReached) => {
            Err(ResetRefusal::Full)
        }
        other => Ok(other?),
    })
}
