//! The requests with which a producer gets its id and runs transactions.

use crate::context::Context;
use crate::transactions::coordinator::{Coordinator, new_producer_id};
use crate::transactions::producer::{Identity, Init, Producer};
use futures::future::join_all;
use geminga_api::acls::Operation;
use geminga_broker_auth::{Permission, TopicOperation};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::idle::Held;
use geminga_broker_gateway::session::Logs;
use geminga_broker_gateway::table::{ProducerIdentity, TransactionQuery};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::Outcome;
use geminga_broker_topic::table::ShardId;
use geminga_common::ids::TransactionId;
use geminga_common::names::TopicName;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    EndTxnRequest, EndTxnResponse, InitProducerIdRequest, InitProducerIdResponse, ProducerId,
};
use std::collections::BTreeMap;
use std::time::Duration;

const NAME_BYTES_MAX: usize = 1024;
/// Above the second that librdkafka leaves between two searches for a coordinator.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);

fn identity(id: ProducerId, epoch: i16) -> Identity {
    Identity { id: id.0, epoch: epoch.into() }
}

/// Versions before `fenced_since` do not know `ProducerFenced`.
fn code<T>(cx: &Context, fenced_since: i16, result: &Result<T, ResponseError>) -> i16 {
    match result {
        Ok(_) => 0,
        Err(ResponseError::ProducerFenced) if cx.version < fenced_since => {
            ResponseError::InvalidProducerEpoch.code()
        }
        Err(error) => error.code(),
    }
}

/// Whether the client may do an operation even on an id that belongs to another role.
pub(super) fn overrides_owner(cx: &Context, operation: Operation, name: &str) -> bool {
    cx.session.allows(Permission::ExplicitAcl(operation), &cx.transaction_resource(name))
}

fn shard_of(cx: &Context, operation: Operation, name: &str) -> Result<ShardId, ResponseError> {
    cx.check_transactional_id(operation, name)?;
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len());
    is_valid
        .then(|| ShardId::of(&cx.namespace, Table::KafkaTransactions, name))
        .ok_or(ResponseError::InvalidRequest)
}

async fn coordinator(cx: &Context, name: &str) -> Result<Held<Coordinator>, ResponseError> {
    coordinator_for(cx, Operation::Write, name).await
}

pub(super) async fn coordinator_for(
    cx: &Context,
    operation: Operation,
    name: &str,
) -> Result<Held<Coordinator>, ResponseError> {
    cx.shared.transactions.0.local(&shard_of(cx, operation, name)?).await.map_err(|error| match error {
        TopicError::NotOwner(_) => ResponseError::NotCoordinator,
        _ => ResponseError::CoordinatorNotAvailable,
    })
}

pub(crate) async fn init_producer_id(cx: &Context, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let result = match &request.transactional_id {
        Some(name) => init_transactional(cx, name, &request).await,
        // Such an id is stored nowhere and allows nothing.
        None => Ok(Identity { id: new_producer_id(0), epoch: 0 }),
    };
    let Identity { id, epoch } = result.unwrap_or(Identity { id: -1, epoch: -1 });
    let response = InitProducerIdResponse::default().with_error_code(code(cx, 4, &result));
    response.with_producer_id(id.into()).with_producer_epoch(epoch as i16)
}

async fn init_transactional(
    cx: &Context,
    name: &str,
    request: &InitProducerIdRequest,
) -> Result<Identity, ResponseError> {
    let coordinator = coordinator(cx, name).await?;
    let role = Logs(&cx.session).role();
    let timeout_ms = request.transaction_timeout_ms.max(0) as u64;
    if !(1..=cx.shared.core.config().transaction_timeout_max_ms).contains(&timeout_ms) {
        return Err(ResponseError::InvalidTransactionTimeout);
    }
    let known = Some(identity(request.producer_id, request.producer_epoch)).filter(|known| known.id >= 0);
    let spare_id = new_producer_id(coordinator.shard.id().index);
    let init = Init {
        role: &role,
        is_admin: overrides_owner(cx, Operation::Write, name),
        known,
        timeout_ms,
        spare_id,
    };
    coordinator.settle(name).await?;
    let identity = coordinator.update(name, |producer, now_ms| producer.init(&init, now_ms)).await?;
    // The client relies on the end of its predecessor's transaction.
    coordinator.settle(name).await.map(|()| identity)
}

/// Stores participants of the producer's transaction, which starts with the first of them.
async fn add(
    cx: &Context,
    name: &str,
    sender: Identity,
    add: impl FnOnce(&mut Producer),
) -> Result<(Held<Coordinator>, TransactionId), ResponseError> {
    let coordinator = coordinator(cx, name).await?;
    coordinator.settle(name).await?;
    let stored = coordinator.update(name, |producer, now_ms| {
        producer.check(&Logs(&cx.session).role(), sender)?;
        producer.begin(now_ms).inspect(|_| add(producer))
    });
    Ok((coordinator, stored.await?))
}

