//! SUBSCRIBE, and the commands of a consumer.

use crate::consumer_sink::PulsarConsumerSink;
use crate::context::{Context, End, parse_enum, parse_topic};
use crate::peer::{ConsumerSlot, OpenRequest, Peer};
use crate::wire_error::server_error;
use crate::{respond, schemas};
use geminga_broker_dispatch::{HashRange, KeySharedMode, SubscriptionType};
use geminga_broker_gateway::session::{Consumer, SubscribeOptions};
use geminga_broker_rules::filter::jms_selector;
use geminga_broker_rules::iso_time::iso_utc;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_schema::SchemaType;
use geminga_broker_topic::snapshot::ConsumerStats;
use geminga_broker_topic::{Ack, AckedId, ConsumerSpec, InitialPosition, LastMessage, SeekTarget};
use geminga_common::ids::{ConsumerId, EntryId, LedgerId, Position, RequestId};
use geminga_common::names::{SubscriptionName, TopicName};
use geminga_common::retry::Backoff;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, MessageIdData, ServerError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The limit on consumer metadata in bytes; Pulsar's `maxConsumerMetadataSize`. A JMS selector has its own limit.
const METADATA_MAX: usize = 1024;
/// How long a SEEK waits for a consumer that an earlier SEEK has closed.
const RESUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a SUBSCRIBE is retried while its topic is being unloaded.
const UNLOAD_TIMEOUT: Duration = Duration::from_secs(5);
const UNLOAD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), UNLOAD_TIMEOUT);

/// Handles SUBSCRIBE: attaches a consumer to a subscription.
pub(crate) fn subscribe(cx: &Context, command: wire::CommandSubscribe) {
    let id = ConsumerId(command.consumer_id);
    let request = RequestId(command.request_id);
    {
        let mut slots = cx.peer.slots();
        match slots.consumers.get(&id) {
            Some(ConsumerSlot::Pending(_)) => {
                let text = "a consumer with this id is still being created on this connection";
                return respond::error(&cx.peer, request, ServerError::ServiceNotReady, text);
            }
            Some(ConsumerSlot::Ready(_)) => return respond::success(&cx.peer, request),
            None => {
                slots.resubscribing.remove(&id);
                slots.consumers.insert(id, ConsumerSlot::Pending(request));
            }
        }
    }
    cx.spawn(format!("consumer {id} of {}", cx.peer.address), |cx| async move {
        let deadline = cx.core.clock().mono() + UNLOAD_TIMEOUT;
        let mut retries = UNLOAD_BACKOFF.start();
        let mut created = create(&cx, &command).await;
        while matches!(created, Err(TopicError::NotReady))
            && !cx.core.is_draining()
            && cx.core.clock().mono() < deadline
            && cx.peer.slots().is_consumer_pending(id, request)
        {
            tokio::time::sleep(retries.next_delay()).await;
            created = create(&cx, &command).await;
        }
        register(&cx.peer, id, request, created);
    });
}

/// Adds the new consumer to its connection and answers its SUBSCRIBE. If the consumer was closed in the
/// meantime, the request already has its answer.
pub(crate) fn register(
    peer: &Peer,
    id: ConsumerId,
    request: RequestId,
    created: Result<Consumer, TopicError>,
) {
    let mut slots = peer.slots();
    match (created, slots.is_consumer_pending(id, request)) {
        (Ok(consumer), true) => {
            slots.consumers.insert(id, ConsumerSlot::Ready(consumer));
            respond::success(peer, request);
        }
        (Err(error), true) => {
            slots.consumers.remove(&id);
            respond::subscribe_refusal(peer, id, request, &error);
        }
        (Ok(consumer), false) => consumer.close(None),
        (Err(_), false) => {}
    }
    peer.subscribe_done.notify_waiters();
}

async fn create(cx: &Context, command: &wire::CommandSubscribe) -> Result<Consumer, TopicError> {
    let name = parse_topic(&command.topic)?;
    let options = SubscribeOptions {
        create_topic: command.force_topic_creation(),
        schema: command.schema.as_ref().map(|schema| schemas::from_wire(cx, schema)),
    };
    let spec = spec(&cx.peer, &name, command, cx.core.exposes_entry_metadata())?;
    cx.session.subscribe(&name, spec, &options).await.inspect(|_| cx.listed.add_namespace(name.namespace()))
}

