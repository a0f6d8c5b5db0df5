//! The subscriptions of a topic, by name and by consumer.

use super::announced::Announced;
use super::ephemeral_hold::EphemeralHold;
use super::replication_state::{Link, Replication};
use super::subscribe_rate::SubscribeCounts;
use super::subscription::idle_time::IdleTime;
use super::subscription::queue_journal::Journal;
use super::subscription::{FOLLOWER_PROPERTY, Subscription};
use super::tracked_map::TrackedMap;
use super::{redelivery_counts, unclaimed};
use crate::context::Now;
use crate::sink::{ConsumerClosed, ConsumerSink, WriteGrant};
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::subscription::replicated_property::take_replicated_flag;
use geminga_broker_catalog::reserved::{TABLE_SUBSCRIPTION, is_copying};
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_rules::Reply;
use geminga_broker_rules::policies::TopicPolicies;
use geminga_broker_storage::cursor::{
    self, AttachmentKey, Attachments, CursorId, CursorImage, CursorLog, DurableFloor,
};
use geminga_broker_storage::managed_ledger::Retention;
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// A durable subscription whose cursor is being written.
pub(crate) struct Creating {
    /// The new subscription's start. Entries from here on must not be trimmed while its cursor is written.
    pub(super) start: Position,
    pub(super) replies: Vec<Reply<()>>,
}

/// The state of the copy into an Iceberg table.
#[derive(Default)]
pub(crate) struct TableCopy {
    /// The table with which the topic was last compared.
    pub(crate) table_id: Option<u64>,
    /// Whether that has happened since the topic was loaded. A TTL moves the subscription, so it cannot tell.
    pub(crate) is_compared: bool,
    /// Set from the moment when the topic asks for a copy until it is complete: since when a message has waited.
    pub(crate) since_ms: Option<u64>,
    pub(crate) error: Option<String>,
}

/// Starts to copy the topic to the named cluster, until the result is dropped.
pub(crate) type StartReplicator = Box<dyn Fn(&TopicState, Resume<Subscriptions>, String) -> DropGuard + Send>;

pub(crate) struct Subscriptions {
    pub(crate) by_name: TrackedMap,
    pub(crate) by_consumer: HashMap<ConsumerKey, SubscriptionName>,
    pub(crate) creating: HashMap<SubscriptionName, Creating>,
    /// Non-durable subscriptions whose consumers a seek has closed, and until when they are kept.
    pub(super) awaiting_readers: HashMap<SubscriptionName, Mono>,
    /// The subscriptions' floors as stored in the cursor log. Trimming uses these, never the floors in
    /// memory.
    pub(crate) durable: DurableFloor,
    /// The subscriptions that may [follow the retention](super::followers), and the first entry when they last did.
    pub(super) followers: BTreeMap<CursorId, SubscriptionName>,
    pub(super) followed_to: Option<Position>,
    /// Space that connections have reserved for consumers since the task last woke.
    pub(super) grants: Vec<(ConsumerKey, Box<dyn WriteGrant>)>,
    pub(super) subscribe_counts: SubscribeCounts,
    pub(crate) ephemeral: Option<Box<EphemeralHold>>,
    pub(super) announced: Announced,
    /// `None` unless the topic is replicated.
    pub(crate) replication: Option<Box<Replication>>,
    pub(super) start_replicator: StartReplicator,
    /// `None` unless the topic is copied into an Iceberg table.
    pub(crate) table_copy: Option<Box<TableCopy>>,
    /// A producer other than a replicator has connected since the topic was loaded.
    pub(super) has_had_producer: bool,
    pub(super) cursors: CursorLog,
    pub(super) resume: Resume<Self>,
}

impl Subscriptions {
    /// Whether a queue is declared on the topic.
    pub(crate) fn has_queue(&self) -> bool {
        geminga_broker_catalog::reserved::QUEUE_SUBSCRIPTIONS.iter().any(|it| self.by_name.get(*it).is_some())
    }

    pub(crate) fn new(
        topic: &TopicState,
        cursors: CursorLog,
        stored: cursor::log::Subscriptions,
        attachments: &Attachments,
        resume: Resume<Self>,
        start_replicator: StartReplicator,
    ) -> Self {
        let mut subs = Self {
            by_name: TrackedMap::default(),
            by_consumer: HashMap::new(),
            creating: HashMap::new(),
            awaiting_readers: HashMap::new(),
            durable: DurableFloor::default(),
            followers: BTreeMap::new(),
            followed_to: None,
            grants: Vec::new(),
            subscribe_counts: SubscribeCounts::default(),
            ephemeral: EphemeralHold::load(topic, attachments),
            announced: Announced::default(),
            replication: None,
            table_copy: None,
            start_replicator,
            has_had_producer: false,
            cursors,
            resume,
        };
        for (name, cursor, image) in stored {
            let counts = attachments.get(&AttachmentKey::RedeliveryCounts(cursor));
            let sub = subs.insert_durable(topic, name, cursor, image);
            sub.journal = Journal::load(cursor, attachments);
            sub.saved_counts = counts.map(|counts| redelivery_counts::decode(counts)).unwrap_or_default();
        }
        subs
    }

