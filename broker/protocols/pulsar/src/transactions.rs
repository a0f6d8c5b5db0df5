//! The commands that clients send to a transaction coordinator.

use crate::context::{Context, parse_enum};
use crate::respond;
use crate::wire_error::coordinator_error;
use geminga_broker_gateway::session::Transactions;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::transaction::{Outcome, Participant};
use geminga_common::ids::TransactionId;
use geminga_common::names::SubscriptionName;
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;

/// The transaction that a command or a message names. Some clients send zeros for none.
pub(crate) fn id_of(most: Option<u64>, least: Option<u64>) -> Option<TransactionId> {
    let id = TransactionId { coordinator: most.unwrap_or(0), number: least.unwrap_or(0) };
    (id != TransactionId::default()).then_some(id)
}

fn failure<T>(result: &Result<T, TopicError>) -> (Option<i32>, Option<String>) {
    result.as_ref().err().map(|error| (coordinator_error(error) as i32, error.to_string())).unzip()
}

/// Queues one of the responses that repeat the transaction id, by which the Java client finds its request.
macro_rules! answer {
    ($cx:expr, $kind:ident, $field:ident, $request:expr, $id:expr, $result:expr) => {
        respond::command(&$cx.peer, Type::$kind, |command| {
            let body = command.$field.get_or_insert_default();
            body.request_id = $request;
            body.txnid_most_bits = Some($id.coordinator);
            body.txnid_least_bits = Some($id.number);
            (body.error, body.message) = failure(&$result);
        })
    };
}

pub(crate) fn connect(cx: &Context, command: wire::CommandTcClientConnectRequest) {
    cx.spawn_counted("connect to coordinator", |cx| async move {
        let (error, message) = failure(&Transactions(&cx.session).connect(command.tc_id).await);
        let response =
            wire::CommandTcClientConnectResponse { request_id: command.request_id, error, message };
        respond::command(&cx.peer, Type::TcClientConnectResponse, |c| {
            c.tc_client_connect_response = Some(Box::new(response))
        });
    });
}

pub(crate) fn begin(cx: &Context, command: wire::CommandNewTxn) {
    cx.spawn_counted("begin transaction", |cx| async move {
        let result = Transactions(&cx.session).begin(command.tc_id(), command.txn_ttl_millis()).await;
        let id = result.clone().unwrap_or(TransactionId { coordinator: command.tc_id(), number: 0 });
        answer!(cx, NewTxnResponse, new_txn_response, command.request_id, id, result);
    });
}

async fn add(
    cx: &Context,
    id: TransactionId,
    participants: Vec<(String, Option<String>)>,
) -> Result<(), TopicError> {
    for (topic, subscription) in participants {
        let subscription = subscription.as_deref().map(SubscriptionName::parse).transpose();
        let subscription = subscription.map_err(|error| TopicError::NotAllowed(error.to_string()))?;
        Transactions(&cx.session).add(id, Participant { topic, subscription }).await?;
    }
    Ok(())
}

pub(crate) fn add_partitions(cx: &Context, command: wire::CommandAddPartitionToTxn) {
    cx.spawn_counted("add partitions to transaction", |cx| async move {
        let id = id_of(command.txnid_most_bits, command.txnid_least_bits).unwrap_or_default();
        let result = add(&cx, id, command.partitions.into_iter().map(|topic| (topic, None)).collect()).await;
        answer!(cx, AddPartitionToTxnResponse, add_partition_to_txn_response, command.request_id, id, result);
    });
}

pub(crate) fn add_subscriptions(cx: &Context, command: wire::CommandAddSubscriptionToTxn) {
    cx.spawn_counted("add subscriptions to transaction", |cx| async move {
        let id = id_of(command.txnid_most_bits, command.txnid_least_bits).unwrap_or_default();
        let participants =
            command.subscription.into_iter().map(|it| (it.topic, Some(it.subscription))).collect();
        let result = add(&cx, id, participants).await;
        answer!(
            cx,
            AddSubscriptionToTxnResponse,
            add_subscription_to_txn_response,
            command.request_id,
            id,
            result
        );
    });
}

pub(crate) fn end(cx: &Context, command: wire::CommandEndTxn) {
    cx.spawn_counted("end transaction", |cx| async move {
        let id = id_of(command.txnid_most_bits, command.txnid_least_bits).unwrap_or_default();
        let result = match parse_enum(command.txn_action.unwrap_or_default(), "transaction action") {
            Ok(wire::TxnAction::Commit) => Transactions(&cx.session).end(id, Outcome::Commit).await,
            Ok(wire::TxnAction::Abort) => Transactions(&cx.session).end(id, Outcome::Abort).await,
            Err(error) => Err(error),
        };
        answer!(cx, EndTxnResponse, end_txn_response, command.request_id, id, result);
    });
}