pub(crate) fn spec(
    peer: &Arc<Peer>,
    topic: &TopicName,
    command: &wire::CommandSubscribe,
    exposes_entry_metadata: bool,
) -> Result<ConsumerSpec, TopicError> {
    use wire::command_subscribe::{InitialPosition as Initial, SubType};
    let id = ConsumerId(command.consumer_id);
    let request = RequestId(command.request_id);
    let (key_shared, allow_out_of_order) = key_shared(command.key_shared_meta.as_ref())?;
    let sends_entry_metadata =
        exposes_entry_metadata && peer.handshake().is_some_and(|it| it.supports_entry_metadata);
    Ok(ConsumerSpec {
        client: peer.clone(),
        sink: Some(Arc::new(PulsarConsumerSink {
            peer: peer.clone(),
            id,
            request,
            partition: partition(topic),
            sends_entry_metadata,
            accepts_any_schema: command
                .schema
                .as_ref()
                .is_some_and(|schema| SchemaType(schema.r#type) == SchemaType::AUTO_CONSUME),
        })),
        id: id.0,
        name: command.consumer_name.clone().unwrap_or_default(),
        subscription: SubscriptionName::parse(&command.subscription)
            .map_err(|error| TopicError::NotAllowed(error.to_string()))?,
        kind: match parse_enum(command.sub_type, "subscription type")? {
            SubType::Exclusive => SubscriptionType::Exclusive,
            SubType::Shared => SubscriptionType::Shared,
            SubType::Failover => SubscriptionType::Failover,
            SubType::KeyShared => SubscriptionType::KeyShared,
        },
        priority: command.priority_level(),
        durable: command.durable(),
        start: command.start_message_id.as_ref().map(target),
        initial: match parse_enum(command.initial_position.unwrap_or_default(), "initial position")? {
            Initial::Latest => InitialPosition::Latest,
            Initial::Earliest => InitialPosition::Earliest,
        },
        rollback_secs: command.start_message_rollback_duration_sec(),
        metadata: metadata(&command.metadata)?,
        properties: pairs(&command.subscription_properties),
        key_shared,
        allow_out_of_order,
        epoch: command.consumer_epoch,
        replicated: command.replicate_subscription_state(),
        reads_compacted: command.read_compacted(),
        returns_permits_for_acked: peer.library().returns_permits_for_acked(),
    })
}

/// Returns the topic's partition index for message ids, or -1 if the topic is not a partition.
fn partition(topic: &TopicName) -> i32 {
    topic.partition_index().map_or(-1, |index| index as i32)
}

fn pairs(list: &[wire::KeyValue]) -> BTreeMap<String, String> {
    list.iter().map(|kv| (kv.key.clone(), kv.value.clone())).collect()
}

fn metadata(list: &[wire::KeyValue]) -> Result<BTreeMap<String, String>, TopicError> {
    let metadata = pairs(list);
    let total = list.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>();
    let bytes = total - jms_selector(&metadata).map_or(0, str::len);
    if bytes > METADATA_MAX {
        let text = format!("consumer metadata has {bytes} bytes; the limit is {METADATA_MAX}");
        return Err(TopicError::NotAllowed(text));
    }
    Ok(metadata)
}

fn key_shared(meta: Option<&wire::KeySharedMeta>) -> Result<(KeySharedMode, bool), TopicError> {
    let Some(meta) = meta else { return Ok((KeySharedMode::AutoSplit, false)) };
    let bound = |number: i32| {
        u16::try_from(number).map_err(|_| TopicError::ConsumerAssign("key hash ranges must lie in 0..=65535"))
    };
    let mode = match parse_enum(meta.key_shared_mode, "Key_Shared mode")? {
        wire::KeySharedMode::AutoSplit => KeySharedMode::AutoSplit,
        wire::KeySharedMode::Sticky => KeySharedMode::Sticky(
            meta.hash_ranges
                .iter()
                .map(|range| Ok(HashRange { start: bound(range.start)?, end: bound(range.end)? }))
                .collect::<Result<_, TopicError>>()?,
        ),
    };
    Ok((mode, meta.allow_out_of_order_delivery()))
}

/// Converts a message id to a start position. Ids are signed: a negative ledger id means the earliest message, 2^63−1 the latest.
fn target(id: &MessageIdData) -> SeekTarget {
    if (id.ledger_id as i64) < 0 {
        SeekTarget::Earliest
    } else if id.ledger_id == i64::MAX as u64 {
        SeekTarget::Latest
    } else if (id.entry_id as i64) < 0 {
        SeekTarget::Entry(Position::new(LedgerId(id.ledger_id), EntryId(0)), Vec::new())
    } else {
        let position = Position::new(LedgerId(id.ledger_id), EntryId(id.entry_id));
        SeekTarget::Entry(position, words(&id.ack_set))
    }
}

/// Converts an ack set (one bit per message of a batch) from the signed words used on the wire.
fn words(ack_set: &[i64]) -> Vec<u64> {
    ack_set.iter().map(|word| *word as u64).collect()
}

fn find(cx: &Context, id: ConsumerId) -> Option<Consumer> {
    match cx.peer.slots().consumers.get(&id) {
        Some(ConsumerSlot::Ready(consumer)) => Some(consumer.clone()),
        _ => None,
    }
}

/// Looks up a consumer. Answers the request with an ERROR if the consumer is unknown.
fn find_or_refuse(cx: &Context, id: ConsumerId, request: RequestId) -> Option<Consumer> {
    let consumer = find(cx, id);
    if consumer.is_none() {
        respond::error(&cx.peer, request, ServerError::MetadataError, "Consumer not found");
    }
    consumer
}

/// Handles FLOW, which gives a consumer more permits. It is ignored for an unknown consumer, which may just
/// have been closed, except that a client that may have missed CLOSE_CONSUMER gets it again.
pub(crate) fn flow(cx: &Context, command: &wire::CommandFlow) -> Result<(), End> {
    if command.message_permits == 0 || command.message_permits > i32::MAX as u32 {
        return Err(End::Violation("FLOW must grant between 1 and 2^31 - 1 permits"));
    }
    let id = ConsumerId(command.consumer_id);
    if let Some(consumer) = find(cx, id) {
        consumer.flow(command.message_permits);
    } else if cx.peer.library().can_miss_close_consumer() && cx.peer.slots().resubscribing.contains(&id) {
        respond::close_consumer(&cx.peer, id, None);
    }
    Ok(())
}

/// Handles ACK. The client gets a receipt only if the command has a request id.
pub(crate) fn ack(cx: &Context, command: wire::CommandAck) {
    let id = ConsumerId(command.consumer_id);
    let receipt =
        command.request_id.map(|request| ack_receipt(cx.peer.begin_request(), id, RequestId(request)));
    let refuse = |receipt: Option<Reply<()>>, text: &str| {
        if let Some(receipt) = receipt {
            receipt.send(Err(TopicError::NotAllowed(text.to_owned())));
        }
    };
    let Some(consumer) = find(cx, id) else {
        return refuse(receipt, "no such consumer on this connection");
    };
    let acked = |id: MessageIdData| AckedId {
        position: Position::new(LedgerId(id.ledger_id), EntryId(id.entry_id)),
        batch_size: u32::try_from(id.batch_size()).unwrap_or(0),
        ack_set: words(&id.ack_set),
    };
    let cumulative = command.ack_type() == wire::command_ack::AckType::Cumulative;
    let ack = Ack {
        cumulative,
        ids: command.message_id.into_iter().map(acked).collect(),
        properties: command.properties.into_iter().map(|kv| (kv.key, kv.value)).collect(),
        receipt,
    };
    match crate::transactions::id_of(command.txnid_most_bits, command.txnid_least_bits) {
        Some(id) => consumer.ack_in(cx.session.in_transaction(id), ack),
        None => consumer.ack(ack),
    }
}

fn ack_receipt(peer: OpenRequest, id: ConsumerId, request: RequestId) -> Reply<()> {
    Reply::new(move |durable| match durable {
        Ok(()) => peer.outbox.frame(|out| geminga_proto::encode::ack_response(id.0, request.0, out)),
        Err(refused) => respond::command(&peer, Type::AckResponse, |c| {
            c.ack_response = Some(Box::new(wire::CommandAckResponse {
                consumer_id: id.0,
                request_id: Some(request.0),
                error: Some(server_error(&refused) as i32),
                message: Some(refused.to_string()),
                ..Default::default()
            }));
        }),
    })
}

/// Handles REDELIVER_UNACKNOWLEDGED_MESSAGES. The command is ignored for an unknown consumer.
pub(crate) fn redeliver(cx: &Context, command: wire::CommandRedeliverUnacknowledgedMessages) {
    let Some(consumer) = find(cx, ConsumerId(command.consumer_id)) else { return };
    let position = |id: &MessageIdData| Position::new(LedgerId(id.ledger_id), EntryId(id.entry_id));
    let positions: Vec<_> = command.message_ids.iter().map(position).collect();
    consumer.redeliver((!positions.is_empty()).then_some(positions), command.consumer_epoch);
}

/// Handles CLOSE_CONSUMER. The command succeeds for an unknown consumer too.
pub(crate) fn close(cx: &Context, command: &wire::CommandCloseConsumer) {
    let id = ConsumerId(command.consumer_id);
    let request = RequestId(command.request_id);
    let slot = {
        let mut slots = cx.peer.slots();
        slots.resubscribing.remove(&id);
        slots.consumers.remove(&id)
    };
    match slot {
        Some(ConsumerSlot::Ready(consumer)) => {
            let peer = cx.peer.clone();
            let reply = Reply::new(move |_gone_either_way| respond::success(&peer, request));
            consumer.close(Some(reply));
        }
        Some(ConsumerSlot::Pending(pending)) => {
            let text = "the consumer was closed before it was created";
            respond::error(&cx.peer, pending, ServerError::ServiceNotReady, text);
            respond::success(&cx.peer, request);
        }
        None => respond::success(&cx.peer, request),
    }
}

/// Handles UNSUBSCRIBE: deletes the consumer's subscription.
pub(crate) fn unsubscribe(cx: &Context, command: &wire::CommandUnsubscribe) {
    let request = RequestId(command.request_id);
    let id = ConsumerId(command.consumer_id);
    let Some(consumer) = find_or_refuse(cx, id, request) else { return };
    let peer = cx.peer.begin_request();
    let reply = Reply::new(move |result: Result<(), TopicError>| {
        if result.is_ok() {
            peer.slots().consumers.remove(&id);
        }
        respond::outcome(&peer, request, &result);
    });
    consumer.unsubscribe(command.force(), reply);
}

/// Handles SEEK. If an earlier SEEK has just closed the consumer, waits until the client has subscribed it
/// again.
pub(crate) fn seek(cx: &Context, command: wire::CommandSeek) {
    let id = ConsumerId(command.consumer_id);
    let request = RequestId(command.request_id);
    let to = match (&command.message_id, command.message_publish_time) {
        (Some(id), _) => target(id),
        (None, Some(time)) if (time as i64) < 0 => SeekTarget::Earliest,
        (None, Some(time)) => SeekTarget::Time(time),
        (None, None) => {
            let text = "SEEK names neither a message id nor a time";
            return respond::error(&cx.peer, request, ServerError::MetadataError, text);
        }
    };
    let is_returning = cx.peer.slots().expects_consumer(id);
    if !is_returning {
        let Some(consumer) = find_or_refuse(cx, id, request) else { return };
        return start_seek(cx.peer.begin_request(), request, &consumer, to);
    }
    let peer = cx.peer.begin_request();
    cx.spawn(format!("seek of {}", peer.address), |_| async move {
        match tokio::time::timeout(RESUBSCRIBE_TIMEOUT, resubscribed(&peer, id)).await {
            Ok(Some(consumer)) => start_seek(peer, request, &consumer, to),
            _ => respond::error(&peer, request, ServerError::MetadataError, "Consumer not found"),
        }
    });
}

/// Waits until the client has subscribed the consumer again; `None` if it will not.
async fn resubscribed(peer: &Peer, id: ConsumerId) -> Option<Consumer> {
    loop {
        let mut subscribe_done = std::pin::pin!(peer.subscribe_done.notified());
        subscribe_done.as_mut().enable();
        {
            let slots = peer.slots();
            match slots.consumers.get(&id) {
                Some(ConsumerSlot::Ready(consumer)) => return Some(consumer.clone()),
                _ if !slots.expects_consumer(id) => return None,
                _ => {}
            }
        }
        subscribe_done.await;
    }
}

fn start_seek(peer: OpenRequest, request: RequestId, consumer: &Consumer, to: SeekTarget) {
    consumer.seek(to, Reply::new(move |result| respond::outcome(&peer, request, &result)));
}

/// Handles GET_LAST_MESSAGE_ID: answers with the id of the last message in the consumer's topic.
pub(crate) fn last_message_id(cx: &Context, command: &wire::CommandGetLastMessageId) {
    let request = RequestId(command.request_id);
    let Some(consumer) = find_or_refuse(cx, ConsumerId(command.consumer_id), request) else { return };
    let peer = cx.peer.begin_request();
    let partition = partition(consumer.topic());
    let reply = Reply::new(move |result: Result<LastMessage, TopicError>| match result {
        Ok(last) => last_message(&peer, request, partition, &last),
        Err(refused) => respond::refusal(&peer, request, &refused),
    });
    consumer.last_message(reply);
}

fn last_message(peer: &Peer, request: RequestId, partition: i32, last: &LastMessage) {
    let id = |position: Option<Position>, batch_index: Option<i32>| MessageIdData {
        ledger_id: position.map_or(u64::MAX, |p| p.ledger.0),
        entry_id: position.map_or(u64::MAX, |p| p.entry.0),
        partition: Some(partition),
        batch_index,
        ..Default::default()
    };
    respond::command(peer, Type::GetLastMessageIdResponse, |c| {
        c.get_last_message_id_response = Some(Box::new(wire::CommandGetLastMessageIdResponse {
            last_message_id: id(last.position, last.batch_index),
            request_id: request.0,
            consumer_mark_delete_position: last.mark_delete.map(|(ledger, entry)| MessageIdData {
                ledger_id: ledger,
                entry_id: entry as u64,
                ..Default::default()
            }),
        }));
    });
}

/// Handles CONSUMER_STATS: answers with the statistics of one consumer.
pub(crate) fn stats(cx: &Context, command: &wire::CommandConsumerStats) {
    let request = command.request_id;
    let answer = move |peer: &Peer, response: wire::CommandConsumerStatsResponse| {
        respond::command(peer, Type::ConsumerStatsResponse, |c| {
            c.consumer_stats_response = Some(Box::new(response));
        });
    };
    let failed = move |code: ServerError, text: String| wire::CommandConsumerStatsResponse {
        request_id: request,
        error_code: Some(code as i32),
        error_message: Some(text),
        ..Default::default()
    };
    let Some(consumer) = find(cx, ConsumerId(command.consumer_id)) else {
        let text = "no such consumer on this connection".to_owned();
        return answer(&cx.peer, failed(ServerError::ConsumerNotFound, text));
    };
    let peer = cx.peer.begin_request();
    consumer.stats(Reply::new(move |result| {
        let response = match result {
            Ok(stats) => stats_response(request, stats),
            Err(error) => failed(server_error(&error), error.to_string()),
        };
        answer(&peer, response);
    }));
}

fn stats_response(request_id: u64, stats: ConsumerStats) -> wire::CommandConsumerStatsResponse {
    let [messages, bytes, redelivered, acked, _] = stats.consumer.rates;
    wire::CommandConsumerStatsResponse {
        request_id,
        msg_rate_out: Some(messages),
        msg_throughput_out: Some(bytes),
        msg_rate_redeliver: Some(redelivered),
        message_ack_rate: Some(acked),
        msg_rate_expired: Some(stats.expired_rate),
        consumer_name: Some(stats.consumer.name),
        available_permits: Some(stats.permits.max(0) as u64),
        unacked_messages: Some(stats.unacked),
        blocked_consumer_on_unacked_msgs: Some(stats.blocked),
        address: Some(stats.consumer.address),
        connected_since: Some(iso_utc(stats.consumer.connected_ms)),
        r#type: Some(stats.kind.to_string()),
        msg_backlog: Some(stats.backlog),
        ..Default::default()
    }
}
