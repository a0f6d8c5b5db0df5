//! Read-only requests: stats and the last message id.

use super::compacted_reader::renumbers;
use super::subscription::{Consumer, Subscription};
use super::table::Subscriptions;
use crate::request::LastMessage;
use crate::snapshot::{ConsumerSnapshot, ConsumerStats, QueueClient, ReadState, SubscriptionSnapshot};
use crate::state::TopicState;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_dispatch::{ConsumerKey, WaitReason};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadLimit};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

/// The most acknowledged ranges that internal stats show.
const HOLES_SHOWN: usize = 100;
/// The most entries and bytes of one read in the search for a subscription's last message.
const SEARCH_STEP: usize = 256;
const SEARCH_BYTES: usize = 1 << 20;

/// Returns the last message id, and the mark-delete position of a subscription.
pub(crate) fn last_message(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    subscription: Option<&SubscriptionName>,
    reply: Reply<LastMessage>,
) {
    last_message_from(subs, topic, subscription, topic.last_committed(), 1, reply);
}

/// Searches back from the committed entry `newest`, past the entries for other subscriptions. It first reads `step` entries.
fn last_message_from(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    subscription: Option<&SubscriptionName>,
    newest: Option<Position>,
    step: usize,
    reply: Reply<LastMessage>,
) {
    let sub = subscription.and_then(|name| subs.by_name.get(name));
    let mark_delete = sub.map(|sub| mark_delete(sub, topic));
    let empty = LastMessage { position: None, batch_index: None, mark_delete };
    // A reader would wait forever for a message that retention or a deletion hides from it.
    let first = sub.map(|sub| sub.log(topic).start.max(topic.deleted_end()).min(sub.acks.floor()));
    let is_readable = |position: &_| Some(*position) >= first;
    let view = topic.compacted.as_ref().filter(|_| sub.is_some_and(|sub| sub.reads_compacted));
    if let Some(view) = view.filter(|view| newest < Some(view.summary.horizon)) {
        let batch_index = view.summary.last_batch_index.map(|index| index as i32);
        let last =
            LastMessage { position: view.summary.last().filter(is_readable), batch_index, mark_delete };
        let Some(position) = last.position else { return reply.send(Ok(empty)) };
        let reader = topic.view_reader().filter(|_| batch_index.is_some() && sub.is_some_and(renumbers));
        let Some(reader) = reader else { return reply.send(Ok(last)) };
        return topic.spawn(format!("last message of {}", topic.name), async move {
            let read = reader.read(position).await.map_err(|error| TopicError::storage(&error));
            reply.send(read.map(|block| {
                let kept: u32 =
                    block.iter().flat_map(|entry| &entry.kept).map(|word| word.count_ones()).sum();
                LastMessage { batch_index: kept.checked_sub(1).map(|it| it as i32).or(batch_index), ..last }
            }));
        });
    }
    let Some(position) = newest.filter(is_readable) else { return reply.send(Ok(empty)) };
    if topic.log.ledgers().is_some_and(|ledgers| ledgers.is_being_trimmed(position.ledger)) {
        return reply.send(Ok(empty));
    }
    if sub.is_some_and(|sub| subs.announced.add(sub, position, topic.mono())) {
        // A queued trim must learn the new limit.
        topic.trim_due = true;
    }
    let last = move |batch_size: u32| LastMessage {
        position: Some(position),
        batch_index: batch_size.checked_sub(1).map(|index| index as i32),
        mark_delete,
    };
    let is_last = topic.log.last_confirmed() == Some(position) && topic.log.clamp(position) == position;
    if let Some(batch_size) = topic.log.last_batch().filter(|_| is_last) {
        return reply.send(Ok(last(batch_size)));
    }
    let name = subscription.cloned();
    let read = subs.resume.reply(move |subs, topic, read: Result<Vec<ReadEntry>, TopicError>| match read {
        Ok(entries) => match entries.first() {
            Some(entry) if is_for_another(topic, name.as_ref(), entry) => {
                let passed = entries.iter().take_while(|entry| is_for_another(topic, name.as_ref(), entry));
                let newest = topic.committed_before(passed.last().unwrap_or(entry).position);
                let goes_on = entries.iter().all(|entry| is_for_another(topic, name.as_ref(), entry));
                let step = if goes_on { SEARCH_STEP } else { 1 };
                last_message_from(subs, topic, name.as_ref(), newest, step, reply);
            }
            Some(entry) => {
                let batch_size = topic.context.formats.batch_size(entry);
                // A known batch size tells all readers that they get the entry.
                if !topic.context.formats.is_for_another(entry, None) {
                    topic.log.set_batch(entry.position, batch_size);
                }
                reply.send(Ok(last(batch_size)));
            }
            // The last entry was trimmed. A reader would wait forever for its id, so report an empty topic,
            // as Pulsar does.
            None => reply.send(Ok(empty)),
        },
        // The last entry is permanently lost, but its position is still the last message id.
        Err(TopicError::Lost(_)) => reply.send(Ok(last(0))),
        Err(error) => reply.send(Err(error)),
    });
    let outcome = if step == 1 {
        topic.log.read(position, ReadLimit { entries: 1, bytes: 1 }, ReadClass::Tail)
    } else {
        let earlier = std::iter::successors(Some(position), |at| topic.committed_before(*at));
        let positions: Vec<_> = earlier.take(step).collect();
        topic.log.read_at(&positions, SEARCH_BYTES)
    };
    topic.when_read(outcome, read);
}