    pub(super) fn insert_durable(
        &mut self,
        topic: &TopicState,
        name: SubscriptionName,
        cursor: CursorId,
        mut image: CursorImage,
    ) -> &mut Subscription {
        self.durable.add(cursor, image.acked.floor);
        if image.properties.contains_key(FOLLOWER_PROPERTY) {
            self.followers.insert(cursor, name.clone());
        }
        if image.properties.contains_key(unclaimed::RELEASED_PROPERTY) {
            topic.context.holds.watch(&topic.name);
        }
        let mut sub = Subscription::new(topic, name, Some(cursor), image.acked);
        sub.idle = IdleTime::take_from(&mut image.properties);
        sub.replicated = take_replicated_flag(&mut image.properties).unwrap_or(image.replicated);
        sub.created_replicated = image.replicated;
        sub.is_from_other_cluster = image.created_ms == 0;
        sub.set_properties(image.properties);
        self.by_name.insert(sub)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Subscription> {
        self.by_name.values()
    }

    pub(crate) fn get(&self, name: &SubscriptionName) -> Option<&Subscription> {
        self.by_name.get(name)
    }

    /// The subscription, unless it has been deleted or replaced by a new one of the same name.
    pub(super) fn get_same(
        &mut self,
        name: &SubscriptionName,
        incarnation: u64,
    ) -> Option<&mut Subscription> {
        self.by_name.get_mut(name).filter(|sub| sub.incarnation == incarnation)
    }

    pub(super) fn of_consumer(&mut self, key: ConsumerKey) -> Option<&mut Subscription> {
        self.by_name.get_mut(self.by_consumer.get(&key)?)
    }

    /// The number of subscriptions, without those of replicators and of a table.
    pub(crate) fn count(&self) -> usize {
        self.iter().filter(|sub| !is_copying(sub.name.as_str())).count()
    }

    /// The number of consumers, without replicators.
    pub(crate) fn consumer_count(&self) -> usize {
        self.by_consumer.len().saturating_sub(replicator_count(self))
    }

    /// Whether no consumer expects a particular schema, or plain bytes.
    pub(crate) fn accept_any_schema(&self) -> bool {
        self.iter()
            .flat_map(|sub| sub.consumers.values())
            .all(|it| it.spec.sink.as_ref().is_some_and(|sink| sink.accepts_any_schema()))
    }

    pub(crate) fn cursor_log(&self) -> CursorLog {
        self.cursors.clone()
    }

    /// Whether a subscription is being created, moved or deleted, or waits for its reader to return.
    pub(crate) fn is_changing(&self) -> bool {
        !self.creating.is_empty() || self.iter().any(|sub| sub.fenced || !sub.is_durable())
    }

    /// Whether a cursor write is in progress.
    pub(crate) fn is_writing(&self) -> bool {
        self.iter().any(|sub| !sub.writes.in_flight.is_empty() || sub.journal.writes > 0)
    }

    pub(crate) fn floor_of(&self, name: &str) -> Option<Position> {
        self.by_name.get(name).map(|sub| sub.acks.floor())
    }

    /// The lowest floor of a durable subscription, as it is in memory.
    pub(crate) fn lowest_floor(&self) -> Option<Position> {
        self.by_name.lowest_floor()
    }

    /// Like [`Self::lowest_floor`], without the subscription of a table.
    pub(crate) fn lowest_floor_besides_table(&self) -> Option<Position> {
        self.by_name.lowest_floor_besides(self.by_name.get(TABLE_SUBSCRIPTION).map(|sub| sub.incarnation))
    }

    /// The position below which no durable subscription needs entries, even after a crash; `None` if there is none.
    pub(crate) fn trim_floor(&self, topic: &TopicState) -> Option<Position> {
        lowest_hold(self, topic).into_iter().chain(self.creating.values().map(|new| new.start)).min()
    }

    /// The first entry that non-durable subscriptions need: work queues, and readers that wait for the last message.
    pub(crate) fn ephemeral_floor(&self, topic: &TopicState) -> Option<Position> {
        let of_queues = self.ephemeral.as_ref().and_then(|hold| hold.floor(&self.by_name, topic));
        of_queues.into_iter().chain(self.announced.floor()).min()
    }

    pub(crate) fn policies_changed(&mut self, topic: &TopicState) {
        let limits = &topic.policies.dispatch;
        for sub in self.by_name.values_mut() {
            sub.throttle.configure(topic.policies.rates.of_subscription(&sub.name), topic.mono());
            sub.dispatcher.set_delayed_delivery(limits.delayed_delivery);
            sub.dispatcher.set_unacked_limits(
                limits.unacked_messages_per_consumer_max,
                limits.unacked_messages_per_subscription_max,
            );
        }
    }

    pub(crate) fn close_all_consumers(&mut self) {
        self.remove_all_consumers().iter().for_each(|sink| sink.closed(ConsumerClosed::ByBroker));
    }

    /// Removes all consumers, and returns them for the caller to close.
    pub(crate) fn remove_all_consumers(&mut self) -> Vec<Arc<dyn ConsumerSink>> {
        self.by_consumer.clear();
        let consumers =
            self.by_name.values_mut().flat_map(|sub| std::mem::take(&mut sub.consumers).into_values());
        consumers.filter_map(|consumer| consumer.spec.sink.clone()).collect()
    }

    /// Forgets all subscriptions, after their topic has been deleted.
    pub(crate) fn clear(&mut self) {
        self.by_name = TrackedMap::default();
    }

    /// Removes non-durable subscriptions whose readers did not return after a seek, and ends their hold.
    pub(crate) fn drop_absent_readers(&mut self, topic: &TopicState, now: Mono) {
        self.ephemeral.take_if(|hold| !hold.update(&self.by_name, topic, &self.cursors));
        self.announced.update(&self.by_name, now);
        for (name, _) in self.awaiting_readers.extract_if(|_, until| *until <= now) {
            if self.by_name.get(&name).is_some_and(Subscription::is_abandoned) {
                self.by_name.remove(&name);
            }
        }
    }

    /// The earliest time at which a subscription needs the topic's task to wake, even if its mailbox stays
    /// empty.
    pub(crate) fn deadline(&self) -> Option<Mono> {
        let snapshot = self.replication.as_ref().and_then(|replication| replication.wake);
        let hold = self.ephemeral.as_ref().and_then(|hold| hold.until);
        self.awaiting_readers
            .values()
            .copied()
            .chain(snapshot)
            .chain(hold)
            .chain(self.announced.deadline())
            .chain(self.by_name.next_timer())
            .min()
    }

    /// Makes this turn visit every subscription, because something that they share may have changed.
    pub(crate) fn activate_all(&mut self) {
        self.by_name.activate_all();
    }

    /// Makes this turn visit the subscriptions whose deadline has passed.
    pub(crate) fn activate_due(&mut self, now: Mono) {
        self.by_name.activate_due(now);
    }

    /// Updates the deadlines of the subscriptions that this turn has visited.
    pub(crate) fn end_turn(&mut self, topic: &TopicState, now: Now) {
        let write_interval = topic.policies.cursor_write_interval;
        self.by_name.end_turn(|sub| {
            let work = sub.work.as_ref().filter(|_| !topic.closing);
            // A deadline that the turn cannot act on would stay due, and wake the topic again and again.
            let is_dispatched = !sub.consumers.is_empty() && !topic.closing;
            let has_consumers = is_dispatched || work.is_some();
            let due = [sub.dispatcher.next_wakeup_ms(), sub.delays.wake_ms].into_iter().flatten().min();
            let dispatch = due.filter(|_| is_dispatched && !sub.awaits_read);
            [
                sub.writes.dirty_since.map(|since| since + write_interval),
                dispatch.map(|at_ms| now.mono + Duration::from_millis(at_ms.saturating_sub(now.wall_ms))),
                sub.read_backoff.retry_at().filter(|_| has_consumers),
                sub.throttle.delay().map(|(_, until)| until).filter(|_| has_consumers),
                work.and_then(|work| work.deadline()),
                sub.reading.as_ref().and_then(|reading| reading.grants_until),
            ]
            .into_iter()
            .flatten()
            .min()
        });
    }
}

pub(super) fn links(subs: &Subscriptions) -> impl Iterator<Item = (&String, &Link)> {
    subs.replication.iter().flat_map(|replication| &replication.links)
}

/// The number of replicators that are attached as consumers.
fn replicator_count(subs: &Subscriptions) -> usize {
    links(subs).filter_map(|(_, link)| subs.get(&link.subscription)).map(|sub| sub.consumers.len()).sum()
}

/// The lowest stored floor of the subscriptions that keep their entries.
pub(super) fn lowest_hold(subs: &Subscriptions, topic: &TopicState) -> Option<Position> {
    if subs.followers.is_empty() {
        return subs.durable.minimum();
    }
    subs.durable.minimum_without(|cursor| is_follower(subs, topic, cursor))
}

/// A Pulsar consumer that has joined the subscription expects all its messages.
pub(super) fn is_follower(subs: &Subscriptions, topic: &TopicState, cursor: CursorId) -> bool {
    let sub = subs.followers.get(&cursor).and_then(|name| subs.get(name));
    sub.is_some_and(|sub| sub.consumers.is_empty() && follows_retention(&sub.properties, &topic.policies))
}

/// Whether a subscription with these properties follows the retention. Without one, it would lose messages that other
/// readers still get. On a compacted topic, it continues in the compacted view.
pub fn follows_retention(properties: &BTreeMap<String, String>, policies: &TopicPolicies) -> bool {
    properties.contains_key(FOLLOWER_PROPERTY) && policies.backlog.retention != Retention::NONE
}
