//! Finds the producers whose messages a topic without subscriptions must keep, and holds their sends back until it does.
//!
//! Clients do not say that a topic is for dead letters. The default name shows it, or else a producer's first entry.

use super::{Publish, Publisher, publish_allowed};
use crate::request::{Keep, NewEntry, ProducerKey};
use crate::state::TopicState;
use geminga_api::produce::OPERATOR_PRODUCER;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::{DEAD_LETTER_SUFFIX, ORIGIN_PROPERTY, REDRIVE_PRODUCER};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::{EntryFormats, NATIVE};
use geminga_broker_storage::managed_ledger::Retention;

/// A larger batch is not unpacked on the topic's task. Clients put at most 128 KiB, or one message, into a batch.
const UNPACKED_BYTES_MAX: u32 = 8 << 20;

/// The state of one producer.
#[derive(Default)]
pub(super) struct Keeping {
    /// `None` until it sends to a topic without subscriptions.
    need: Option<Option<Keep>>,
    /// The sends that wait for the placeholder.
    held: Vec<Publish>,
}

fn is_dead_letter(formats: &EntryFormats, entry: &NewEntry) -> bool {
    let Ok(format) = formats.of(NATIVE) else { return false };
    let payload = entry.payload.clone().into_bytes();
    let mut has_origin = false;
    if format.inspect(&payload, false).is_some_and(|info| info.unpacked_bytes <= UNPACKED_BYTES_MAX) {
        let _unreadable_is_none = format.unpack(&payload, entry.messages, &mut |_, message| {
            message.properties(&mut |name, _| has_origin |= name == ORIGIN_PROPERTY);
        });
    }
    has_origin
}

fn need_of(topic: &TopicState, producer: &str, first: &NewEntry) -> Option<Keep> {
    if is_replicator(producer) {
        None
    } else if topic.name.base_local().ends_with(DEAD_LETTER_SUFFIX)
        || producer.starts_with(REDRIVE_PRODUCER)
        || is_dead_letter(&topic.context.formats, first)
    {
        Some(Keep::DeadLetters)
    } else {
        producer.starts_with(OPERATOR_PRODUCER).then_some(Keep::ForAWeek)
    }
}

/// How the placeholder must keep the sends, if neither a subscription nor a policy does.
pub(crate) fn needed(
    publisher: &mut Publisher,
    topic: &TopicState,
    publish: &Publish,
    has_subscription: impl FnOnce() -> bool,
) -> Option<Keep> {
    // Compaction does not count, because it drops all messages of a key but the last.
    let is_retained = topic.policies.backlog.retention != Retention::NONE;
    if is_retained || topic.closing || !topic.name.is_persistent() {
        return None;
    }
    let producer = publisher.producers.get_mut(publish.producer).filter(|producer| producer.may_send())?;
    let first = publish.entries.first()?;
    if producer.keeping.need == Some(None) || has_subscription() {
        return None;
    }
    let need = *producer.keeping.need.get_or_insert_with(|| need_of(topic, &producer.name, first));
    need.filter(|need| *need == Keep::DeadLetters || !topic.policies.keeps_entries())
}

/// Returns the sends, unless they must wait behind earlier ones.
pub(crate) fn unless_held(publisher: &mut Publisher, publish: Publish) -> Option<Publish> {
    match publisher.producers.get_mut(publish.producer).filter(|producer| !producer.keeping.held.is_empty()) {
        Some(producer) => producer.keeping.held.push(publish),
        None => return Some(publish),
    }
    None
}

/// Holds a producer's sends back until [`release`]. They count as one pending send, so that closing it waits for them.
pub(crate) fn hold(publisher: &mut Publisher, publish: Publish) {
    if let Some(producer) = publisher.producers.get_mut(publish.producer) {
        producer.pending += 1;
        producer.keeping.held.push(publish);
    }
}

/// Stores the held sends if the topic now keeps them. Otherwise the client repeats them after it has reconnected.
pub(crate) fn release(
    publisher: &mut Publisher,
    topic: &mut TopicState,
    key: ProducerKey,
    kept: Result<(), TopicError>,
) {
    let Some(producer) = publisher.producers.get_mut(key) else { return };
    let held = std::mem::take(&mut producer.keeping.held);
    if kept.is_ok() {
        held.into_iter().for_each(|publish| publish_allowed(publisher, topic, publish));
    } else {
        producer.draining.get_or_insert(TopicError::NotReady);
    }
    publisher.answered(topic, key, 1);
}
