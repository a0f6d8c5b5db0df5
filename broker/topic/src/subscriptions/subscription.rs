//! One subscription: its consumers, its dispatcher and its acknowledgement state.
//!
//! The *floor* is the first position that is not acknowledged; Pulsar's mark-delete position lies just before it.

pub(crate) mod delay_reader;
pub(crate) mod drops;
pub(crate) mod earlier_selectors;
pub(crate) mod filtering;
pub(crate) mod idle_time;
pub(crate) mod places;
pub(crate) mod queue;
pub(crate) mod queue_decoder;
pub(crate) mod queue_journal;
pub(crate) mod queue_source;
pub(crate) mod replicated_property;
pub(crate) mod replicator_start;
pub(crate) mod tracking;
pub(crate) mod view_block;

use super::read_backoff::ReadBackoff;
use crate::compacted_view::Positions;
use crate::context::Now;
use crate::request::{Attach, ConsumerSpec};
use crate::sink::WriteGrant;
use crate::snapshot::Mode;
use crate::state::TopicState;
use crate::throttle::Throttle;
use delay_reader::DelayReader;
use filtering::Filtering;
use geminga_broker_dispatch::{
    self as dispatch, AddError, ConsumerKey, Dispatcher, Effect, Members, ReadId, SubscriptionType,
    TopicInfo, WaitReason,
};
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{AckState, Acked, CursorId, Holes, Log as _};
use geminga_broker_storage::managed_ledger::Token;
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use idle_time::IdleTime;
use queue::Work;
use queue_journal::Journal;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tracking::Tracking;
use view_block::Block;

/// Counters and rates of messages out, bytes out, messages redelivered, messages acknowledged and entries
/// expired, in that order.
pub(super) type Traffic = Meter<5>;

/// Recognises a consumer when it subscribes again. Most clients generate a random consumer name if the user
/// gives none. The C++ and Python clients do not, so their consumers are also identified by their connection.
#[derive(PartialEq, Eq)]
pub(super) struct ConsumerIdentity {
    name: String,
    id: u64,
    connection: Option<u64>,
}

impl ConsumerIdentity {
    pub(super) fn of(spec: &ConsumerSpec) -> Self {
        Self {
            name: spec.name.clone(),
            id: spec.id,
            connection: spec.name.is_empty().then(|| spec.client.id()),
        }
    }
}

/// A consumer that is connected to a subscription. Times are milliseconds since 1970, and 0 before the first
/// event.
pub(crate) struct Consumer {
    pub(crate) spec: Box<ConsumerSpec>,
    pub(super) connected_ms: u64,
    pub(super) first_flow_ms: u64,
    pub(super) last_flow_ms: u64,
    pub(super) first_consumed_ms: u64,
    pub(super) last_consumed_ms: u64,
    pub(super) last_acked_ms: u64,
    pub(super) traffic: Traffic,
    pub(super) chunks: Meter<1>,
    /// Whether the consumer was notified of the end of a terminated topic.
    pub(super) reached_end: bool,
    /// Whether the consumer's connection is full, so that it waits for space in the send buffer.
    pub(super) awaits_grant: bool,
    /// Whether the consumer had send-buffer space reserved for a read from storage, and has been sent nothing
    /// since.
    pub(super) granted_read: bool,
}

/// A read from storage that is in progress.
pub(crate) struct Reading {
    pub(super) token: Token,
    /// The dispatcher's id for the read.
    pub(super) read: ReadId,
    pub(super) replay: bool,
    /// For a read of new entries, its first position. For a repeated read of earlier entries, the position
    /// after the last one.
    pub(super) bound: Position,
    /// Space reserved on the consumers' connections, held until the read ends or `grants_until` passes.
    pub(super) grants: Vec<Box<dyn WriteGrant>>,
    pub(super) grants_until: Option<Mono>,
}

/// Counters since the topic was loaded. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) messages_out: u64,
    pub(crate) bytes_out: u64,
    /// Entries expired by TTL, by a backlog quota or on request.
    pub(crate) expired: u64,
    /// Entries skipped because they are permanently lost.
    pub(super) lost: u64,
    pub(super) last_expired_ms: u64,
    pub(super) last_flow_ms: u64,
    pub(crate) last_consumed_ms: u64,
    pub(super) last_acked_ms: u64,
    /// When the floor last moved.
    pub(super) last_floor_ms: u64,
}

