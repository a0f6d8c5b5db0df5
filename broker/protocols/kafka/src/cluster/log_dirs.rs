//! The requests about log directories. A broker has none, so it reports one named `/bookies`, with the partitions that
//! it leads. Each partition of the cluster is thus counted once.

use crate::admin::cluster_admin;
use crate::context::Context;
use crate::refusal::Refusal;
use geminga_api::acls::Operation;
use geminga_broker_gateway::session::Admin;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
};
use std::collections::{HashMap, HashSet};

const DIRECTORY: &str = "/bookies";

/// The stored bytes of this broker's partitions, without replicas. No topic is loaded for this.
async fn sizes(cx: &Context, admin: &Admin) -> HashMap<TopicName, u64> {
    let (loaded, unloaded) = admin.reported_topics(Some(&cx.namespace)).await;
    let mut sizes: HashMap<_, _> =
        unloaded.topics.iter().map(|it| (it.name.clone(), it.storage_bytes)).collect();
    admin
        .snapshot_each(loaded, |name, snapshot| {
            sizes.insert(name.clone(), snapshot.ledger.bytes);
        })
        .await;
    sizes
}

async fn topics(cx: &Context, request: DescribeLogDirsRequest) -> Result<Vec<DescribeLogDirsTopic>, Refusal> {
    let admin = cluster_admin(cx, Operation::Describe)?;
    let catalog = &cx.shared.catalog;
    let wanted = request.topics.as_ref().map(|topics| {
        let partitions =
            topics.iter().flat_map(|it| it.partitions.iter().map(|index| (it.topic.as_str(), *index)));
        partitions.collect::<HashSet<_>>()
    });
    catalog.refresh(&cx.namespace, None).await;
    let all = catalog.list(&cx.namespace).await?;
    let names: Vec<TopicName> = all.iter().flat_map(|info| info.partition_names()).cloned().collect();
    let mut leaders = catalog.topology.leaders(&cx.namespace, &names).await.into_iter();
    let sizes = sizes(cx, &admin).await;
    let own = &cx.ports.nodes.own().broker;
    let mut topics = Vec::new();
    for info in all {
        let mut partitions = Vec::new();
        for ((name, index), leader) in info.partition_names().iter().zip(0..).zip(&mut leaders) {
            let is_wanted = wanted.as_ref().is_none_or(|it| it.contains(&(info.name.as_str(), index)));
            if is_wanted && leader.is_some_and(|leader| *leader.broker == **own) {
                let size = sizes.get(name).map_or(0, |bytes| *bytes as i64);
                partitions.push(
                    DescribeLogDirsPartition::default().with_partition_index(index).with_partition_size(size),
                );
            }
        }
        if !partitions.is_empty() {
            topics.push(
                DescribeLogDirsTopic::default()
                    .with_name(info.name.clone().into())
                    .with_partitions(partitions),
            );
        }
    }
    Ok(topics)
}

pub(crate) async fn describe_log_dirs(
    cx: &Context,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let response = DescribeLogDirsResponse::default();
    match topics(cx, request).await {
        Ok(topics) => response.with_results(vec![
            DescribeLogDirsResult::default().with_log_dir(DIRECTORY.into()).with_topics(topics),
        ]),
        // Clients of older versions take an empty list for a refusal.
        Err(_) if cx.version < 3 => response,
        Err(refusal) => response.with_error_code(refusal.error.code()),
    }
}

/// Accepts only a move to the directory that a partition is already in.
pub(crate) async fn alter_log_dirs(
    cx: &Context,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let allowed = cluster_admin(cx, Operation::Alter).map(drop).map_err(|it| it.error);
    let mut results = Vec::new();
    for directory in request.dirs {
        let target =
            allowed.and((*directory.path == *DIRECTORY).then_some(()).ok_or(ResponseError::LogDirNotFound));
        for topic in directory.topics {
            let info = async {
                target?;
                cx.shared.catalog.get(&cx.namespace, &topic.name).await
            }
            .await;
            let result = |index| {
                let error = info.clone().and_then(|it| it.partition(index)).err();
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(index)
                    .with_error_code(error.map_or(0, |it| it.code()))
            };
            let partitions = topic.partitions.into_iter().map(result).collect();
            results.push(
                AlterReplicaLogDirTopicResult::default()
                    .with_topic_name(topic.name)
                    .with_partitions(partitions),
            );
        }
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}
