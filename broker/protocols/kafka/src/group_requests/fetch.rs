//! OffsetFetch. A group or partition that a request repeats is answered once, which bounds the response's size.

use super::access::{code, coordinator_for, lookup_error, text};
use crate::context::Context;
use crate::groups::state::offsets::Offsets;
use crate::groups::state::rows::OffsetRow;
use crate::groups::state::step::{GroupResult, Sender};
use geminga_api::acls::Operation;
use geminga_broker_auth::TopicOperation;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, HashSet};

/// Offsets by topic name and partition index.
type Found = BTreeMap<StrBytes, BTreeMap<i32, GroupResult<Option<OffsetRow>>>>;

pub(crate) async fn offset_fetch(cx: &Context, request: OffsetFetchRequest) -> OffsetFetchResponse {
    if cx.version < 8 {
        return fetch_single_group(cx, request).await;
    }
    let mut groups = Vec::new();
    let mut seen = HashSet::new();
    for group in request.groups {
        if !seen.insert(group.group_id.0.clone()) {
            continue;
        }
        let wanted =
            group.topics.map(|topics| select(topics.into_iter().map(|it| (it.name, it.partition_indexes))));
        let id = group.member_id.as_deref().unwrap_or_default();
        let sender = Sender { id, instance_id: None, epoch: group.member_epoch };
        let result = fetch(cx, &group.group_id, sender, wanted, request.require_stable).await;
        let response =
            OffsetFetchResponseGroup::default().with_group_id(group.group_id).with_error_code(code(&result));
        let topics = result.unwrap_or_default().into_iter().map(|(name, partitions)| {
            OffsetFetchResponseTopics::default()
                .with_name(TopicName(name))
                .with_partitions(partitions.into_iter().map(partition).collect())
        });
        groups.push(response.with_topics(topics.collect()));
    }
    OffsetFetchResponse::default().with_groups(groups)
}

async fn fetch_single_group(cx: &Context, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let wanted =
        request.topics.map(|topics| select(topics.into_iter().map(|it| (it.name, it.partition_indexes))));
    // Version 1 has no error code for the group, so each partition carries it.
    let mut failed = wanted.as_ref().filter(|_| cx.version < 2).cloned().unwrap_or_default();
    let sender = Sender { id: "", instance_id: None, epoch: -1 };
    let result = fetch(cx, &request.group_id, sender, wanted, request.require_stable).await;
    let response = OffsetFetchResponse::default().with_error_code(code(&result));
    let found = result.unwrap_or_else(|error| {
        failed.values_mut().flat_map(BTreeMap::values_mut).for_each(|offset| *offset = Err(error));
        failed
    });
    let topics = found.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(partition).map(|it| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(it.partition_index)
                .with_committed_offset(it.committed_offset)
                .with_committed_leader_epoch(it.committed_leader_epoch)
                .with_metadata(it.metadata)
                .with_error_code(it.error_code)
        });
        OffsetFetchResponseTopic::default().with_name(TopicName(name)).with_partitions(partitions.collect())
    });
    response.with_topics(topics.collect())
}

fn select(topics: impl Iterator<Item = (TopicName, Vec<i32>)>) -> Found {
    let mut wanted = Found::new();
    for (name, indexes) in topics {
        wanted.entry(name.0).or_default().extend(indexes.into_iter().map(|index| (index, Ok(None))));
    }
    wanted
}

fn partition((index, offset): (i32, GroupResult<Option<OffsetRow>>)) -> OffsetFetchResponsePartitions {
    let response =
        OffsetFetchResponsePartitions::default().with_partition_index(index).with_error_code(code(&offset));
    match offset {
        Ok(Some(row)) => response
            .with_committed_offset(row.offset)
            .with_committed_leader_epoch(row.leader_epoch)
            .with_metadata(Some(row.metadata.into())),
        _ => response.with_committed_offset(-1),
    }
}

fn read(offsets: &Offsets, wanted: Option<Found>, require_stable: bool) -> Found {
    let mut found = wanted.unwrap_or_else(|| {
        let pending = offsets.pending.values().filter(|_| require_stable).flat_map(BTreeMap::keys);
        select(
            offsets
                .committed
                .keys()
                .chain(pending)
                .map(|(topic, index)| (TopicName(text(topic)), vec![*index])),
        )
    });
    for (topic, partitions) in &mut found {
        let mut key = (topic.to_string(), 0);
        for (index, offset) in partitions {
            key.1 = *index;
            *offset = if require_stable && offsets.is_unstable(&key) {
                Err(ResponseError::UnstableOffsetCommit)
            } else {
                Ok(offsets.committed.get(&key).cloned())
            };
        }
    }
    found
}

/// Without `wanted`, this returns the offsets of all topics that the client may see.
async fn fetch(
    cx: &Context,
    name: &str,
    sender: Sender<'_>,
    wanted: Option<Found>,
    require_stable: bool,
) -> GroupResult<Found> {
    let coordinator = coordinator_for(cx, Operation::Describe, name).await?;
    let wants_all = wanted.is_none();
    let found = coordinator.run(name, |group, step| {
        group.check_fetch(sender)?;
        if require_stable {
            // A replaced coordinator has old offsets, from which a consumer would process messages twice.
            step.confirm_ownership();
        }
        Ok(read(&group.offsets, wanted, require_stable))
    });
    let mut found = found.await?;
    for (topic, partitions) in &mut found {
        let lookup =
            if wants_all { cx.shared.catalog.get(&cx.namespace, topic).await } else { cx.topic(topic).await };
        let id = match lookup.map_err(lookup_error) {
            Ok(info) => Ok(cx.allows_topic(TopicOperation::Lookup, &info.topic).then_some(info.id)),
            Err(ResponseError::UnknownTopicOrPartition) => Ok(None),
            Err(error @ ResponseError::TopicAuthorizationFailed) => Err(error),
            Err(error) => return Err(error),
        };
        for offset in partitions.values_mut() {
            match (id, &*offset) {
                (Err(error), _) => *offset = Err(error),
                (Ok(None), _) => *offset = Ok(None),
                (Ok(Some(id)), Ok(Some(row))) if !row.is_for(id) => *offset = Ok(None),
                _ => {}
            }
        }
        partitions.retain(|_, offset| !(wants_all && matches!(offset, Ok(None))));
    }
    found.retain(|_, partitions| !(wants_all && partitions.is_empty()));
    Ok(found)
}