/// Limits the size of the individually acknowledged ranges. Measuring is too expensive to do for every acknowledgement.
#[derive(Clone, Copy, Default)]
pub(super) struct AckSizeLimit {
    /// Something was acknowledged since the last measurement.
    changed: bool,
    measured: Mono,
    reached: bool,
}

impl AckSizeLimit {
    /// The time between measurements of the acknowledgement state's size while it is below the limit. At the
    /// limit, every change is measured.
    const INTERVAL: Duration = Duration::from_millis(100);

    /// Whether the acknowledgement state has reached `limit` bytes, so that reads of new entries must stop.
    /// They resume at seven eighths of the limit.
    pub(super) fn is_reached(&mut self, acks: &AckState, limit: usize, now: Mono) -> bool {
        if self.changed && (self.reached || now >= self.measured + Self::INTERVAL) {
            self.changed = false;
            self.measured = now;
            self.reached = acks.size() > if self.reached { limit - limit / 8 } else { limit };
        }
        self.reached
    }
}

/// Acknowledgements on their way to the cursor log.
#[derive(Default)]
pub(crate) struct CursorWrites {
    /// The time of the oldest change for which no write has started yet.
    pub(super) dirty_since: Option<Mono>,
    /// Acknowledgement receipts to send once the next cursor write is durable.
    pub(crate) receipts: Vec<Reply<()>>,
    /// Writes in progress, oldest first.
    pub(super) in_flight: VecDeque<CursorWrite>,
    pub(super) next_ticket: u64,
    /// A redelivery count has risen since the counts were last written.
    pub(super) counts_changed: bool,
    /// A transaction has committed acknowledgements in this turn.
    pub(super) has_commit: bool,
}

pub(super) struct CursorWrite {
    pub(super) ticket: u64,
    /// The floor that this write makes durable.
    pub(super) floor: Position,
    pub(super) receipts: Vec<Reply<()>>,
}

pub(crate) struct Subscription {
    pub(crate) name: SubscriptionName,
    /// Distinguishes this subscription from earlier ones of the same name, so that their late results are ignored.
    pub(super) incarnation: u64,
    pub(super) tracking: Tracking,
    /// The subscription's cursor in the bundle's cursor log; `None` if the subscription is not durable.
    pub(super) cursor: Option<CursorId>,
    pub(crate) acks: AckState,
    pub(super) ack_size: AckSizeLimit,
    pub(crate) writes: CursorWrites,
    pub(super) dispatcher: Dispatcher,
    /// The subscription type of the current consumers, or of the last one.
    pub(super) kind: SubscriptionType,
    /// How the most recent consumer subscribed; `None` until one has joined since the topic was loaded.
    pub(super) mode: Option<Mode>,
    pub(crate) consumers: BTreeMap<ConsumerKey, Consumer>,
    pub(crate) reading: Option<Reading>,
    pub(super) read_backoff: ReadBackoff,
    /// The last dispatch stopped at a read or its backoff, whose end wakes the subscription.
    pub(super) awaits_read: bool,
    /// Whether the active consumer, or else the last one, reads the compacted view.
    pub(super) reads_compacted: bool,
    pub(super) compacted: Option<Block>,
    /// Whether it has the [`FOLLOWER_PROPERTY`], as the subscription of a share group does.
    is_follower: bool,
    /// The unacknowledged batches of the view that were last delivered without their removed messages.
    pub(super) renumbered: BTreeMap<Position, Members>,
    pub(super) delays: DelayReader,
    /// Entries that were not delivered because open transactions had acknowledged them.
    pub(super) withheld: Holes,
    /// Batches of which an aborted transaction had acknowledged a part, with their sizes.
    pub(super) aborted_batches: BTreeMap<Position, u32>,
    /// A consumer has acknowledged since another cluster last moved the subscription. Only then is its position
    /// replicated, so that a follower does not undo a seek in the other cluster.
    pub(super) is_consumed_here: bool,
    pub(super) filtering: Option<Box<Filtering>>,
    /// The highest entry with several messages that was offered since the topic was loaded.
    pub(super) last_batch_read: Option<Position>,
    /// Set if a work queue delivers the messages.
    pub(crate) work: Option<Box<Work>>,
    pub(super) journal: Journal,
    /// Redelivery counts that wait for a Shared or Key_Shared dispatcher.
    pub(super) saved_counts: Vec<(Position, u32)>,
    /// The entries that its work queue has passed because it cannot decode them.
    pub(crate) set_aside: Holes,
    pub(super) throttle: Throttle,
    /// A seek or a deletion is in progress: nothing is delivered, and consumers and other seeks are refused.
    pub(crate) fenced: bool,
    pub(crate) is_being_deleted: bool,
    /// The consumers that the last seek of a non-durable subscription closed. They resume here when they return.
    pub(super) closed_by_seek: Vec<ConsumerIdentity>,
    /// Whether other clusters follow this subscription.
    pub(super) replicated: bool,
    /// The value of `replicated` with which the cursor was created.
    pub(super) created_replicated: bool,
    /// It was created as the copy of another cluster's replicated subscription.
    pub(super) is_from_other_cluster: bool,
    pub(crate) properties: BTreeMap<String, String>,
    pub(super) idle: IdleTime,
    pub(super) drops: Option<Box<drops::Drops>>,
    pub(crate) counters: Counters,
    pub(crate) traffic: Traffic,
    pub(super) chunks: Meter<1>,
}