/// An administrator, who names no subscription, sees all entries.
fn is_for_another(topic: &TopicState, subscription: Option<&SubscriptionName>, entry: &ReadEntry) -> bool {
    subscription.is_some_and(|name| topic.context.formats.is_for_another(entry, Some(name.as_str())))
}

/// The position before the floor, as ledger and entry id. The entry id is -1 before a ledger's first entry.
fn mark_delete(sub: &Subscription, topic: &TopicState) -> (u64, i64) {
    let floor = sub.floor(topic);
    let in_previous_ledger = (floor.entry.0 == 0).then(|| topic.log.previous_position(floor)).flatten();
    match in_previous_ledger {
        Some(before) => (before.ledger.0, before.entry.0 as i64),
        None => (floor.ledger.0, floor.entry.0 as i64 - 1),
    }
}

pub(super) fn consumer_stats(
    subs: &mut Subscriptions,
    topic: &TopicState,
    key: ConsumerKey,
) -> Result<ConsumerStats, TopicError> {
    let sub = subs.of_consumer(key).ok_or(TopicError::NotReady)?;
    let consumer = sub.consumers.get(&key).ok_or(TopicError::NotReady)?;
    let dispatcher = sub.dispatcher.stats();
    let dispatched = dispatcher.consumers.iter().find(|c| c.key == key).ok_or(TopicError::NotReady)?;
    let now = topic.mono();
    let [.., expired_rate] = sub.traffic.rates(now);
    Ok(ConsumerStats {
        consumer: consumer_snapshot(sub, key, consumer, now),
        kind: sub.kind,
        permits: dispatched.permits,
        unacked: dispatched.unacked_messages,
        blocked: dispatched.blocked_on_unacked,
        expired_rate,
        backlog: sub.acks.backlog(&topic.log),
    })
}

fn consumer_snapshot(
    sub: &Subscription,
    key: ConsumerKey,
    consumer: &Consumer,
    now: Mono,
) -> ConsumerSnapshot {
    ConsumerSnapshot {
        key,
        name: consumer.spec.name.clone(),
        address: consumer.spec.client.address().to_owned(),
        client_version: consumer.spec.client.version().to_owned(),
        connected_ms: consumer.connected_ms,
        last_flow_ms: consumer.last_flow_ms,
        last_acked_ms: consumer.last_acked_ms,
        last_consumed_ms: consumer.last_consumed_ms,
        first_flow_ms: consumer.first_flow_ms,
        first_consumed_ms: consumer.first_consumed_ms,
        drained_hashes: sub.dispatcher.drained_by(key),
        chunk_rate: consumer.chunks.rates(now)[0],
        rates: consumer.traffic.rates(now),
        metadata: consumer.spec.metadata.clone(),
        reads_by_offset: false,
    }
}

fn queue_client(client: &std::sync::Arc<dyn geminga_broker_rules::Client>) -> QueueClient {
    QueueClient { address: client.address().to_owned(), version: client.version().to_owned() }
}

