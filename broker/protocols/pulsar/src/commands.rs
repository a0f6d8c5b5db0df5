//! Routes a command that arrives after the handshake to its handler.

use crate::context::{Context, End};
use crate::scalable::{assignments, coordinators, layouts, lists};
use crate::watchers::Kind;
use crate::{consume, lookup, produce, respond, schemas, topic_watchers, transactions};
use geminga_common::ids::RequestId;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{BaseCommand, ServerError};

pub(crate) fn handle(cx: &Context, kind: Type, c: BaseCommand) -> Result<(), End> {
    match kind {
        Type::Flow => consume::flow(cx, &*required(c.flow)?)?,
        Type::Ack => consume::ack(cx, *required(c.ack)?),
        Type::Producer => produce::producer(cx, *required(c.producer)?),
        Type::CloseProducer => produce::close(cx, &*required(c.close_producer)?),
        Type::Subscribe => consume::subscribe(cx, *required(c.subscribe)?),
        Type::CloseConsumer => consume::close(cx, &*required(c.close_consumer)?),
        Type::Unsubscribe => consume::unsubscribe(cx, &*required(c.unsubscribe)?),
        Type::RedeliverUnacknowledgedMessages => {
            consume::redeliver(cx, *required(c.redeliver_unacknowledged_messages)?);
        }
        Type::Seek => consume::seek(cx, *required(c.seek)?),
        Type::GetLastMessageId => consume::last_message_id(cx, &*required(c.get_last_message_id)?),
        Type::ConsumerStats => consume::stats(cx, &*required(c.consumer_stats)?),
        Type::PartitionedMetadata => lookup::partitions(cx, *required(c.partition_metadata)?),
        Type::Lookup => lookup::lookup(cx, *required(c.lookup_topic)?),
        Type::GetTopicsOfNamespace => lookup::topics(cx, *required(c.get_topics_of_namespace)?),
        Type::WatchTopicList => topic_watchers::watch(cx, *required(c.watch_topic_list)?),
        Type::WatchTopicListClose => topic_watchers::close(cx, &*required(c.watch_topic_list_close)?),
        Type::GetSchema => schemas::get(cx, *required(c.get_schema)?),
        Type::GetOrCreateSchema => schemas::get_or_create(cx, *required(c.get_or_create_schema)?),
        Type::TcClientConnectRequest => transactions::connect(cx, *required(c.tc_client_connect_request)?),
        Type::NewTxn => transactions::begin(cx, *required(c.new_txn)?),
        Type::AddPartitionToTxn => transactions::add_partitions(cx, *required(c.add_partition_to_txn)?),
        Type::AddSubscriptionToTxn => {
            transactions::add_subscriptions(cx, *required(c.add_subscription_to_txn)?)
        }
        Type::EndTxn => transactions::end(cx, *required(c.end_txn)?),
        Type::ScalableTopicLookup => layouts::watch(cx, *required(c.scalable_topic_lookup)?),
        Type::ScalableTopicClose => close(cx, Kind::Layout, required(c.scalable_topic_close)?.session_id),
        Type::ScalableTopicSubscribe => assignments::join(cx, *required(c.scalable_topic_subscribe)?),
        Type::ScalableTopicUnsubscribe => assignments::leave(cx, *required(c.scalable_topic_unsubscribe)?),
        Type::WatchScalableTopics => lists::watch(cx, *required(c.watch_scalable_topics)?),
        Type::WatchScalableTopicsClose => {
            close(cx, Kind::ScalableList, required(c.watch_scalable_topics_close)?.watch_id);
        }
        Type::WatchTcAssignments => coordinators::watch(cx, required(c.watch_tc_assignments)?.watch_id),
        Type::WatchTcAssignmentsClose => {
            close(cx, Kind::Coordinators, required(c.watch_tc_assignments_close)?.watch_id);
        }
        other => unsupported(cx, other, &c),
    }
    Ok(())
}

/// Handles a command that ends a watcher, and gets no answer.
fn close(cx: &Context, kind: Kind, id: u64) {
    cx.peer.slots().watchers.close(kind, id);
}

/// Handles a command that the broker does not support. Every command with a request id gets an answer.
fn unsupported(cx: &Context, kind: Type, c: &BaseCommand) {
    let transaction = [
        c.end_txn_on_partition.as_ref().map(|m| m.request_id),
        c.end_txn_on_subscription.as_ref().map(|m| m.request_id),
    ];
    match transaction.into_iter().flatten().next() {
        Some(request) => respond::error(
            &cx.peer,
            RequestId(request),
            ServerError::NotAllowedError,
            "only its coordinator can end a transaction on a topic; send END_TXN",
        ),
        // Only brokers send the remaining commands, and they have no request id.
        None => tracing::debug!(?kind, "ignoring a command that only brokers send"),
    }
}

/// Returns a command's body, or an error that ends the connection if the body for its type is missing.
fn required<T>(body: Option<T>) -> Result<T, End> {
    body.ok_or(End::Violation("the command's body is missing"))
}