/// A subscription gets this property when it is created, so an upgrade shortens nothing.
pub(crate) const FOLLOWER_PROPERTY: &str = "geminga.followsRetention";

impl Subscription {
    pub(crate) fn new(
        topic: &TopicState,
        name: SubscriptionName,
        cursor: Option<CursorId>,
        acked: Acked,
    ) -> Self {
        let kind = SubscriptionType::Exclusive;
        let now = topic.mono();
        let mut throttle = Throttle::default();
        throttle.configure(topic.policies.rates.of_subscription(&name), now);
        Self {
            name,
            incarnation: topic.context.next_id(),
            tracking: Tracking::default(),
            cursor,
            dispatcher: new_dispatcher(topic, kind, acked.floor),
            acks: if cursor.is_some() { AckState::new(acked) } else { AckState::non_durable(acked) },
            ack_size: AckSizeLimit { changed: true, ..AckSizeLimit::default() },
            writes: CursorWrites::default(),
            kind,
            mode: None,
            consumers: BTreeMap::new(),
            reading: None,
            read_backoff: ReadBackoff::default(),
            awaits_read: false,
            reads_compacted: false,
            compacted: None,
            is_follower: false,
            renumbered: BTreeMap::new(),
            delays: DelayReader::default(),
            withheld: Holes::default(),
            aborted_batches: BTreeMap::new(),
            is_consumed_here: false,
            filtering: None,
            last_batch_read: None,
            work: None,
            journal: Journal::default(),
            saved_counts: Vec::new(),
            set_aside: Holes::default(),
            throttle,
            fenced: false,
            is_being_deleted: false,
            closed_by_seek: Vec::new(),
            replicated: false,
            created_replicated: false,
            is_from_other_cluster: false,
            properties: BTreeMap::new(),
            idle: IdleTime::default(),
            drops: None,
            counters: Counters::default(),
            traffic: Traffic::new(now),
            chunks: Meter::new(now),
        }
    }

    /// Adds a consumer. If no other is connected, its type becomes the subscription's.
    pub(crate) fn add_consumer(
        &mut self,
        topic: &TopicState,
        spec: Box<ConsumerSpec>,
    ) -> Result<Attach<ConsumerKey>, TopicError> {
        if self.consumers.is_empty() && spec.kind != self.kind {
            self.kind = spec.kind;
            self.saved_counts.extend(self.dispatcher.redelivery_counts());
            self.saved_counts.retain(|(position, _)| !self.acks.is_acked(*position));
            self.dispatcher = new_dispatcher(topic, spec.kind, self.acks.floor());
            self.dispatcher.restore_redelivery_counts(&mut self.saved_counts);
            self.reading = None;
            self.delays = DelayReader::default();
        }
        if spec.kind != self.kind {
            let text = "Subscription is of different type: another type of consumer is connected";
            return Err(TopicError::ConsumerBusy(text));
        }
        let key = ConsumerKey(topic.context.next_id());
        let now = topic.now();
        let consumer = dispatch::ConsumerSpec {
            key,
            name: spec.name.clone(),
            priority: spec.priority,
            key_shared: spec.key_shared.clone(),
            allow_out_of_order: spec.allow_out_of_order,
            returns_permits_for_acked: spec.returns_permits_for_acked,
        };
        let mut effects = match self.dispatcher.add_consumer(consumer, now.wall_ms) {
            Ok(effects) => effects,
            Err(error) => return self.refusal(&error),
        };
        if self.consumers.is_empty() {
            self.reads_compacted = spec.reads_compacted;
        }
        self.mode =
            Some(Mode { kind: spec.kind, sticky: spec.has_ranges(), out_of_order: spec.allow_out_of_order });
        let consumer = Consumer {
            spec,
            connected_ms: now.wall_ms,
            first_flow_ms: 0,
            last_flow_ms: 0,
            first_consumed_ms: 0,
            last_consumed_ms: 0,
            last_acked_ms: 0,
            traffic: Traffic::new(now.mono),
            chunks: Meter::new(now.mono),
            reached_end: false,
            awaits_grant: false,
            granted_read: false,
        };
        self.consumers.insert(key, consumer);
        self.notify(&mut effects);
        Ok(Attach::Done(key))
    }

