//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use super::access::{code, coordinator_for, lookup_error, readable_topic, text};
use crate::catalog::TopicInfo;
use crate::context::Context;
use crate::groups::coordinator::GroupCoordinator;
use crate::groups::state::group::Group;
use crate::groups::state::step::GroupResult;
use crate::share::offsets::{self, Action};
use crate::wire::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareOffsets, SharedTopic,
};
use geminga_api::acls::Operation;
use geminga_broker_auth::TopicOperation;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use uuid::Uuid;

pub(crate) async fn describe_share_offsets(
    cx: &Context,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut groups = Vec::new();
    let mut seen = HashSet::new();
    for group in request.0.groups {
        if seen.insert(group.group_id.clone()) {
            groups.push(ShareOffsets { topics: describe(cx, &group).await, group: group.group_id.0 });
        }
    }
    DescribeShareGroupOffsetsResponse(groups)
}

/// Without a list of topics, this describes all topics of the group that the client may see.
async fn describe(
    cx: &Context,
    asked: &DescribeShareGroupOffsetsRequestGroup,
) -> GroupResult<Vec<SharedTopic>> {
    let name = asked.group_id.as_str();
    let coordinator = coordinator_for(cx, Operation::Describe, name).await?;
    let shared = coordinator.run(name, |group, _| Ok(group.shared_topics.clone())).await?;
    let mut wanted = BTreeMap::<StrBytes, Option<BTreeSet<i32>>>::new();
    for topic in asked.topics.iter().flatten() {
        wanted
            .entry(topic.topic_name.0.clone())
            .or_default()
            .get_or_insert_default()
            .extend(&topic.partitions);
    }
    wanted.extend(shared.iter().filter(|_| asked.topics.is_none()).map(|it| (text(it), None)));
    let mut topics = Vec::new();
    for (topic, indexes) in wanted {
        let found = cx.shared.catalog.get(&cx.namespace, &topic).await.map_err(lookup_error);
        let is_visible = |info: &TopicInfo| cx.allows_topic(TopicOperation::Lookup, &info.topic);
        let (id, partitions) = match (found, indexes) {
            (Err(error @ ResponseError::CoordinatorLoadInProgress), _) => return Err(error),
            (Ok(info), indexes) if is_visible(&info) => {
                let all = indexes.unwrap_or_else(|| (0..info.partitions as i32).collect());
                let calls = all.iter().map(|index| (*index, Action::Describe)).collect();
                let results = match shared.contains(topic.as_str()) {
                    true => offsets::call_each(&cx.shared.core, &info, name, calls).await,
                    false => vec![Ok(None); all.len()],
                };
                (info.id, all.into_iter().zip(results).collect())
            }
            (_, None) => continue,
            (_, Some(indexes)) => {
                let result = match cx.topic(&topic).await {
                    Err(error @ ResponseError::TopicAuthorizationFailed) => Err(error),
                    _ => Ok(None),
                };
                (Uuid::nil(), indexes.into_iter().map(|index| (index, result)).collect())
            }
        };
        topics.push(SharedTopic { name: topic, id, partitions });
    }
    Ok(topics)
}

fn require_empty(group: &mut Group) -> GroupResult {
    group.share()?.members.is_empty().then_some(()).ok_or(ResponseError::NonEmptyGroup)
}

pub(crate) async fn alter_share_offsets(
    cx: &Context,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let altered = async {
        let coordinator = coordinator_for(cx, Operation::Read, &request.group_id).await?;
        coordinator
            .run(&request.group_id, |it, step| it.create_share(step).and_then(|()| require_empty(it)))
            .await?;
        let mut topics = Vec::new();
        for topic in &request.topics {
            topics.push(alter(cx, &coordinator, &request.group_id, topic).await);
        }
        Ok(topics)
    };
    let altered = altered.await;
    AlterShareGroupOffsetsResponse::default()
        .with_error_code(code(&altered))
        .with_responses(altered.unwrap_or_default())
}

async fn alter(
    cx: &Context,
    coordinator: &GroupCoordinator,
    name: &str,
    asked: &AlterShareGroupOffsetsRequestTopic,
) -> AlterShareGroupOffsetsResponseTopic {
    let moved = async {
        let info = readable_topic(cx, &asked.topic_name).await?;
        coordinator
            .run(name, |it, step| require_empty(it).and_then(|()| it.add_shared_topic(&info.name, step)))
            .await?;
        let calls =
            asked.partitions.iter().map(|it| (it.partition_index, Action::Move(it.start_offset))).collect();
        Ok((info.id, offsets::call_each(&cx.shared.core, &info, name, calls).await))
    };
    let (id, results) =
        moved.await.unwrap_or_else(|error| (Uuid::nil(), vec![Err(error); asked.partitions.len()]));
    let partitions = asked.partitions.iter().zip(results).map(|(asked, result)| {
        AlterShareGroupOffsetsResponsePartition::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(code(&result))
    });
    AlterShareGroupOffsetsResponseTopic::default()
        .with_topic_name(asked.topic_name.clone())
        .with_topic_id(id)
        .with_partitions(partitions.collect())
}

pub(crate) async fn delete_share_offsets(
    cx: &Context,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let deleted = async {
        let name = request.group_id.as_str();
        let coordinator = coordinator_for(cx, Operation::Delete, name).await?;
        let shared =
            coordinator.run(name, |it, _| require_empty(it).map(|()| it.shared_topics.clone())).await?;
        let mut topics = Vec::new();
        for asked in &request.topics {
            let found = readable_topic(cx, &asked.topic_name).await;
            let result = match &found {
                Ok(info) if shared.contains(info.name.as_str()) => {
                    coordinator.delete_shared_topic(name, &info.name).await
                }
                Ok(_) => Err(ResponseError::UnknownTopicOrPartition),
                Err(error) => Err(*error),
            };
            let topic =
                DeleteShareGroupOffsetsResponseTopic::default().with_topic_name(asked.topic_name.clone());
            topics.push(
                topic.with_topic_id(found.map_or(Uuid::nil(), |it| it.id)).with_error_code(code(&result)),
            );
        }
        Ok(topics)
    };
    let deleted = deleted.await;
    DeleteShareGroupOffsetsResponse::default()
        .with_error_code(code(&deleted))
        .with_responses(deleted.unwrap_or_default())
}
