//! Moves a subscription: its consumers are closed, the new position is made durable, and then the request is answered.

use super::read_backoff::ReadBackoff;
use super::subscription::delay_reader::DelayReader;
use super::subscription::{ConsumerIdentity, earlier_selectors, replicator_start};
use super::table::Subscriptions;
use crate::request::SeekTarget;
use crate::sink::ConsumerClosed;
use crate::state::TopicState;
use crate::subscriptions::subscription::replicated_property::with_replicated_flag;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::time::Duration;

/// How long a non-durable subscription is kept after a seek. Its reader normally returns at once; if the connection
/// breaks just then, clients retry within a minute.
const READER_RETURN_TIMEOUT: Duration = Duration::from_secs(120);

/// A seek in progress.
struct Seek {
    name: SubscriptionName,
    incarnation: u64,
    reply: Reply<()>,
}

/// Closes the subscription's consumers and moves it to `to`. `requester` is the consumer that asked, or
/// `None` for an administrator.
pub(crate) fn seek(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    name: SubscriptionName,
    requester: Option<ConsumerKey>,
    to: SeekTarget,
    reply: Reply<()>,
) {
    let Some(sub) = subs.by_name.get_mut(&name) else {
        return reply.send(Err(TopicError::SubscriptionNotFound(name.to_string())));
    };
    if sub.fenced {
        let text = "another seek of the subscription is in progress";
        return reply.send(Err(TopicError::Precondition(text.to_owned())));
    }
    sub.fenced = true;
    sub.dispatcher.set_fenced(true);
    sub.read_backoff = ReadBackoff::default();
    if !sub.is_durable() && !sub.consumers.is_empty() {
        sub.closed_by_seek =
            sub.consumers.values().map(|consumer| ConsumerIdentity::of(&consumer.spec)).collect();
    }
    for (key, consumer) in std::mem::take(&mut sub.consumers) {
        sub.dispatcher.remove_consumer(key, topic.wall_ms());
        subs.by_consumer.remove(&key);
        let is_requester = requester == Some(key);
        if let Some(sink) = &consumer.spec.sink {
            sink.closed(if is_requester { ConsumerClosed::OwnSeek } else { ConsumerClosed::ByBroker });
        }
    }
    let seek = Seek { name, incarnation: sub.incarnation, reply };
    let log = topic.positions(true);
    // The next consumer may read the compacted view even if the last one did not.
    let reads_compacted = sub.reads_compacted;
    let (position, ack_set) = match to {
        SeekTarget::Earliest => (log.first(), Vec::new()),
        SeekTarget::Latest => (topic.log.end(), Vec::new()),
        SeekTarget::Entry(position, ack_set) if log.clamp(position) == position => (position, ack_set),
        SeekTarget::Entry(position, _) => (log.clamp(position), Vec::new()),
        SeekTarget::Time(time_ms) => {
            let found = subs.resume.reply(|subs, topic, found| match found {
                Ok(position) => reset(subs, topic, seek, position, &[]),
                Err(error) => finish(subs, topic, seek, Err(error)),
            });
            return topic.find_for_reader(time_ms, reads_compacted, found);
        }
    };
    reset(subs, topic, seek, position, &ack_set);
}

fn reset(subs: &mut Subscriptions, topic: &mut TopicState, seek: Seek, position: Position, ack_set: &[u64]) {
    let Some(sub) = subs.get_same(&seek.name, seek.incarnation) else {
        return seek.reply.send(Err(TopicError::SubscriptionNotFound(seek.name.to_string())));
    };
    sub.acks.reset(position, (!ack_set.is_empty()).then_some((ack_set, 0)), &topic.positions(true));
    super::deleted_records::skip(&mut sub.acks, topic);
    sub.acks_changed(topic.mono());
    sub.work = None;
    let mut properties = sub.properties.clone();
    let has_changed =
        earlier_selectors::remove(&mut properties) | replicator_start::lower_start(&mut properties, position);
    let cleared = has_changed.then(|| with_replicated_flag(properties.clone(), sub));
    sub.set_properties(properties);
    sub.last_batch_read = None;
    sub.journal.reset();
    sub.dispatcher.reset(sub.acks.floor());
    sub.reading = None;
    sub.delays = DelayReader::default();
    sub.saved_counts = Vec::new();
    // Unwritten acknowledgements are obsolete, and writes in progress precede the reset in the cursor log.
    sub.writes.dirty_since = None;
    // The receipts of the unwritten acknowledgements wait for the reset: until that is durable, a crash would
    // bring the messages back.
    let receipts = std::mem::take(&mut sub.writes.receipts);
    let Some(cursor) = sub.cursor else {
        receipts.into_iter().for_each(|receipt| receipt.send(Ok(())));
        return finish(subs, topic, seek, Ok(()));
    };
    let acked = sub.acks.acked().clone();
    let floor = acked.floor;
    // Trimming must not pass the new position.
    subs.durable.resetting(cursor, floor);
    topic.trim_due = true;
    let cursors = subs.cursor_log();
    let resume = subs.resume.clone();
    topic.spawn(format!("seek of {}", seek.name), async move {
        let mut result = cursors.reset(cursor, acked).await;
        if let Some(properties) = cleared.filter(|_| result.is_ok()) {
            result = cursors.update_properties(cursor, properties).await;
        }
        let result = result.map_err(|error| TopicError::storage(&error));
        resume.try_run(move |subs, topic| {
            receipts.into_iter().for_each(|receipt| receipt.send(result.clone()));
            if result.is_err() {
                seek.reply.send(result.clone());
                return result;
            }
            if subs.get_same(&seek.name, seek.incarnation).is_some() {
                subs.durable.reset(cursor, floor);
            }
            finish(subs, topic, seek, Ok(()));
            Ok(())
        });
    });
}

fn finish(subs: &mut Subscriptions, topic: &TopicState, seek: Seek, result: Result<(), TopicError>) {
    if let Some(sub) = subs.get_same(&seek.name, seek.incarnation) {
        sub.fenced = false;
        sub.dispatcher.set_fenced(false);
        if !sub.is_durable() {
            // Keep the non-durable subscription until its reader reconnects, because the reader does not know
            // the position that a seek by time has found.
            sub.dispatcher.reset(sub.acks.floor());
            subs.awaiting_readers.insert(seek.name, topic.mono() + READER_RETURN_TIMEOUT);
        }
    }
    seek.reply.send(result);
}