    fn refusal(&self, error: &AddError) -> Result<Attach<ConsumerKey>, TopicError> {
        Err(match error {
            AddError::ExclusiveTaken { holder } => match self.consumers.get(holder) {
                Some(holder) => return Ok(Attach::HeldBy(holder.spec.client.clone())),
                None => TopicError::EXCLUSIVE_CONSUMER,
            },
            AddError::KeySharedModeMismatch => {
                TopicError::ConsumerBusy("the subscription's consumers use another Key_Shared mode")
            }
            AddError::OutOfOrderMismatch => {
                TopicError::ConsumerBusy("connected consumers use another out-of-order delivery setting")
            }
            AddError::NoRanges => {
                TopicError::ConsumerAssign("a sticky consumer must name its key hash ranges")
            }
            AddError::BadRange { .. } => TopicError::ConsumerAssign("reversed or overlapping hash ranges"),
            AddError::RangeTaken { .. } => {
                TopicError::ConsumerAssign("a key hash range overlaps that of another consumer")
            }
            AddError::AlreadyAttached { .. } => TopicError::ConsumerBusy("the consumer is already connected"),
        })
    }

    /// Passes the dispatcher's notifications to the consumers.
    pub(super) fn notify(&self, effects: &mut Vec<Effect>) {
        for Effect::ActiveConsumerChange { consumer, active } in effects.drain(..) {
            if let Some(consumer) = self.consumers.get(&consumer)
                && let Some(sink) = &consumer.spec.sink
            {
                sink.active_changed(active);
            }
        }
    }

