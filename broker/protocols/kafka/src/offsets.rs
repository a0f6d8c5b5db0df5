//! The requests about a partition's offsets and producers.

use crate::context::Context;
use crate::fetch::Source;
use crate::partition_error;
use futures::StreamExt as _;
use geminga_broker_auth::TopicOperation;
use geminga_broker_gateway::session::Logs;
use geminga_broker_rules::{Bounds, TopicError};
use geminga_broker_topic::ProducerProgress;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, DescribeProducersRequest, DescribeProducersResponse,
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};

/// Timestamps with a special meaning. DeleteRecords uses `LATEST` as an offset.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const HIGHEST_TIME: i64 = -3;
/// The most partitions that one request handles at a time.
const CONCURRENCY: usize = 16;

async fn each<P, F: Future>(partitions: Vec<P>, answer: impl FnMut(P) -> F) -> Vec<F::Output> {
    futures::stream::iter(partitions).map(answer).buffered(CONCURRENCY).collect().await
}

async fn open(
    cx: &Context,
    topic: &str,
    index: i32,
    known_epoch: i32,
) -> Result<(Source, Bounds), ResponseError> {
    let reader = Source::open(cx, &*cx.topic(topic).await?, index, false).await?;
    reader.check_leader_epoch(known_epoch)?;
    let bounds = reader.bounds(cx).await?;
    Ok((reader, bounds))
}

pub(crate) async fn list_offsets(cx: &Context, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut response = ListOffsetsResponse::default();
    let committed_only = request.isolation_level != 0;
    for topic in request.topics {
        let name = topic.name.as_str();
        let partitions = each(topic.partitions, |asked| async move {
            let failed =
                |code: ResponseError| ListOffsetsPartitionResponse::default().with_error_code(code.code());
            find_offset(cx, name, &asked, committed_only)
                .await
                .unwrap_or_else(failed)
                .with_partition_index(asked.partition_index)
        });
        response.topics.push(
            ListOffsetsTopicResponse::default().with_partitions(partitions.await).with_name(topic.name),
        );
    }
    response
}

async fn find_offset(
    cx: &Context,
    topic: &str,
    asked: &ListOffsetsPartition,
    committed_only: bool,
) -> Result<ListOffsetsPartitionResponse, ResponseError> {
    let (reader, bounds) = open(cx, topic, asked.partition_index, asked.current_leader_epoch).await?;
    let limit = bounds.limit(committed_only);
    let response = ListOffsetsPartitionResponse::default();
    let (index, time) = match asked.timestamp {
        LATEST => (limit, -1),
        EARLIEST => (reader.first_offset(cx).await?, -1),
        time @ (HIGHEST_TIME | 0..) => match reader.offset_at(cx, time.try_into().ok()).await? {
            Some(found) if found.index < limit => (found.index, found.time_ms as i64),
            _ => return Ok(response),
        },
        _ => return Err(ResponseError::UnsupportedVersion),
    };
    let epoch = if cx.version >= 4 { reader.leader_epoch() } else { -1 };
    Ok(response.with_offset(index as i64).with_timestamp(time).with_leader_epoch(epoch))
}

/// A change of owner never cuts off a message that was read, so every epoch ends at the end of the log.
pub(crate) async fn offset_for_leader_epoch(
    cx: &Context,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut response = OffsetForLeaderEpochResponse::default();
    for topic in request.topics {
        let name = topic.topic.as_str();
        let partitions = each(topic.partitions, |asked| async move {
            let answer = EpochEndOffset::default().with_partition(asked.partition);
            match open(cx, name, asked.partition, asked.current_leader_epoch).await {
                Ok((reader, bounds)) => answer
                    .with_leader_epoch(asked.leader_epoch.min(reader.leader_epoch()))
                    .with_end_offset(bounds.end as i64),
                Err(code) => answer.with_error_code(code.code()),
            }
        });
        response.topics.push(
            OffsetForLeaderTopicResult::default().with_partitions(partitions.await).with_topic(topic.topic),
        );
    }
    response
}

pub(crate) async fn delete_records(cx: &Context, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let mut response = DeleteRecordsResponse::default();
    for topic in request.topics {
        let name = topic.name.as_str();
        let partitions = each(topic.partitions, |asked| async move {
            let answer = DeleteRecordsPartitionResult::default().with_partition_index(asked.partition_index);
            match truncate(cx, name, asked.partition_index, asked.offset).await {
                Ok(first) => answer.with_low_watermark(first as i64),
                Err(code) => answer.with_low_watermark(-1).with_error_code(code.code()),
            }
        });
        response.topics.push(
            DeleteRecordsTopicResult::default().with_partitions(partitions.await).with_name(topic.name),
        );
    }
    response
}

/// Returns the new first offset.
async fn truncate(cx: &Context, topic: &str, partition: i32, offset: i64) -> Result<u64, ResponseError> {
    let (Source::Log(reader), bounds) = open(cx, topic, partition, -1).await? else {
        return Err(ResponseError::InvalidTopicException);
    };
    let index = if offset == LATEST { bounds.end } else { offset as u64 };
    if index > bounds.end {
        return Err(ResponseError::OffsetOutOfRange);
    }
    match Logs(&cx.session).truncate(&reader, index).await {
        Ok(()) => Ok(index.max(bounds.first)),
        Err(TopicError::NotAllowed(_)) => Err(ResponseError::PolicyViolation),
        Err(error) => Err(partition_error::of(&error)),
    }
}

pub(crate) async fn describe_producers(
    cx: &Context,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut response = DescribeProducersResponse::default();
    let mut seen = std::collections::HashSet::new();
    for mut topic in request.topics {
        // Each answer can be large, so a partition gets only one.
        topic.partition_indexes.retain(|index| seen.insert((topic.name.clone(), *index)));
        let name = topic.name.as_str();
        let partitions = each(topic.partition_indexes, |index| async move {
            let answer = PartitionResponse::default().with_partition_index(index);
            match producers(cx, name, index).await {
                Ok(producers) => answer.with_active_producers(producers),
                Err(code) => answer.with_error_code(code.code()),
            }
        });
        response
            .topics
            .push(TopicResponse::default().with_partitions(partitions.await).with_name(topic.name));
    }
    response
}

async fn producers(cx: &Context, topic: &str, partition: i32) -> Result<Vec<ProducerState>, ResponseError> {
    let (Source::Log(reader), _) = open(cx, topic, partition, -1).await? else { return Ok(Vec::new()) };
    cx.check_topic(TopicOperation::Consume, reader.topic())?;
    let describe = |it: ProducerProgress| {
        ProducerState::default()
            .with_producer_id((it.next.producer as i64).into())
            .with_producer_epoch(it.next.epoch.into())
            .with_last_sequence((it.next.first as i32).wrapping_sub(1) & i32::MAX)
            .with_last_timestamp(it.used_ms as i64)
            .with_coordinator_epoch(-1)
            .with_current_txn_start_offset(it.transaction_from.map_or(-1, |index| index as i64))
    };
    Ok(reader
        .producers()
        .await
        .map_err(|error| partition_error::of(&error))?
        .into_iter()
        .map(describe)
        .collect())
}
