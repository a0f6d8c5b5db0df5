//! Writes acknowledgements to the cursor log.
//!
//! An acknowledgement with a receipt is written before the topic's task sleeps again, together with all other
//! changes of its subscription. Others are written within `cursor_write_ms`. A receipt is sent when the write
//! that covers it is durable.

use super::redelivery_counts;
use super::subscription::{CursorWrite, Subscription};
use super::table::Subscriptions;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::cursor::{AttachmentKey, CursorLog, WriteError};
use geminga_common::names::SubscriptionName;

/// Starts a cursor write for each subscription that has waiting receipts or a change that is old enough.
pub(super) fn persist_due(subs: &mut Subscriptions, topic: &TopicState) {
    let now = topic.mono();
    let interval = topic.policies.cursor_write_interval;
    let is_due = |sub: &Subscription| {
        let is_old = sub.writes.dirty_since.is_some_and(|since| now >= since + interval);
        is_old || !sub.writes.receipts.is_empty()
    };
    subs.by_name.for_each_active(|sub| {
        if is_due(sub) {
            persist(sub, &subs.cursors, &subs.resume, topic);
        }
    });
}

/// Starts a cursor write for each subscription that has any unwritten change.
pub(crate) fn persist_all(subs: &mut Subscriptions, topic: &TopicState) {
    for sub in subs.by_name.values_mut().filter(|sub| sub.needs_write()) {
        persist(sub, &subs.cursors, &subs.resume, topic);
    }
}

pub(super) fn persist(
    sub: &mut Subscription,
    cursors: &CursorLog,
    resume: &Resume<Subscriptions>,
    topic: &TopicState,
) {
    let Some(cursor) = sub.cursor else { return };
    sub.writes.dirty_since = None;
    if std::mem::take(&mut sub.writes.counts_changed) {
        let counts = redelivery_counts::encode(
            sub.dispatcher.redelivery_counts().chain(sub.saved_counts.iter().copied()),
        );
        // Nothing waits for this write. If it fails, a message is redelivered a few more times.
        drop(cursors.attach(topic.log.topic_id(), AttachmentKey::RedeliveryCounts(cursor), counts));
    }
    let receipts = std::mem::take(&mut sub.writes.receipts);
    let Some(delta) = sub.acks.take_delta() else {
        // These acknowledgements changed nothing, so an earlier write covers them.
        match sub.writes.in_flight.back_mut() {
            Some(write) => write.receipts.extend(receipts),
            None => receipts.into_iter().for_each(|receipt| receipt.send(Ok(()))),
        }
        return;
    };
    let ticket = sub.writes.next_ticket;
    let floor = delta.floor;
    sub.writes.next_ticket += 1;
    let resume = resume.clone();
    let name = sub.name.clone();
    let incarnation = sub.incarnation;
    let done = move |result| {
        resume.try_run(move |subs, topic| persisted(subs, topic, &name, incarnation, ticket, result));
    };
    match cursors.persist(cursor, delta, Box::new(done)) {
        Ok(()) => sub.writes.in_flight.push_back(CursorWrite { ticket, floor, receipts }),
        // The cursor log's queue is full. Keep the changes and the receipts for the next attempt.
        Err(full) => {
            sub.acks.restore_delta(full.delta);
            sub.writes.dirty_since = Some(topic.mono());
            sub.writes.receipts = receipts;
        }
    }
}

fn persisted(
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    name: &SubscriptionName,
    incarnation: u64,
    ticket: u64,
    result: Result<(), WriteError>,
) -> Result<(), TopicError> {
    let Some(sub) = subs.get_same(name, incarnation) else { return Ok(()) };
    let index = sub.writes.in_flight.iter().position(|write| write.ticket == ticket);
    let Some(write) = index.and_then(|index| sub.writes.in_flight.remove(index)) else { return Ok(()) };
    let result = result.map_err(|error| TopicError::storage(&error));
    if let (Ok(()), Some(cursor)) = (&result, sub.cursor) {
        subs.durable.persisted(cursor, write.floor);
        topic.trim_due = true;
    }
    write.receipts.into_iter().for_each(|receipt| receipt.send(result.clone()));
    result
}