    pub(crate) fn add_permits(&mut self, key: ConsumerKey, permits: u32, now_ms: u64) {
        self.dispatcher.flow(key, permits);
        self.counters.last_flow_ms = now_ms;
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.last_flow_ms = now_ms;
            if consumer.first_flow_ms == 0 {
                consumer.first_flow_ms = now_ms;
            }
        }
    }

    pub(super) fn redeliver(
        &mut self,
        key: ConsumerKey,
        positions: Option<&[Position]>,
        epoch: Option<u64>,
        topic: &TopicState,
    ) {
        if let Some(consumer) = self.consumers.get_mut(&key).filter(|_| epoch.is_some()) {
            consumer.spec.epoch = epoch;
        }
        let unacked = self.dispatcher.unacked_messages();
        self.dispatcher.redeliver(key, positions, self.floor(topic));
        if self.dispatcher.unacked_messages() < unacked {
            self.redelivery_counts_changed(topic);
        }
    }

    /// Schedules a write of the redelivery counts.
    pub(super) fn redelivery_counts_changed(&mut self, topic: &TopicState) {
        if self.is_durable() && topic.stores_state() {
            self.writes.counts_changed = true;
            self.writes.dirty_since.get_or_insert(topic.mono());
        }
    }

    /// Replaces the properties, and the filters that they set.
    pub(super) fn set_properties(&mut self, properties: BTreeMap<String, String>) {
        Filtering::configure(&mut self.filtering, &properties);
        self.is_follower = properties.contains_key(FOLLOWER_PROPERTY);
        self.properties = properties;
    }

    pub(super) fn read_succeeded(&mut self, topic: &TopicState) {
        if let Some(after) = self.read_backoff.succeeded(topic.mono()) {
            tracing::info!(topic = %topic.name, subscription = %self.name, ?after, "reads from storage succeed again; delivery resumes");
        }
    }

    /// Starts or extends the pause before the next read.
    pub(super) fn read_failed(&mut self, topic: &TopicState, code: Code, error: &impl std::fmt::Display) {
        if let Some((since, pause)) = self.read_backoff.failed(format!("{code}: {error}"), topic.mono()) {
            tracing::warn!(
                %code, topic = %topic.name, subscription = %self.name, %error,
                ?since, ?pause, "a read failed; consumers wait while it is retried"
            );
        }
    }

    /// The topic's positions as this subscription sees them.
    pub(super) fn log<'a>(&self, topic: &'a TopicState) -> Positions<'a> {
        topic.positions(self.reads_compacted || self.queue_reads_view())
    }

    /// Whether its work queue gets entries from the compacted view where the log has been trimmed.
    pub(crate) fn queue_reads_view(&self) -> bool {
        self.is_follower && self.consumers.is_empty()
    }

    /// Like [`Self::log`], but with the compacted view only for a work queue. The broker's own acknowledgements use it.
    pub(crate) fn queue_log<'a>(&self, topic: &'a TopicState) -> Positions<'a> {
        topic.positions(self.queue_reads_view())
    }

    /// Counts messages that a consumer has acknowledged.
    pub(crate) fn count_acks(&mut self, key: Option<ConsumerKey>, messages: u64, now: Now) {
        self.counters.last_acked_ms = now.wall_ms;
        self.is_consumed_here = true;
        self.traffic.add([0, 0, 0, messages, 0], now.mono);
        if let Some(consumer) = key.and_then(|key| self.consumers.get_mut(&key)) {
            consumer.last_acked_ms = now.wall_ms;
            consumer.traffic.add([0, 0, 0, messages, 0], now.mono);
        }
    }

    /// Schedules a cursor write and a size check after `acks` has changed.
    pub(super) fn acks_changed(&mut self, now: Mono) {
        self.ack_size.changed = true;
        if self.needs_write() {
            self.writes.dirty_since.get_or_insert(now);
        }
    }

    /// The floor, moved past ledger ends and trimmed ledgers.
    pub(crate) fn floor(&self, topic: &TopicState) -> Position {
        self.log(topic).settle(self.acks.floor())
    }

    /// Why nothing is being delivered.
    pub(super) fn wait_reason(&self, topic: &TopicState) -> Option<WaitReason> {
        self.dispatcher.wait_reason().map(|reason| match reason {
            // When the acknowledgement state is at its size limit, the dispatcher is given an earlier end
            // than the topic's, so it only appears to have caught up.
            WaitReason::CaughtUp if self.ack_size.reached => WaitReason::AckStateFull,
            WaitReason::CaughtUp => {
                let blocking = topic.transactions.as_ref().and_then(|buffer| buffer.blocking());
                blocking.map_or(reason, |it| WaitReason::OpenTransaction(it.id))
            }
            other => other,
        })
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.cursor.is_some()
    }

    /// Whether the subscription is non-durable and has no consumers.
    pub(super) fn is_abandoned(&self) -> bool {
        !self.is_durable() && self.consumers.is_empty()
    }

    pub(super) fn needs_write(&self) -> bool {
        self.is_durable()
            && (self.acks.is_dirty() || self.writes.counts_changed || !self.writes.receipts.is_empty())
    }

    /// How much the rate limits allow the subscription to deliver; `None` if it must wait.
    pub(super) fn allowance(&mut self, topic: &mut TopicState) -> Option<Amount> {
        let mut outer = topic.outflow.limits(&topic.quotas);
        if !self.throttle.is_limited(&outer) {
            return Some(Amount::UNLIMITED);
        }
        let now = topic.context.clock.mono();
        let max =
            self.throttle.may_read(&mut outer, now).then(|| self.throttle.allowance(&mut outer, now))?;
        Some(Amount { messages: max.messages.max(1), bytes: max.bytes.max(1) })
    }

    /// Counts a delivery in the stats and the tenant's usage, and against the rate limits.
    pub(super) fn charge(&mut self, topic: &mut TopicState, sent: Amount, now: Now) {
        self.traffic.add([sent.messages, sent.bytes, 0, 0, 0], now.mono);
        self.counters.last_consumed_ms = now.wall_ms;
        self.counters.messages_out += sent.messages;
        self.counters.bytes_out += sent.bytes;
        topic.outflow.count(&topic.quotas, sent);
        let mut outer = topic.outflow.limits(&topic.quotas);
        if self.throttle.is_limited(&outer) {
            self.throttle.charge(&mut outer, sent, now.mono);
        }
    }
}

fn new_dispatcher(topic: &TopicState, kind: SubscriptionType, floor: Position) -> Dispatcher {
    let shape = TopicInfo { name: topic.name.to_string(), partition: topic.name.partition_index() };
    Dispatcher::new(kind, &shape, topic.policies.dispatch.clone(), floor)
}
