//! Describes and lists transactional ids. A role sees its own and those that an ACL shows it. An administrator sees all.

use super::producers::{coordinator_for, overrides_owner};
use crate::context::Context;
use crate::transactions::producer::{Producer, State};
use geminga_api::acls::{Operation, ResourceType};
use geminga_broker_auth::{NamespaceOperation, Permission};
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::session::Logs;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::table::ShardId;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, list_transactions_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeSet, HashSet};

fn name_of(state: State) -> StrBytes {
    StrBytes::from_string(format!("{state:?}"))
}

fn is_visible(cx: &Context, name: &str, producer: &Producer) -> bool {
    let is_allowed =
        || cx.session.allows(Permission::Acl(Operation::Describe), &cx.transaction_resource(name));
    (producer.belongs_to(&Logs(&cx.session).role()) && is_allowed())
        || overrides_owner(cx, Operation::Describe, name)
}

pub(crate) async fn describe(
    cx: &Context,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut response = DescribeTransactionsResponse::default();
    for name in BTreeSet::from_iter(request.transactional_ids) {
        let state = describe_one(cx, &name)
            .await
            .unwrap_or_else(|it| TransactionState::default().with_error_code(it.code()));
        response.transaction_states.push(state.with_transactional_id(name));
    }
    response
}

async fn describe_one(cx: &Context, name: &str) -> Result<TransactionState, ResponseError> {
    let producer = coordinator_for(cx, Operation::Describe, name).await?.producers.lock().get(name).cloned();
    let producer = producer.ok_or(ResponseError::TransactionalIdNotFound)?;
    if !is_visible(cx, name, &producer) {
        return Err(ResponseError::TransactionalIdAuthorizationFailed);
    }
    let topics = producer.topics.iter().map(|(name, partitions)| {
        let topic = TopicData::default().with_topic(StrBytes::from_string(name.clone()).into());
        topic.with_partitions(partitions.names.keys().copied().collect())
    });
    Ok(TransactionState::default()
        .with_transaction_state(name_of(producer.state()))
        .with_transaction_timeout_ms(producer.timeout_ms as i32)
        .with_transaction_start_time_ms(if producer.state() == State::Empty {
            -1
        } else {
            producer.started_ms as i64
        })
        .with_producer_id(producer.current.id.into())
        .with_producer_epoch(producer.current.epoch as i16)
        .with_topics(topics.collect()))
}

/// Lists the ids of this broker's shards. Clients ask every broker.
pub(crate) async fn list(cx: &Context, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let mut response = ListTransactionsResponse::default();
    let now_ms = cx.shared.core.clock().wall_ms();
    let states = BTreeSet::from_iter(request.state_filters);
    let ids: HashSet<i64> = request.producer_id_filters.iter().map(|id| id.0).collect();
    let known: Vec<_> = (0..).map_while(|number| State::try_from(number).ok()).map(name_of).collect();
    response.unknown_state_filters = states.iter().filter(|it| !known.contains(it)).cloned().collect();
    let may = |permission| cx.session.allows(permission, &cx.namespace_resource());
    let has_acls = !cx.session.acls(&cx.namespace).of(ResourceType::TransactionalId).is_empty();
    // Other clients must not make the broker load the namespace's coordinators.
    if !has_acls && !may(Permission::Namespace(NamespaceOperation::ProduceAny)) {
        return response;
    }
    let is_selected = |name: &str, it: &Producer| {
        (states.is_empty() || states.contains(&name_of(it.state())))
            && (ids.is_empty() || ids.contains(&it.current.id))
            && now_ms.saturating_sub(it.started_ms) as i64 > request.duration_filter
            && is_visible(cx, name, it)
    };
    for shard in ShardId::all(&cx.namespace, Table::KafkaTransactions) {
        let coordinator = match cx.shared.transactions.0.local(&shard).await {
            Ok(coordinator) => coordinator,
            Err(TopicError::NotOwner(_)) => continue,
            Err(_) => return response.with_error_code(ResponseError::CoordinatorLoadInProgress.code()),
        };
        let producers = coordinator.producers.lock();
        response.transaction_states.extend(producers.iter().filter(|it| is_selected(it.0, it.1)).map(
            |(name, it)| {
                list_transactions_response::TransactionState::default()
                    .with_transactional_id(StrBytes::from_string(name.clone()).into())
                    .with_producer_id(it.current.id.into())
                    .with_transaction_state(name_of(it.state()))
            },
        ));
    }
    response
}