fn read_state(sub: &Subscription, topic: &TopicState) -> ReadState {
    let at_end = matches!(sub.wait_reason(topic), Some(WaitReason::CaughtUp | WaitReason::DelayedUntil(_)));
    match &sub.reading {
        Some(reading) if reading.replay => ReadState::Replay,
        Some(_) => ReadState::Forward,
        None if at_end && !sub.consumers.is_empty() => ReadState::Waiting,
        None => ReadState::Idle,
    }
}

pub(crate) fn snapshot(sub: &Subscription, topic: &TopicState) -> SubscriptionSnapshot {
    let floor = sub.floor(topic);
    let now = topic.mono();
    let log = &topic.log;
    let (delayed, delay_index_bytes) = sub.dispatcher.delayed(topic.wall_ms());
    let (indexed, reader_bytes) = sub.delays.stats(&sub.acks);
    let delayed_in_queue = sub.work.as_ref().map_or(0, |it| it.delayed());
    let [.., expired_recently] = sub.traffic.recent(now);
    let active = sub.dispatcher.active_consumer().and_then(|key| sub.consumers.get(&key));
    let delay = sub.throttle.delay().filter(|(_, until)| now < *until && !sub.consumers.is_empty());
    let throttled_by = delay.map(|(scope, _)| scope);
    let throttled =
        throttled_by.map(|scope| format!("delivery is slowed by the limit {}", scope.dispatch_limit()));
    let readers = topic.offset_readers.count(&sub.name);
    let wait_reason = sub.wait_reason(topic).filter(|it| readers == 0 || *it != WaitReason::NoConsumer);
    let dispatcher_wait = || wait_reason.map(|reason| reason.to_string());
    SubscriptionSnapshot {
        name: sub.name.clone(),
        mode: sub.mode,
        durable: sub.is_durable(),
        replicated: sub.replicated,
        backlog: sub.acks.backlog(log),
        backlog_messages: super::unacked_runs::estimate(sub, topic),
        needs_compacted: !sub.queue_reads_view() && super::browse::is_only_compacted(topic, sub.acks.floor()),
        connected: (sub.consumers.len() + readers) as u64
            + sub.work.as_ref().map_or(0, |it| it.further_clients()),
        group_members: sub.work.as_ref().map_or(0, |it| it.group_members),
        queue_clients: sub.work.iter().flat_map(|it| &it.clients).map(queue_client).collect(),
        floor,
        mark_delete: mark_delete(sub, topic),
        dead_letters: sub.work.as_ref().map_or(0, |it| it.stats().dying),
        holes: sub.acks.individually_deleted(HOLES_SHOWN),
        hole_ranges: sub.acks.deleted_ranges_count(),
        hole_bytes: sub.acks.size() as u64,
        properties: sub.properties.clone(),
        messages_out: sub.counters.messages_out,
        bytes_out: sub.counters.bytes_out,
        delayed: delayed + indexed + delayed_in_queue,
        delayed_in_queue,
        delay_index_bytes: delay_index_bytes + reader_bytes,
        filtered: sub.filtering.as_ref().map_or([0; 2], |it| [it.accepted, it.rejected]),
        read_ahead: log.entries_between(floor, sub.dispatcher.read_position()),
        read: read_state(sub, topic),
        chunk_rate: sub.chunks.rates(now)[0],
        expired_recently,
        expired: sub.counters.expired,
        last_expired_ms: sub.counters.last_expired_ms,
        drop_rate: super::drops::rate(sub, topic),
        lost: sub.counters.lost,
        rates: sub.traffic.rates(now),
        backlog_bytes: log.size_between(floor, log.end()),
        last_flow_ms: sub.counters.last_flow_ms,
        last_consumed_ms: sub.counters.last_consumed_ms,
        last_acked_ms: sub.counters.last_acked_ms,
        last_floor_ms: sub.counters.last_floor_ms,
        active_consumer: active.map(|consumer| consumer.spec.name.clone()),
        wait: sub.read_backoff.wait_reason().or(throttled).or_else(dispatcher_wait),
        wait_reason,
        pending_ack: super::transactional::oldest_claim(sub, topic),
        read_error: sub.read_backoff.wait_reason(),
        throttled_by,
        throttle_events: sub.throttle.events,
        dispatcher: sub.dispatcher.stats(),
        consumers: sub
            .consumers
            .iter()
            .map(|(key, consumer)| consumer_snapshot(sub, *key, consumer, now))
            .chain(topic.offset_readers.snapshots(&sub.name, now))
            .collect(),
    }
}
