//! DeleteTopics and CreatePartitions, which involve the owners of all partitions.

use super::{distinct, invalid_request, read_topic};
use crate::catalog::topic_name;
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_broker_auth::{Permission, PolicyOperation, Resource, TopicOperation};
use geminga_broker_catalog::PARTITIONS_MAX;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
};

pub(crate) async fn delete_topics(cx: &Context, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let mut topics = request.topics;
    let mut response = DeleteTopicsResponse::default();
    topics.extend(
        request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name))),
    );
    if topics.iter().any(|topic| topic.name.is_none()) {
        cx.shared.catalog.refresh(&cx.namespace, None).await;
    }
    for (topic, mut outcome) in distinct(&topics, |topic| (topic.name.clone(), topic.topic_id)) {
        let mut result =
            DeletableTopicResult::default().with_name(topic.name.clone()).with_topic_id(topic.topic_id);
        if outcome.is_ok() {
            outcome = delete(cx, &mut result).await;
        }
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        response.responses.push(result);
    }
    response
}

/// Deletes the topic that `result` identifies by name or by id, and fills in the other one.
async fn delete(cx: &Context, result: &mut DeletableTopicResult) -> Result<(), Refusal> {
    let topic = match (&result.name, result.topic_id.is_nil()) {
        (Some(name), true) => {
            topic_name(&cx.namespace, name).map_err(|_| ResponseError::UnknownTopicOrPartition)?
        }
        (None, false) => cx.topic_by_id(result.topic_id).await?.topic.clone(),
        _ => return Err(invalid_request("give either the name or the id of a topic")),
    };
    let admin =
        cx.session.admin(Permission::Topic(TopicOperation::Delete), &Resource::Topic(topic.clone()))?;
    let found = cx.shared.catalog.read(&topic).await?;
    if result.name.is_none() && found.as_ref().is_none_or(|info| info.id != result.topic_id) {
        return Err(ResponseError::UnknownTopicId.into());
    }
    // The catalog hides a topic whose deletion was interrupted.
    let is_partitioned = admin.namespaces().partitioned(&topic).is_some();
    match found {
        Some(info) if info.is_internal => {
            return Err(invalid_request(format!("{} is read-only", info.name.as_str())));
        }
        Some(info) => (result.name, result.topic_id) = (Some(info.name.clone().into()), info.id),
        None if is_partitioned => {}
        None => return Err(ResponseError::UnknownTopicOrPartition.into()),
    }
    cx.ports.topic_changes.delete(&cx.session, &topic, is_partitioned).await.map_err(Refusal::of_status)?;
    cx.shared.catalog.refresh(&cx.namespace, Some(&[topic])).await;
    Ok(())
}

pub(crate) async fn create_partitions(
    cx: &Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut response = CreatePartitionsResponse::default();
    for (topic, mut outcome) in distinct(&request.topics, |topic| topic.name.clone()) {
        if outcome.is_ok() {
            outcome = grow(cx, topic, request.validate_only).await;
        }
        let mut result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        (result.error_code, result.error_message) = Refusal::fields(&outcome);
        response.results.push(result);
    }
    response
}

async fn grow(cx: &Context, wanted: &CreatePartitionsTopic, validate_only: bool) -> Result<(), Refusal> {
    let (admin, info) =
        read_topic(cx, &wanted.name, Permission::TopicPolicy(PolicyOperation::Write("partitions"))).await?;
    let current = info.partitions;
    let count = u32::try_from(wanted.count).unwrap_or(0);
    if !info.is_partitioned {
        return Err(Refusal::new(
            ResponseError::InvalidPartitions,
            "a non-partitioned topic cannot get partitions",
        ));
    }
    if count <= current || count > PARTITIONS_MAX {
        let reason =
            format!("the topic has {current} partitions; the count must be higher, up to {PARTITIONS_MAX}");
        return Err(Refusal::new(ResponseError::InvalidPartitions, reason));
    }
    if wanted
        .assignments
        .as_ref()
        .is_some_and(|given| !given.is_empty() && given.len() != (count - current) as usize)
    {
        return Err(Refusal::new(
            ResponseError::InvalidReplicaAssignment,
            "each new partition needs one assignment",
        ));
    }
    if validate_only {
        admin.namespaces().reserve_topics(&info.topic, count - current).await?;
        return Ok(());
    }
    cx.ports.topic_changes.grow(&cx.session, &info.topic, count).await.map_err(Refusal::of_status)
}
