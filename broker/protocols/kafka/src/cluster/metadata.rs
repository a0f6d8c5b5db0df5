//! Topics and their partition leaders: Metadata and DescribeTopicPartitions.
//!
//! A partition's leader is the owner of its bundle. The copies are on bookies, so any broker can take over. The
//! replicas are the leader and the next brokers, up to the replication factor; they repeat if there are too few.

use super::brokers::{Broker, Brokers, NO_BROKER, cluster_id};
use crate::catalog::{TopicInfo, topic_name};
use crate::context::Context;
use crate::{acl_operations, admin};
use geminga_broker_auth::TopicOperation;
use geminga_broker_gateway::topology::Leader;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::HashSet;
use std::sync::Arc;
use uuid::Uuid;

/// The most topics that one request creates. The client is told to ask again for the others.
const AUTO_CREATE_MAX: usize = 100;
/// The most partitions in a response to DescribeTopicPartitions.
const PAGE_MAX: i32 = 2000;

#[derive(Clone, PartialEq, Eq, Hash)]
enum Wanted {
    Name(StrBytes),
    Id(Uuid),
}

type Found = Result<Arc<TopicInfo>, ResponseError>;

/// All topics that the client may look up.
async fn find_all(cx: &Context) -> Result<Vec<(Wanted, Found)>, ResponseError> {
    cx.shared.catalog.refresh(&cx.namespace, None).await;
    let topics = cx.shared.catalog.list(&cx.namespace).await?.into_iter();
    let visible = topics.filter(|info| cx.allows_topic(TopicOperation::Lookup, &info.topic));
    Ok(visible.map(|info| (Wanted::Name(info.name.clone()), Ok(info))).collect())
}

/// Finds each distinct topic, and creates at most `creations` missing ones.
async fn find_each(
    cx: &Context,
    mut wanted: Vec<Wanted>,
    mut creations: Option<usize>,
) -> Vec<(Wanted, Found)> {
    let mut seen = HashSet::new();
    wanted.retain(|topic| seen.insert(topic.clone()));
    let name_of = |topic: &Wanted| match topic {
        Wanted::Name(name) => topic_name(&cx.namespace, name).ok(),
        Wanted::Id(_) => None,
    };
    let names: Option<Vec<_>> = wanted.iter().map(name_of).collect();
    let is_fresh = cx.shared.catalog.refresh(&cx.namespace, names.as_deref()).await;
    let mut all = Vec::with_capacity(wanted.len());
    for topic in wanted {
        let found = match &topic {
            Wanted::Name(name) => find_name(cx, name, is_fresh, &mut creations).await,
            Wanted::Id(id) => cx.topic_by_id(*id).await,
        };
        all.push((topic, found));
        tokio::task::consume_budget().await;
    }
    all
}

async fn find_name(cx: &Context, name: &str, is_fresh: bool, creations: &mut Option<usize>) -> Found {
    let topic = topic_name(&cx.namespace, name)?;
    cx.check_topic(TopicOperation::Lookup, &topic)?;
    let catalog = &cx.shared.catalog;
    // The namespace may have left memory since its refresh.
    let found = if is_fresh {
        catalog.by_name(&cx.namespace, name).await.map_err(|_| ResponseError::LeaderNotAvailable)?
    } else {
        catalog.cached(&cx.namespace, name)
    };
    match (found, creations) {
        (Some(info), _) => Ok(info),
        (None, None) if is_fresh => Err(ResponseError::UnknownTopicOrPartition),
        (None, Some(left)) if is_fresh && *left > 0 => {
            *left -= 1;
            admin::auto_create(cx, &topic).await
        }
        (None, _) => Err(ResponseError::LeaderNotAvailable),
    }
}

/// The number of replicas that a topic's partitions list: its replication factor, but no more than it has copies.
pub(super) fn replica_count(cx: &Context, topic: &TopicInfo) -> usize {
    match topic.settings.replication_factor {
        1 => 1,
        factor => factor.min(cx.session.copies(&topic.topic) as usize),
    }
}

pub(super) fn partition(
    brokers: &Brokers,
    replica_count: usize,
    index: usize,
    leader: Option<Leader>,
) -> MetadataResponsePartition {
    let answer = MetadataResponsePartition::default().with_partition_index(index as i32);
    match leader.and_then(|leader| Some((brokers.find(&leader.broker)?.id, leader.epoch.0 as i32))) {
        Some((id, epoch)) => {
            let ids = brokers.0.iter().map(|broker| broker.id).cycle().skip_while(|other| *other != id);
            let replicas: Vec<_> = ids.take(replica_count).collect();
            answer
                .with_leader_id(id)
                .with_leader_epoch(epoch)
                .with_replica_nodes(replicas.clone())
                .with_isr_nodes(replicas)
        }
        None => answer.with_leader_id(NO_BROKER).with_error_code(ResponseError::LeaderNotAvailable.code()),
    }
}

