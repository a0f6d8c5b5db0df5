//! OffsetCommit, TxnOffsetCommit and OffsetDelete.

use super::access::{code, coordinator, coordinator_for, readable_topic};
use crate::catalog::TopicInfo;
use crate::context::Context;
use crate::groups::coordinator::GroupCoordinator;
use crate::groups::state::limits::OFFSET_METADATA_BYTES_MAX;
use crate::groups::state::offsets::OffsetMap;
use crate::groups::state::rows::OffsetRow;
use crate::groups::state::step::{GroupResult, Sender};
use crate::transaction_requests::verify_offset_commit;
use bytes::Bytes;
use geminga_api::acls::Operation;
use geminga_broker_gateway::idle::Held;
use geminga_common::ids::TransactionId;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

type Lookup = GroupResult<Arc<TopicInfo>>;

/// The topic, if it has this partition.
fn with_partition(topic: &Lookup, index: i32) -> GroupResult<&TopicInfo> {
    let info = topic.as_deref().map_err(|error| *error)?;
    let exists = u32::try_from(index).is_ok_and(|index| index < info.partitions);
    if exists { Ok(info) } else { Err(ResponseError::UnknownTopicOrPartition) }
}

/// Collects the valid offsets of a request. These responses have only an error code for each partition.
struct Commit {
    coordinator: GroupResult<Held<GroupCoordinator>>,
    transaction: Option<TransactionId>,
    retention_ms: Option<u64>,
    offsets: OffsetMap,
}

impl Commit {
    async fn new(cx: &Context, group: &str) -> Self {
        let coordinator = coordinator(cx, group).await;
        Self { coordinator, transaction: None, retention_ms: None, offsets: OffsetMap::new() }
    }

    async fn topic(&self, cx: &Context, name: &str) -> Lookup {
        self.coordinator.as_ref().map_err(|error| *error)?;
        readable_topic(cx, name).await
    }

    fn add(
        &mut self,
        topic: &Lookup,
        index: i32,
        offset: i64,
        leader_epoch: i32,
        metadata: Option<&str>,
    ) -> GroupResult {
        let info = with_partition(topic, index)?;
        let metadata = metadata.unwrap_or_default();
        if metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Err(ResponseError::OffsetMetadataTooLarge);
        }
        let row = OffsetRow {
            topic_id: Bytes::copy_from_slice(info.id.as_bytes()),
            offset,
            leader_epoch,
            metadata: metadata.to_owned(),
            retention_ms: self.retention_ms,
            ..OffsetRow::default()
        };
        self.offsets.insert((info.name.to_string(), index), row);
        Ok(())
    }

    /// Returns the error code of the partitions that were added.
    async fn store(self, cx: &Context, name: &str, sender: Sender<'_>) -> i16 {
        let Self { coordinator, transaction, offsets, .. } = self;
        let Some(coordinator) = coordinator.ok().filter(|_| !offsets.is_empty()) else { return 0 };
        match coordinator.run(name, |group, step| group.commit(sender, transaction, offsets, step)).await {
            // Only OffsetCommit 9 has these two errors.
            Err(ResponseError::GroupIdNotFound | ResponseError::StaleMemberEpoch)
                if transaction.is_some() || cx.version < 9 =>
            {
                ResponseError::IllegalGeneration.code()
            }
            result => code(&result),
        }
    }
}

pub(crate) async fn offset_commit(cx: &Context, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let mut commit = Commit::new(cx, &request.group_id).await;
    commit.retention_ms = request.retention_time_ms.try_into().ok();
    let mut topics = Vec::new();
    for topic in request.topics {
        let found = commit.topic(cx, &topic.name).await;
        let partitions = topic.partitions.iter().map(|it| {
            let index = it.partition_index;
            let metadata = it.committed_metadata.as_deref();
            let added = commit.add(&found, index, it.committed_offset, it.committed_leader_epoch, metadata);
            OffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code(&added))
        });
        topics.push(
            OffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect()),
        );
    }
    let instance_id = request.group_instance_id.as_deref();
    let sender = Sender { id: &request.member_id, instance_id, epoch: request.generation_id_or_member_epoch };
    let error_code = commit.store(cx, &request.group_id, sender).await;
    for partition in topics.iter_mut().flat_map(|it| &mut it.partitions).filter(|it| it.error_code == 0) {
        partition.error_code = error_code;
    }
    OffsetCommitResponse::default().with_topics(topics)
}

pub(crate) async fn txn_offset_commit(
    cx: &Context,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let mut commit = Commit::new(cx, &request.group_id).await;
    if commit.coordinator.is_ok() {
        let id = &request.transactional_id;
        let producer = request.producer_id.0;
        let epoch = request.producer_epoch;
        match verify_offset_commit(cx, id, producer, epoch, &request.group_id).await {
            Ok(transaction) => commit.transaction = Some(transaction),
            Err(error) => commit.coordinator = Err(error),
        }
    }
    let mut topics = Vec::new();
    for topic in request.topics {
        let found = commit.topic(cx, &topic.name).await;
        let partitions = topic.partitions.iter().map(|it| {
            let index = it.partition_index;
            let metadata = it.committed_metadata.as_deref();
            let added = commit.add(&found, index, it.committed_offset, it.committed_leader_epoch, metadata);
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code(&added))
        });
        topics.push(
            TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name)
                .with_partitions(partitions.collect()),
        );
    }
    let instance_id = request.group_instance_id.as_deref();
    let sender = Sender { id: &request.member_id, instance_id, epoch: request.generation_id };
    let error_code = commit.store(cx, &request.group_id, sender).await;
    for partition in topics.iter_mut().flat_map(|it| &mut it.partitions).filter(|it| it.error_code == 0) {
        partition.error_code = error_code;
    }
    TxnOffsetCommitResponse::default().with_topics(topics)
}

pub(crate) async fn offset_delete(cx: &Context, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let result = delete_offsets(cx, &request).await;
    OffsetDeleteResponse::default().with_error_code(code(&result)).with_topics(result.unwrap_or_default())
}

async fn delete_offsets(
    cx: &Context,
    request: &OffsetDeleteRequest,
) -> GroupResult<Vec<OffsetDeleteResponseTopic>> {
    let coordinator = coordinator_for(cx, Operation::Delete, &request.group_id).await?;
    let mut lookups = Vec::new();
    let mut selected = HashMap::new();
    for topic in &request.topics {
        let found = readable_topic(cx, &topic.name).await;
        if let Ok(info) = &found {
            let (_, indexes) = selected.entry(topic.name.as_str()).or_insert((info.id, HashSet::new()));
            indexes.extend(topic.partitions.iter().map(|it| it.partition_index));
        }
        lookups.push(found);
    }
    let subscribed =
        coordinator.run(&request.group_id, |group, step| group.delete_offsets(&selected, step)).await?;
    let topics = request.topics.iter().zip(lookups).map(|(topic, found)| {
        let partitions = topic.partitions.iter().map(|it| {
            let error_code = match with_partition(&found, it.partition_index) {
                Ok(info) if subscribed.contains(&info.id) => ResponseError::GroupSubscribedToTopic.code(),
                result => code(&result),
            };
            OffsetDeleteResponsePartition::default()
                .with_partition_index(it.partition_index)
                .with_error_code(error_code)
        });
        OffsetDeleteResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    Ok(topics.collect())
}
