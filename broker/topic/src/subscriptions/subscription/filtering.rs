//! A subscription's filter and selectors, in their parsed form.

use super::earlier_selectors;
use crate::state::TopicState;
use crate::subscriptions::selectors;
use crate::subscriptions::selectors::QueueSelectors;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::filter::{FILTER_PROPERTY, Filter, Location, jms_selector};
use geminga_broker_rules::format::{Message, Opaque, Removal};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeMap;

/// The bytes that one subscription may unpack before the topic's task goes on to other work.
pub(crate) const TURN_BYTES: usize = 1 << 20;

/// A subscription's filters and their counters since the topic was loaded.
#[derive(Default)]
pub(crate) struct Filtering {
    /// The filters in the subscription's properties.
    pub(crate) stored: Vec<Filter>,
    /// Those that replace them for the batches below a position, ascending.
    earlier: Vec<(Position, Vec<Filter>)>,
    /// The selector that the connected consumers of a JMS topic have in common.
    pub(crate) of_subscribers: Option<Filter>,
    pub(crate) queue: QueueSelectors,
    /// Which messages of the current entry match.
    matches: Vec<bool>,
    /// The bytes that were unpacked since the topic's task last woke.
    pub(crate) turn_bytes: usize,
    has_warned: bool,
    pub(crate) accepted: u64,
    pub(crate) rejected: u64,
}

impl Filtering {
    /// The filters that these subscription properties set.
    pub(crate) fn of(properties: &BTreeMap<String, String>) -> Result<Vec<Filter>, TopicError> {
        parse(properties).collect()
    }

    /// Replaces the stored filters. One that cannot be parsed can only come from a release that did not know its
    /// property, and is ignored.
    pub(crate) fn configure(this: &mut Option<Box<Self>>, properties: &BTreeMap<String, String>) {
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

    pub(crate) fn drops_messages(&self) -> bool {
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

    pub(crate) fn warn_once(
        &mut self,
        topic: &TopicState,
        name: &SubscriptionName,
        first: Position,
        reason: &Opaque,
    ) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                code = %Code::MESSAGE_UNREADABLE, topic = %topic.name, subscription = %name,
                %first, %reason, "entries that the filter cannot unpack are delivered whole"
            );
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.turn_bytes >= TURN_BYTES
    }

    /// The number of an entry's messages that would be delivered.
    pub(crate) fn count(&self, topic: &TopicState, read: &ReadEntry) -> u32 {
        let (location, _) = selectors::inspect(topic, read);
        let mut count = 0;
        let unpacked = topic.context.formats.unpack(read, &mut |_, message| {
            count += u32::from(self.accepts(read, message, location));
        });
        unpacked.map_or(read.entry.header.messages, |()| count)
    }

    /// The entry with only its matching messages; `None` if there are none.
    pub(crate) fn select(
        &mut self,
        topic: &TopicState,
        read: &ReadEntry,
    ) -> Result<Option<ReadEntry>, Opaque> {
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
pub(crate) fn texts(properties: &BTreeMap<String, String>) -> [Option<&str>; 2] {
    [properties.get(FILTER_PROPERTY).map(String::as_str), jms_selector(properties)]
}

pub(crate) fn parse(
    properties: &BTreeMap<String, String>,
) -> impl Iterator<Item = Result<Filter, TopicError>> {
    let [filter, selector] = texts(properties);
    let parsed = [filter.map(Filter::parse), selector.map(Filter::parse_jms)];
    parsed.into_iter().flatten().map(|parsed| parsed.map_err(TopicError::InvalidFilter))
}