pub(crate) async fn metadata(cx: &Context, request: MetadataRequest) -> MetadataResponse {
    // Version 0 has no null, and asks for all topics with an empty list.
    let found = match request.topics.filter(|topics| cx.version > 0 || !topics.is_empty()) {
        None => match find_all(cx).await {
            Ok(found) => found,
            // Clients discard a response without brokers and ask again.
            Err(_) => return MetadataResponse::default(),
        },
        Some(topics) => {
            let wanted = topics.into_iter().map(|topic| match topic.name {
                Some(name) if topic.topic_id.is_nil() || !name.is_empty() => Wanted::Name(name.0),
                _ => Wanted::Id(topic.topic_id),
            });
            let wanted = wanted.collect();
            find_each(cx, wanted, request.allow_auto_topic_creation.then_some(AUTO_CREATE_MAX)).await
        }
    };
    let partitions: Vec<TopicName> =
        found.iter().flat_map(|(_, found)| found).flat_map(|info| info.partition_names()).cloned().collect();
    let mut leaders = cx.shared.catalog.topology.leaders(&cx.namespace, &partitions).await.into_iter();
    let brokers = Brokers::of(cx);
    let mut response = MetadataResponse::default();
    for (wanted, found) in found {
        let mut topic = MetadataResponseTopic::default();
        topic.error_code = found.as_ref().err().map_or(0, ResponseError::code);
        response.topics.push(match (found, wanted) {
            (Ok(info), _) => {
                let own = leaders.by_ref().take(info.partitions as usize).enumerate();
                let replicas = replica_count(cx, &info);
                topic.partitions =
                    own.map(|(index, leader)| partition(&brokers, replicas, index, leader)).collect();
                if request.include_topic_authorized_operations {
                    topic.topic_authorized_operations = acl_operations::on_topic(cx, &info.topic);
                }
                topic
                    .with_name(Some(info.name.clone().into()))
                    .with_topic_id(info.id)
                    .with_is_internal(info.is_internal)
            }
            (Err(_), Wanted::Name(name)) => topic.with_name(Some(name.into())),
            (Err(_), Wanted::Id(id)) => {
                topic.with_name((cx.version < 12).then(Default::default)).with_topic_id(id)
            }
        });
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = acl_operations::on_cluster(cx);
    }
    let describe = |it: Broker| {
        MetadataResponseBroker::default().with_node_id(it.id).with_host(it.host).with_port(it.port)
    };
    response
        .with_cluster_id(Some(cluster_id(cx)))
        .with_controller_id(brokers.controller())
        .with_brokers(brokers.0.into_iter().map(describe).collect())
}

pub(crate) async fn describe_partitions(
    cx: &Context,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let mut names: Vec<_> = request.topics.into_iter().map(|topic| topic.name.0).collect();
    names.sort_unstable();
    let found = if names.is_empty() {
        find_all(cx).await.unwrap_or_else(|error| vec![(Wanted::Name(StrBytes::new()), Err(error))])
    } else {
        find_each(cx, names.into_iter().map(Wanted::Name).collect(), None).await
    };
    let cursor = request.cursor.unwrap_or_default();
    let mut response = DescribeTopicPartitionsResponse::default();
    let mut left = request.response_partition_limit.clamp(1, PAGE_MAX) as usize;
    for (wanted, found) in found {
        let Wanted::Name(name) = wanted else { continue };
        let topic = DescribeTopicPartitionsResponseTopic::default().with_name(Some(name.clone().into()));
        match found {
            _ if name < cursor.topic_name.0 && !name.is_empty() => {}
            Err(error) => response.topics.push(topic.with_error_code(error.code())),
            Ok(info) => {
                let count = info.partitions as usize;
                let first = if name == cursor.topic_name.0 {
                    count.min(cursor.partition_index.max(0) as usize)
                } else {
                    0
                };
                let end = count.min(first + left);
                if left > 0 {
                    let topic = topic.with_is_internal(info.is_internal);
                    let topic =
                        topic.with_topic_id(info.id).with_partitions(page(cx, &info, first, end).await);
                    response.topics.push(
                        topic.with_topic_authorized_operations(acl_operations::on_topic(cx, &info.topic)),
                    );
                }
                if end < count {
                    let next =
                        Cursor::default().with_topic_name(name.into()).with_partition_index(end as i32);
                    return response.with_next_cursor(Some(next));
                }
                left -= end - first;
            }
        }
    }
    response
}

async fn page(
    cx: &Context,
    info: &TopicInfo,
    first: usize,
    end: usize,
) -> Vec<DescribeTopicPartitionsResponsePartition> {
    let leaders =
        cx.shared.catalog.topology.leaders(&cx.namespace, &info.partition_names()[first..end]).await;
    let brokers = Brokers::of(cx);
    let replicas = replica_count(cx, info);
    let describe = |(index, leader)| {
        let found = partition(&brokers, replicas, index, leader);
        DescribeTopicPartitionsResponsePartition::default()
            .with_partition_index(found.partition_index)
            .with_leader_id(found.leader_id)
            .with_leader_epoch(found.leader_epoch)
            .with_replica_nodes(found.replica_nodes)
            .with_isr_nodes(found.isr_nodes)
            .with_eligible_leader_replicas(Some(Vec::new()))
            .with_last_known_elr(Some(Vec::new()))
    };
    (first..end).zip(leaders).map(describe).collect()
}
