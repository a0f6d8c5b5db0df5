//! Applies a subscription's filter to the entries that were read for it.
//!
//! An entry without a matching message is acknowledged. A batch of which only some messages match is packed
//! again with just those, because most clients would never acknowledge an entry with messages that they skip.
//! Batch-index acknowledgements then count the matching messages, so the filter must not change while any are
//! stored. There are two exceptions. JMS discards the backlog when the selector of a topic's consumers changes, and a
//! subscription's selector [stays in force](super::earlier_selectors) for the batches that were read under it.

use super::earlier_selectors;
use super::selectors::{self, QueueSelectors};
use super::subscription::Subscription;
use crate::error::TopicError;
use crate::filter::{FILTER_PROPERTY, Filter, Location, jms_selector};
use crate::format::{Message, Opaque, Removal};
use crate::topic::request::{AckedId, ConsumerSpec};
use crate::topic::state::TopicState;
use geminga_broker_dispatch::{ConsumerKey, SubscriptionType};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

/// The bytes that one subscription may unpack before the topic's task goes on to other work.
const TURN_BYTES: usize = 1 << 20;

/// A subscription's filters and their counters since the topic was loaded.
#[derive(Default)]
pub(super) struct Filtering {
    /// The filters in the subscription's properties.
    stored: Vec<Filter>,
    /// Those that replace them for the batches below a position, ascending.
    earlier: Vec<(Position, Vec<Filter>)>,
    /// The selector that the connected consumers of a JMS topic have in common.
    of_subscribers: Option<Filter>,
    pub(super) queue: QueueSelectors,
    /// Which messages of the current entry match.
    matches: Vec<bool>,
    /// The bytes that were unpacked since the topic's task last woke.
    pub(super) turn_bytes: usize,
    has_warned: bool,
    pub(super) accepted: u64,
    pub(super) rejected: u64,
}

impl Filtering {
    /// The filters that these subscription properties set.
    pub(super) fn of(properties: &BTreeMap<String, String>) -> Result<Vec<Filter>, TopicError> {
        parse(properties).collect()
    }

    /// Replaces the stored filters. One that cannot be parsed can only come from a release that did not know its
    /// property, and is ignored.
    pub(super) fn configure(this: &mut Option<Box<Self>>, properties: &BTreeMap<String, String>) {
        let stored: Vec<_> = parse(properties).flatten().collect();
        let earlier =
            earlier_selectors::list(properties).map(|(until, it)| (until, parse(&it).flatten().collect()));
        let earlier: Vec<_> = earlier.collect();
        if this.is_some() || !stored.is_empty() || !earlier.is_empty() {
            let this = this.get_or_insert_default();
            this.stored = stored;
            this.earlier = earlier;
        }
    }

    pub(super) fn drops_messages(&self) -> bool {
        !self.stored.is_empty() || !self.earlier.is_empty() || self.of_subscribers.is_some()
    }

    fn accepts(&self, read: &ReadEntry, message: &dyn Message, location: Option<Location>) -> bool {
        let earlier = self.earlier.iter().find(|it| read.entry.header.messages > 1 && read.position < it.0);
        earlier
            .map_or(&self.stored, |it| &it.1)
            .iter()
            .chain(&self.of_subscribers)
            .all(|it| it.matches_at(message, location))
    }

    fn warn_once(&mut self, topic: &TopicState, name: &SubscriptionName, first: Position, reason: &Opaque) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                code = %Code::MESSAGE_UNREADABLE, topic = %topic.name, subscription = %name,
                %first, %reason, "entries that the filter cannot unpack are delivered whole"
            );
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.turn_bytes >= TURN_BYTES
    }

    /// The number of an entry's messages that would be delivered.
    pub(super) fn count(&self, topic: &TopicState, read: &ReadEntry) -> u32 {
        let (location, _) = selectors::inspect(topic, read);
        let mut count = 0;
        let unpacked = topic.context.formats.unpack(read, &mut |_, message| {
            count += u32::from(self.accepts(read, message, location));
        });
        unpacked.map_or(read.entry.header.messages, |()| count)
    }

    /// The entry with only its matching messages; `None` if there are none.
    fn select(&mut self, topic: &TopicState, read: &ReadEntry) -> Result<Option<ReadEntry>, Opaque> {
        let formats = &topic.context.formats;
        let (location, bytes) = selectors::inspect(topic, read);
        self.turn_bytes += bytes;
        self.matches.clear();
        formats.unpack(read, &mut |_, message| {
            self.matches.push(self.accepts(read, message, location));
        })?;
        let count = self.matches.iter().filter(|matches| **matches).count();
        let mut selected = (count > 0).then(|| read.clone());
        if let Some(selected) = selected.as_mut().filter(|_| count < self.matches.len()) {
            selected.entry.payload =
                formats.repack(read, &|nth| self.matches[nth as usize], Removal::Omit)?;
            selected.entry.header.messages = count as u32;
        }
        self.accepted += count as u64;
        self.rejected += (self.matches.len() - count) as u64;
        Ok(selected)
    }
}

/// The texts of the filter and of the JMS selector in subscription properties.
pub(super) fn texts(properties: &BTreeMap<String, String>) -> [Option<&str>; 2] {
    [properties.get(FILTER_PROPERTY).map(String::as_str), jms_selector(properties)]
}

fn parse(properties: &BTreeMap<String, String>) -> impl Iterator<Item = Result<Filter, TopicError>> {
    let [filter, selector] = texts(properties);
    let parsed = [filter.map(Filter::parse), selector.map(Filter::parse_jms)];
    parsed.into_iter().flatten().map(|parsed| parsed.map_err(TopicError::InvalidFilter))
}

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
