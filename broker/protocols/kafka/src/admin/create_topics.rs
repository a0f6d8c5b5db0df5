//! CreateTopics, and automatic creation. New topics are always partitioned, so that they can grow.

use super::alter_configs::parse_configs;
use super::describe_configs::{Described, topic_configs};
use super::{audited, distinct, inherited, invalid_request};
use crate::catalog::{TopicInfo, topic_name};
use crate::configs::Configs;
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_catalog::{
    NamespaceError, PARTITIONS_MAX, PartitionedTopicMetadata, TopicDescription, TopicRecord,
};
use geminga_broker_gateway::session::Admin;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use std::sync::Arc;

/// Metadata lists this many brokers for each partition.
const REPLICATION_FACTOR_MAX: i16 = 100;

pub(crate) async fn create_topics(cx: &Context, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let mut response = CreateTopicsResponse::default();
    for (wanted, checked) in distinct(&request.topics, |topic| topic.name.clone()) {
        let created = match checked {
            Ok(()) => create(cx, wanted, request.validate_only).await,
            Err(refusal) => Err(refusal),
        };
        let (code, message) = Refusal::fields(&created);
        let result = created.unwrap_or_default().with_name(wanted.name.clone());
        response.topics.push(result.with_error_code(code).with_error_message(message));
    }
    response
}

async fn create(
    cx: &Context,
    wanted: &CreatableTopic,
    validate_only: bool,
) -> Result<CreatableTopicResult, Refusal> {
    let topic = topic_name(&cx.namespace, &wanted.name)?;
    let admin = cx.session.admin(Permission::Acl(Operation::Create), &Resource::Topic(topic.clone()))?;
    if cx.shared.catalog.read(&topic).await?.is_some() {
        return Err(Refusal::new(
            ResponseError::TopicAlreadyExists,
            format!("Topic '{}' already exists.", topic.local()),
        ));
    }
    let default_partitions = admin.namespaces().auto_creation(&cx.namespace)?.partitions;
    let partitions = partition_count(wanted)?.or(default_partitions).unwrap_or(1);
    let configs = parse_configs(wanted.configs.iter().map(|config| (&config.name, &config.value)))?;
    let inherited = inherited(cx, &admin);
    let factor = replication_factor(wanted)?;
    let record = inherited.new_record(configs, factor)?;
    let describe = |it: Described| {
        CreatableTopicConfigs::default()
            .with_name(it.name.into())
            .with_value(Some(it.value.into()))
            .with_config_source(it.source)
    };
    let result = CreatableTopicResult::default()
        .with_num_partitions(partitions as i32)
        .with_replication_factor(factor)
        .with_configs(Some(topic_configs(inherited, &record).into_iter().map(describe).collect()));
    if validate_only {
        admin.namespaces().reserve_topics(&topic, partitions).await?;
        return Ok(result);
    }
    let stored = store(&admin, &topic, partitions, Some(admin.clock().wall_ms()), record);
    Ok(result.with_topic_id(audited(cx, format!("CreateTopics {topic}"), stored).await?.id))
}

/// The requested count, or `None` for the default. Replicas are only validated: the balancer places partitions, and
/// the namespace's quorum sets the number of copies.
fn partition_count(wanted: &CreatableTopic) -> Result<Option<u32>, Refusal> {
    let mut count = wanted.num_partitions;
    if !wanted.assignments.is_empty() {
        if (count, wanted.replication_factor) != (-1, -1) {
            return Err(invalid_request(
                "a replica assignment excludes a partition count and a replication factor",
            ));
        }
        let placed = wanted.assignments.iter().filter(|it| !it.broker_ids.is_empty());
        let mut indexes: Vec<i32> = placed.map(|it| it.partition_index).collect();
        indexes.sort_unstable();
        count = wanted.assignments.len() as i32;
        if !indexes.into_iter().eq(0..count) {
            return Err(Refusal::new(
                ResponseError::InvalidReplicaAssignment,
                "partitions must be numbered from 0, and each needs a replica",
            ));
        }
    }
    match count as u32 {
        _ if count == -1 => Ok(None),
        count @ 1..=PARTITIONS_MAX => Ok(Some(count)),
        count => Err(NamespaceError::PartitionCount(count).into()),
    }
}

fn replication_factor(wanted: &CreatableTopic) -> Result<i16, Refusal> {
    let assigned = wanted.assignments.first().map(|it| it.broker_ids.len().try_into().unwrap_or(i16::MAX));
    match assigned.unwrap_or(wanted.replication_factor) {
        -1 => Ok(1),
        factor @ 1..=REPLICATION_FACTOR_MAX => Ok(factor),
        _ => Err(Refusal::new(
            ResponseError::InvalidReplicationFactor,
            format!("the replication factor must be 1 to {REPLICATION_FACTOR_MAX}, or -1"),
        )),
    }
}

async fn store(
    admin: &Admin,
    topic: &TopicName,
    partitions: u32,
    created_ms: Option<u64>,
    record: TopicRecord,
) -> Result<TopicInfo, Refusal> {
    let metadata = PartitionedTopicMetadata::new(partitions, created_ms, Default::default());
    admin.namespaces().create_partitioned_record(topic, &metadata, Some(&record)).await?;
    let incarnation = metadata.incarnation.unwrap_or_default();
    Ok(TopicInfo::new(
        topic.clone(),
        TopicDescription { incarnation, partitions: Some(partitions), record: Arc::new(record) },
    ))
}

/// Creates a missing topic if its namespace allows that.
pub(crate) async fn auto_create(cx: &Context, topic: &TopicName) -> Result<Arc<TopicInfo>, ResponseError> {
    let create = async {
        let rule = cx.shared.core.catalog().auto_creation(&cx.namespace).ok().filter(|rule| rule.allowed);
        let partitions = rule.ok_or(ResponseError::UnknownTopicOrPartition)?.partitions.unwrap_or(1);
        let admin = cx
            .session
            .admin(Permission::Topic(TopicOperation::AutoCreate), &Resource::Topic(topic.clone()))?;
        store(&admin, topic, partitions, None, inherited(cx, &admin).new_record(Configs::new(), 1)?).await
    };
    match create.await.map_err(|refusal| refusal.error) {
        Ok(info) => Ok(Arc::new(info)),
        Err(ResponseError::TopicAlreadyExists) => cx.shared.catalog.get(&cx.namespace, topic.local()).await,
        Err(error) => Err(error),
    }
}
