//! The selectors of a JMS queue's consumers: which consumer accepts which messages of an entry.
//!
//! A consumer that accepts only some messages of a batch receives them as a smaller batch, because its client
//! would reject the others again and again. Its acknowledgements are translated back. One that cannot be
//! translated is not applied, which can repeat a message but not lose one.

use crate::request::{AckedId, ConsumerSpec};
use crate::state::TopicState;
use geminga_broker_dispatch::{ConsumerKey, Members, Share, SubscriptionType};
use geminga_broker_rules::TopicError;
use geminga_broker_rules::filter::{Filter, JMS_FILTERING, Location, jms_selector};
use geminga_broker_rules::format::{Message, Opaque};
use geminga_broker_storage::cursor::state::bits_in_use;
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::error::Code;
use std::collections::{HashMap, HashSet};

/// Whether the messages that the consumer rejects are acknowledged, as on a JMS topic.
fn drops_rejected(spec: &ConsumerSpec) -> bool {
    spec.metadata.get("jms.selector.reject.action").is_some_and(|action| action == "drop")
}

/// The selector of a consumer of a JMS topic, which applies to its whole subscription. With `noLocal`, it also rejects
/// the messages of the consumer's own connection.
pub(super) fn of_subscriber(spec: &ConsumerSpec) -> Option<String> {
    let metadata = &spec.metadata;
    let is_on = spec.metadata.get(JMS_FILTERING).is_some_and(|it| it == "true");
    let own_id = metadata.get("jms.filter.JMSConnectionID").filter(|id| is_on && !id.is_empty());
    let foreign = own_id
        .map(|id| format!("(JMSConnectionID IS NULL OR JMSConnectionID <> '{}')", id.replace('\'', "''")));
    let text = match (jms_selector(metadata), foreign) {
        (Some(selector), Some(foreign)) => Some(format!("({selector}) AND {foreign}")),
        (selector, foreign) => foreign.or(selector.map(str::to_owned)),
    };
    text.filter(|_| drops_rejected(spec))
}

/// The JMS client sets this property for all its consumers, with or without server-side selectors.
pub(super) fn is_jms(spec: &ConsumerSpec) -> bool {
    spec.metadata.contains_key("jms.destination.type")
}

/// Whether this is a queue's consumer, which gets parts of batches as new batches even if it has no selector.
pub(super) fn is_queue_consumer(spec: &ConsumerSpec) -> bool {
    let is_on = is_jms(spec)
        || jms_selector(&spec.metadata).is_some()
        || spec.metadata.get(JMS_FILTERING).is_some_and(|value| value == "true");
    is_on && spec.kind == SubscriptionType::Shared && !drops_rejected(spec)
}

/// Parses the consumer's selector.
pub(super) fn parse(spec: &ConsumerSpec) -> Result<Option<Filter>, TopicError> {
    let Some(text) = of_subscriber(spec).or(jms_selector(&spec.metadata).map(str::to_owned)) else {
        return Ok(None);
    };
    if !drops_rejected(spec) && !is_queue_consumer(spec) {
        return Err(TopicError::NotAllowed(format!(
            "{}: only a Shared subscription can keep the messages that a selector rejects. Set the consumer \
             property jms.selector.reject.action to drop",
            Code::INVALID_FILTER
        )));
    }
    Filter::parse_jms(&text).map(Some).map_err(TopicError::InvalidFilter)
}

/// The location of an entry's only message, and about how many bytes a filter reads in the entry.
pub(super) fn inspect(topic: &TopicState, read: &ReadEntry) -> (Option<Location>, usize) {
    let info = topic.context.formats.inspect(read, false).unwrap_or_default();
    let location = Location { position: read.position, partition: topic.name.partition_index() };
    ((info.batch_size == 0 && info.chunk.is_none()).then_some(location), info.unpacked_bytes as usize)
}

/// Consumers with the same selector, or without one.
struct Group {
    text: Option<String>,
    filter: Option<Filter>,
}

#[derive(Default)]
pub(crate) struct QueueSelectors {
    groups: Vec<Group>,
    group_of: HashMap<ConsumerKey, usize>,
    /// The consumers that have set `jms.acknowledgeRejectedMessages`.
    dropping: HashSet<ConsumerKey>,
    /// For each entry of the current read, the share of each group.
    shares: Vec<Share>,
}

impl QueueSelectors {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn drops_unselected(&self) -> bool {
        !self.dropping.is_empty()
    }

    /// Whether any consumer accepts the message.
    pub(super) fn selects(&self, message: &dyn Message, location: Option<Location>) -> bool {
        self.groups
            .iter()
            .any(|group| group.filter.as_ref().is_none_or(|it| it.matches_at(message, location)))
    }

