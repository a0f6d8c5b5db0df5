//! Applies a subscription's filter to the entries that were read for it.
//!
//! An entry without a matching message is acknowledged. A batch of which only some messages match is packed
//! again with just those, because most clients would never acknowledge an entry with messages that they skip.
//! Batch-index acknowledgements then count the matching messages, so the filter must not change while any are
//! stored. There are two exceptions. JMS discards the backlog when the selector of a topic's consumers changes, and a
//! subscription's selector [stays in force](super::subscription::earlier_selectors) for the batches that were read under it.

use super::selectors;
use super::subscription::filtering::{Filtering, TURN_BYTES, texts};
use super::subscription::{Subscription, earlier_selectors};
use crate::request::{AckedId, ConsumerSpec};
use crate::state::TopicState;
use geminga_broker_dispatch::{ConsumerKey, SubscriptionType};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::filter::Filter;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use std::collections::BTreeMap;

/// Refuses a consumer with an invalid filter or selector, before its subscription is created.
pub(super) fn check_syntax(spec: &ConsumerSpec) -> Result<(), TopicError> {
    Filtering::of(&spec.properties).and(selectors::parse(spec)).map(drop)
}

/// Refuses a consumer that expects another filter than its subscription has. Returns the consumer's selector.
pub(super) fn check_consumer(sub: &Subscription, spec: &ConsumerSpec) -> Result<Option<Filter>, TopicError> {
    let stored = texts(&sub.properties);
    let selector = selectors::of_subscriber(spec);
    let peer = sub.consumers.values().next().filter(|_| spec.kind != SubscriptionType::Exclusive);
    let is_filtered = selector.is_some() || sub.filtering.as_ref().is_some_and(|it| !it.stored.is_empty());
    let problem = if texts(&spec.properties)
        .into_iter()
        .zip(stored)
        .any(|(wanted, has)| wanted.is_some() && wanted != has)
    {
        "the subscription exists with another filter, or without one. Change its properties through the admin \
         API, or use another subscription name"
    } else if peer.is_some_and(|peer| selectors::of_subscriber(&peer.spec) != selector) {
        "the subscription's consumers have another selector. Use the same one, or another subscription name"
    } else if spec.reads_compacted && is_filtered {
        "a subscription with a filter cannot read the compacted view"
    } else {
        return selectors::parse(spec);
    };
    Err(TopicError::NotAllowed(format!("{}: {problem}", Code::INVALID_FILTER)))
}

/// Applies the selector of a consumer that has joined.
pub(super) fn add_consumer(sub: &mut Subscription, key: ConsumerKey, selector: Option<Filter>) {
    let Some(spec) = sub.consumers.get(&key).map(|consumer| &consumer.spec) else { return };
    if let Some(filtering) = sub.filtering.as_mut().filter(|_| sub.consumers.len() == 1) {
        (filtering.of_subscribers, filtering.queue) = Default::default();
    }
    if selectors::is_queue_consumer(spec) {
        sub.filtering.get_or_insert_default().queue.add(key, spec, selector);
    } else if selector.is_some() {
        sub.filtering.get_or_insert_default().of_subscribers = selector;
    }
}

/// Translates the acknowledgements of a consumer that may have received parts of batches. Removes those that
/// cannot be translated, and fails with the position of one of them.
pub(super) fn translate_acks(
    sub: &Subscription,
    topic: &TopicState,
    key: ConsumerKey,
    ids: &mut Vec<AckedId>,
) -> Result<(), Position> {
    let mut result = Ok(());
    if sub.filtering.is_some()
        && let Some(consumer) = sub.consumers.get(&key).filter(|it| selectors::is_queue_consumer(&it.spec))
    {
        ids.retain_mut(|id| {
            let held = sub.dispatcher.held(key, id.position);
            let is_known =
                sub.acks.is_acked(id.position) || selectors::translate(id, &held, &consumer.spec, topic);
            if !is_known {
                result = Err(id.position);
            }
            is_known
        });
    }
    result
}

/// Evaluates the selectors of a queue's consumers on the entries of a read. Returns the index of the first entry
/// that must wait for the next turn, if any. `unclaimed` covers the batches that open transactions affect.
pub(super) fn evaluate_selectors<'a>(
    sub: &mut Subscription,
    topic: &TopicState,
    entries: impl Iterator<Item = &'a ReadEntry>,
    unclaimed: &BTreeMap<Position, Vec<u64>>,
) -> Option<usize> {
    let filtering = sub.filtering.as_mut().filter(|it| !it.queue.is_empty())?;
    let limit = filtering.turn_bytes + TURN_BYTES;
    filtering.queue.start_read();
    for (index, read) in entries.enumerate() {
        if filtering.turn_bytes >= limit {
            return Some(index);
        }
        let unclaimed = unclaimed.get(&read.position).map(Vec::as_slice);
        if unclaimed.is_some() {
            // The claimed messages may have no holder, so an abort must read the entry again.
            sub.withheld.insert(read.position);
        }
        let (bytes, result) =
            filtering.queue.evaluate(topic, read, sub.acks.remaining(read.position), unclaimed);
        filtering.turn_bytes += bytes;
        if let Err(opaque) = result {
            filtering.warn_once(topic, &sub.name, read.position, &opaque);
        }
    }
    None
}

/// Checks that a subscription may get these properties now, and completes them. Returns whether its filters change.
pub(super) fn prepare_change(
    sub: &Subscription,

    properties: &mut BTreeMap<String, String>,
) -> Result<bool, TopicError> {
    let [old_filter, old_selector] = texts(&sub.properties);
    let [filter, selector] = texts(properties);
    let keeps_filter = old_filter == filter;
    let keeps_selector = old_selector == selector;
    if keeps_filter && keeps_selector {
        earlier_selectors::copy(&sub.properties, properties);
        return Ok(false);
    }
    Filtering::of(properties)?;
    let problem = if sub.fenced {
        return Err(TopicError::NotReady);
    } else if keeps_filter {
        return earlier_selectors::add_current(sub, properties).map(|()| true);
    } else if !sub.consumers.is_empty() {
        "the subscription has consumers. Close them first"
    } else if !sub.acks.acked().batches.is_empty() {
        "batches are partly acknowledged. Consume them, or move the subscription, first"
    } else {
        earlier_selectors::remove(properties);
        return Ok(true);
    };
    Err(TopicError::Precondition(format!("cannot change the filter while {problem}")))
}

/// Returns the entries to offer and where the read stopped, or `None` without a filter. The caller must follow
/// up on the acknowledgements that this makes.
pub(super) fn apply(
    sub: &mut Subscription,
    topic: &TopicState,
    entries: &[ReadEntry],
    next: Position,
) -> Option<(Vec<ReadEntry>, Position)> {
    let filtering = sub.filtering.as_mut().filter(|it| it.drops_messages())?;
    let mut selected = Vec::new();
    for (index, read) in entries.iter().enumerate() {
        if index > 0 && filtering.is_exhausted() {
            return Some((selected, read.position));
        }
        match filtering.select(topic, read) {
            Ok(Some(entry)) => selected.push(entry),
            Ok(None) => {
                sub.acks.ack(read.position, &topic.log);
                sub.dispatcher.acked(read.position);
            }
            // The entry may hold a matching message, so it must not be dropped.
            Err(opaque) => {
                filtering.warn_once(topic, &sub.name, read.position, &opaque);
                selected.push(read.clone());
            }
        }
    }
    Some((selected, next))
}