/// The core's name of each partition, by topic and index.
type Resolved = BTreeMap<(kafka_protocol::messages::TopicName, i32), Result<TopicName, ResponseError>>;

pub(crate) async fn add_partitions(
    cx: &Context,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut partitions = Resolved::new();
    for asked in &request.v3_and_below_topics {
        let topic = cx.topic(&asked.name).await;
        let topic = topic.and_then(|it| cx.check_topic(TopicOperation::Produce, &it.topic).map(|()| it));
        for index in &asked.partitions {
            partitions
                .insert((asked.name.clone(), *index), topic.clone().and_then(|it| it.partition(*index)));
        }
    }
    let sender = identity(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
    let added = enrol(cx, &request.v3_and_below_transactional_id, sender, &partitions).await;
    let results = request.v3_and_below_topics.into_iter().map(|asked| {
        let result = |index: &i32| {
            let code = code(cx, 2, &partitions[&(asked.name.clone(), *index)].clone().and(added));
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code)
        };
        let results = asked.partitions.iter().map(result).collect();
        AddPartitionsToTxnTopicResult::default().with_name(asked.name).with_results_by_partition(results)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect())
}

async fn enrol(
    cx: &Context,
    transactional_id: &str,
    sender: Identity,
    partitions: &Resolved,
) -> Result<(), ResponseError> {
    let names: Result<Vec<_>, _> = partitions.values().cloned().collect();
    let names = names.map_err(|_| ResponseError::OperationNotAttempted)?;
    let store = |producer: &mut Producer| {
        for ((topic, index), name) in partitions.keys().zip(&names) {
            producer.topics.entry(topic.to_string()).or_default().names.insert(*index, name.to_string());
        }
    };
    let (coordinator, id) = add(cx, transactional_id, sender, store).await?;
    let role = Logs(&cx.session).role();
    let enrolled =
        join_all(names.iter().map(|name| coordinator.shard.enrol(name, id, role.to_string()))).await;
    // Every client repeats the request after this error.
    enrolled.into_iter().collect::<Result<(), _>>().map_err(|_| ResponseError::ConcurrentTransactions)
}

pub(crate) async fn add_offsets(cx: &Context, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let sender = identity(request.producer_id, request.producer_epoch);
    let group = request.group_id.to_string();
    let added = async {
        cx.check_group(Operation::Read, &group)?;
        let store = |producer: &mut Producer| {
            if !producer.groups.contains(&group) {
                producer.groups.push(group);
            }
        };
        let (coordinator, _) = add(cx, &request.transactional_id, sender, store).await?;
        coordinator.awaited_offsets.lock().insert(request.transactional_id.to_string());
        Ok(())
    };
    AddOffsetsToTxnResponse::default().with_error_code(code(cx, 2, &added.await))
}

/// Completes if the offsets that an AddOffsetsToTxn has announced do not reach their group in time.
///
/// librdkafka keeps a group's coordinator in a cache even after it has discarded that broker. It then waits without
/// a timeout, and looks for the coordinator again only when one of its connections opens or closes.
pub(crate) async fn offsets_overdue(cx: Context, name: String) {
    tokio::time::sleep(OFFSETS_TIMEOUT).await;
    if !coordinator(&cx, &name).await.is_ok_and(|it| it.awaited_offsets.lock().remove(&name)) {
        std::future::pending::<()>().await;
    }
}

pub(crate) async fn end(cx: &Context, request: EndTxnRequest) -> EndTxnResponse {
    let name = request.transactional_id.as_str();
    let sender = identity(request.producer_id, request.producer_epoch);
    let ended = async {
        let coordinator = coordinator(cx, name).await?;
        let decided = coordinator.update(name, |producer, _| {
            producer.check(&Logs(&cx.session).role(), sender)?;
            producer.end(if request.committed { Outcome::Commit } else { Outcome::Abort })
        });
        decided.await?;
        // The decision is final even if a participant is slow to store it.
        coordinator.settle(name).await.or(Ok(()))
    };
    EndTxnResponse::default().with_error_code(code(cx, 2, &ended.await))
}

/// Returns the producer's open transaction, if it has added the group.
pub(crate) async fn verify_offset_commit(
    cx: &Context,
    name: &str,
    producer_id: i64,
    epoch: i16,
    group: &str,
) -> Result<TransactionId, ResponseError> {
    let shard = shard_of(cx, Operation::Write, name)?;
    let role = Logs(&cx.session).role().to_string();
    let call = TransactionQuery::Verify {
        name: name.into(),
        role,
        sender: ProducerIdentity { id: producer_id, epoch: epoch.into() },
        group: group.into(),
    };
    let answer = cx.shared.transactions.0.call::<Result<TransactionId, i16>>(&shard, &call).await;
    answer.map_err(|_| ResponseError::CoordinatorLoadInProgress)?.map_err(|code| {
        match ResponseError::try_from_code(code) {
            Some(ResponseError::ProducerFenced) | None => ResponseError::InvalidProducerEpoch,
            Some(error) => error,
        }
    })
}