    pub(super) fn add(&mut self, key: ConsumerKey, spec: &ConsumerSpec, filter: Option<Filter>) {
        let text = jms_selector(&spec.metadata);
        self.dropping
            .extend(spec.metadata.get("jms.force.drop.rejected").filter(|it| *it == "true").map(|_| key));
        let group =
            self.groups.iter().position(|group| group.text.as_deref() == text).unwrap_or(self.groups.len());
        if group == self.groups.len() {
            self.groups.push(Group { text: text.map(str::to_owned), filter });
        }
        self.group_of.insert(key, group);
    }

    pub(super) fn remove(&mut self, key: ConsumerKey) {
        self.dropping.remove(&key);
        let Some(group) = self.group_of.remove(&key) else { return };
        if !self.group_of.values().any(|other| *other == group) {
            self.groups.remove(group);
            self.group_of.values_mut().filter(|other| **other > group).for_each(|other| *other -= 1);
        }
    }

    pub(super) fn start_read(&mut self) {
        self.shares.clear();
    }

    /// Computes the shares of the read's next entry, and returns the bytes that this has processed. `remaining`
    /// has the unacknowledged messages, and `unclaimed` those that no open transaction has acknowledged either.
    /// After an error, every consumer accepts the whole entry.
    pub(super) fn evaluate(
        &mut self,
        topic: &TopicState,
        read: &ReadEntry,
        remaining: Option<&[u64]>,
        unclaimed: Option<&[u64]>,
    ) -> (usize, Result<(), Opaque>) {
        let first = self.shares.len();
        let size = read.entry.header.messages;
        self.shares.resize(first + self.groups.len(), Share::Whole);
        if remaining.is_none() && self.groups.iter().all(|group| group.filter.is_none()) {
            return (0, Ok(()));
        }
        let (location, bytes) = inspect(topic, read);
        // For each 64 messages, one word for each group.
        let mut matches = Vec::<u64>::new();
        let groups = self.groups.len();
        let unpacked = topic.context.formats.unpack(read, &mut |nth, message| {
            let row = nth as usize / 64 * groups;
            matches.resize(row + groups, 0);
            for (word, group) in matches[row..].iter_mut().zip(&self.groups) {
                *word |= u64::from(group.filter.as_ref().is_none_or(|it| it.matches_at(message, location)))
                    << (nth % 64);
            }
        });
        if unpacked.is_ok() {
            for (group, share) in self.shares[first..].iter_mut().enumerate() {
                let is_match = |nth: u32| {
                    matches
                        .get(nth as usize / 64 * groups + group)
                        .is_some_and(|word| word >> (nth % 64) & 1 == 1)
                };
                *share = share_of(size, is_match, remaining, unclaimed);
            }
        }
        (bytes * groups, unpacked)
    }

    /// What a consumer accepts of the read's entry with this index.
    pub(super) fn share(&self, index: usize, key: ConsumerKey) -> Share {
        self.group_of
            .get(&key)
            .map_or(Share::Whole, |group| self.shares[index * self.groups.len() + group].clone())
    }
}

fn share_of(
    size: u32,
    is_match: impl Fn(u32) -> bool,
    remaining: Option<&[u64]>,
    unclaimed: Option<&[u64]>,
) -> Share {
    if !(0..size).any(&is_match) {
        return Share::Nothing;
    }
    if remaining.is_none() && (0..size).all(&is_match) {
        return Share::Whole;
    }
    let members = Members::new(size, is_match, remaining);
    match unclaimed.map_or(members.count(), |set| members.count_in(set)) {
        0 => Share::Nothing,
        deliverable => Share::Part(members, deliverable),
    }
}

/// Rewrites an acknowledgement of a queue's consumer in terms of the stored batch. `held` is what the consumer
/// holds of the entry. Returns `false` if it is not known which messages the client means.
pub(super) fn translate(id: &mut AckedId, held: &Share, spec: &ConsumerSpec, topic: &TopicState) -> bool {
    match held {
        Share::Whole => true,
        Share::Nothing => {
            id.ack_set.is_empty()
                && (jms_selector(&spec.metadata).is_none()
                    || topic.log.cached_batch_size(id.position) == Some(1))
        }
        Share::Part(members, _) => {
            let is_known = is_about(id, members, spec);
            id.ack_set = members.widen(&id.ack_set);
            id.batch_size = members.batch_size;
            is_known
        }
    }
}

/// Whether an acknowledgement numbers the messages as the latest delivery does. It may belong to an earlier
/// delivery, which had the same messages or more, so the size tells them apart.
fn is_about(id: &AckedId, members: &Members, spec: &ConsumerSpec) -> bool {
    if id.batch_size > 0 {
        return id.batch_size == members.count();
    }
    // A client that acknowledges in order shows the size by the last unacknowledged message.
    let is_in_order = !spec.metadata.contains_key("jms.priority")
        && spec.metadata.get("jms.acknowledgeMode").is_some_and(|mode| mode != "INDIVIDUAL_ACKNOWLEDGE");
    id.ack_set.is_empty()
        || !members.is_reduced
        || (is_in_order && bits_in_use(&id.ack_set) == members.count())
}
