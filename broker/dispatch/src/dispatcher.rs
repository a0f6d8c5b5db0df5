//! [`Dispatcher`], the common interface of the four subscription types. The topic's task owns one for each
//! subscription.
//!
//! Most methods delegate to the state machine of the type. Fencing, rewinds and the last wait reason are
//! handled here, because they are the same for all types.

use geminga_common::ids::Position;

use crate::key_shared::KeyShared;
use crate::multi_consumer::MultiConsumer;
use crate::reader::Reader;
use crate::selective::{Share, Shares};
use crate::shared::Shared;
use crate::single_active::SingleActive;
use crate::types::{
    AddError, ConsumerKey, ConsumerSpec, Decision, Delivery, DispatchConfig, DispatcherStats, Effect,
    EntryMeta, LogView, Offered, ReadId, Released, SubscriptionType, TopicInfo, WaitReason,
};

/// The dispatcher of one subscription. Its type is fixed. To change the type after the last consumer has
/// left, create a new dispatcher at the cursor's first unacknowledged position.
pub struct Dispatcher(Kind);

// Not boxed: there is one `Kind` per subscription and it is rarely moved, so the size difference between the
// variants is harmless.
#[allow(clippy::large_enum_variant)]
enum Kind {
    SingleActive(SingleActive),
    Shared(Shared),
    KeyShared(KeyShared),
}

impl Dispatcher {
    /// A dispatcher without consumers that will read from `floor`, the first unacknowledged position.
    #[must_use]
    pub fn new(kind: SubscriptionType, shape: &TopicInfo, config: DispatchConfig, floor: Position) -> Self {
        Self(match kind {
            SubscriptionType::Exclusive => {
                Kind::SingleActive(SingleActive::new(false, shape, &config, floor))
            }
            SubscriptionType::Failover => Kind::SingleActive(SingleActive::new(true, shape, &config, floor)),
            SubscriptionType::Shared => Kind::Shared(Shared::new(config, floor)),
            SubscriptionType::KeyShared => Kind::KeyShared(KeyShared::new(config, floor)),
        })
    }

    /// The subscription's type.
    #[must_use]
    pub fn kind(&self) -> SubscriptionType {
        match &self.0 {
            Kind::SingleActive(single) if single.is_failover() => SubscriptionType::Failover,
            Kind::SingleActive(_) => SubscriptionType::Exclusive,
            Kind::Shared(_) => SubscriptionType::Shared,
            Kind::KeyShared(_) => SubscriptionType::KeyShared,
        }
    }

    /// Whether no consumer is connected. Only then may the subscription change its type.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match &self.0 {
            Kind::SingleActive(single) => single.is_empty(),
            Kind::Shared(shared) => shared.core.consumers.is_empty(),
            Kind::KeyShared(keys) => keys.core.consumers.is_empty(),
        }
    }

    /// The active consumer of Exclusive or Failover; `None` on the other types.
    #[must_use]
    pub fn active_consumer(&self) -> Option<ConsumerKey> {
        match &self.0 {
            Kind::SingleActive(single) => single.active(),
            Kind::Shared(_) | Kind::KeyShared(_) => None,
        }
    }

    fn reader(&self) -> &Reader {
        match &self.0 {
            Kind::SingleActive(single) => &single.reader,
            Kind::Shared(shared) => &shared.core.reader,
            Kind::KeyShared(keys) => &keys.core.reader,
        }
    }

    fn reader_mut(&mut self) -> &mut Reader {
        match &mut self.0 {
            Kind::SingleActive(single) => &mut single.reader,
            Kind::Shared(shared) => &mut shared.core.reader,
            Kind::KeyShared(keys) => &mut keys.core.reader,
        }
    }

    fn multi_consumer(&mut self) -> Option<&mut MultiConsumer> {
        match &mut self.0 {
            Kind::SingleActive(_) => None,
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => Some(core),
        }
    }

    /// Turns delayed delivery on or off. While it is off, every entry is due.
    pub fn set_delayed_delivery(&mut self, is_on: bool) {
        if let Some(core) = self.multi_consumer() {
            core.config.delayed_delivery = is_on;
        }
    }

    /// Delivers an entry that forward reads have skipped, at `due_ms`. Only for Shared and Key_Shared.
    pub fn schedule(&mut self, due_ms: u64, position: Position, key_hash: u32) {
        if let Some(core) = self.multi_consumer() {
            core.delayed.push(due_ms, position, key_hash);
        }
    }

    /// Drops delayed entries that the caller will [`Self::schedule`] when they are due.
    pub fn forget_delayed(&mut self, is_forgotten: impl Fn(Position) -> bool) {
        if let Some(core) = self.multi_consumer() {
            core.delayed.forget(is_forgotten);
        }
    }

    /// The number of entries that wait to be read again and sent.
    #[must_use]
    pub fn replay_entries(&self) -> u64 {
        match &self.0 {
            Kind::SingleActive(_) => 0,
            Kind::Shared(shared) => shared.replay_entries(),
            Kind::KeyShared(keys) => keys.replay_entries(),
        }
    }

    /// The redelivery counts that are not 0, by ascending position.
    pub fn redelivery_counts(&mut self) -> impl Iterator<Item = (Position, u32)> {
        self.multi_consumer().into_iter().flat_map(|core| core.redelivery_counts.iter())
    }

    /// Sets redelivery counts. Exclusive and Failover have none, and leave them in `counts`.
    pub fn restore_redelivery_counts(&mut self, counts: &mut Vec<(Position, u32)>) {
        if let Some(core) = self.multi_consumer() {
            for (position, count) in std::mem::take(counts) {
                core.redelivery_counts.insert(position, count);
            }
        }
    }

    /// The position at which the next read of new entries starts.
    #[must_use]
    pub fn read_position(&self) -> Position {
        self.reader().position()
    }

    /// The position of the next entry for a consumer: the first entry that must be read again for it, or else
    /// the read position.
    #[must_use]
    pub fn next_position(&self, key: ConsumerKey) -> Position {
        let replay = match &self.0 {
            Kind::SingleActive(_) => None,
            Kind::Shared(shared) => shared.first_replay(),
            Kind::KeyShared(keys) => keys.first_replay(key),
        };
        replay.unwrap_or_else(|| self.read_position())
    }

    /// Why nothing is being dispatched, if the last call of `decide` returned `Wait`.
    #[must_use]
    pub fn wait_reason(&self) -> Option<WaitReason> {
        match &self.0 {
            Kind::SingleActive(single) => single.wait,
            Kind::Shared(shared) => shared.core.wait,
            Kind::KeyShared(keys) => keys.core.wait,
        }
    }

    /// The time, in Unix milliseconds, at which `decide` must be called even if no event occurs.
    #[must_use]
    pub fn next_wakeup_ms(&self) -> Option<u64> {
        match &self.0 {
            Kind::SingleActive(single) => single.resume_at_ms(),
            Kind::Shared(shared) => shared.core.delayed.first_ms(),
            Kind::KeyShared(keys) => keys.core.delayed.first_ms(),
        }
    }

    /// Adds a consumer with no permits. Send the returned effects before the response to SUBSCRIBE.
    ///
    /// # Errors
    /// See [`AddError`]. The consumer is not added.
    pub fn add_consumer(&mut self, spec: ConsumerSpec, now_ms: u64) -> Result<Vec<Effect>, AddError> {
        match &mut self.0 {
            Kind::SingleActive(single) => single.add_consumer(spec, now_ms),
            Kind::Shared(shared) => shared.add_consumer(spec).map(|()| Vec::new()),
            Kind::KeyShared(keys) => keys.add_consumer(spec).map(|()| Vec::new()),
        }
    }

    /// Removes a consumer. Its unacknowledged entries go to other consumers in order, and their redelivery
    /// counts do not increase.
    pub fn remove_consumer(&mut self, key: ConsumerKey, now_ms: u64) -> Vec<Effect> {
        match &mut self.0 {
            Kind::SingleActive(single) => single.remove_consumer(key, now_ms),
            Kind::Shared(shared) => shared.remove_consumer(key),
            Kind::KeyShared(keys) => keys.remove_consumer(key),
        }
        Vec::new()
    }

    /// Sets the limits on unacknowledged messages (0 means no limit), and blocks or unblocks the consumers
    /// and the subscription accordingly.
    pub fn set_unacked_limits(&mut self, per_consumer: u32, per_subscription: u32) {
        match &mut self.0 {
            Kind::SingleActive(_) => {}
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => {
                core.set_unacked_limits(per_consumer, per_subscription);
            }
        }
    }

    /// Grants `permits` to a consumer. Unknown consumers are ignored, as in Pulsar.
    pub fn flow(&mut self, key: ConsumerKey, permits: u32) {
        match &mut self.0 {
            Kind::SingleActive(single) => single.flow(key, permits),
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => {
                if let Some(slot) = core.consumers.slot_of(key) {
                    core.consumers.flow(slot, permits);
                }
            }
        }
    }

    /// Records whether the consumer's connection can accept more data.
    pub fn set_writable(&mut self, key: ConsumerKey, writable: bool) {
        match &mut self.0 {
            Kind::SingleActive(single) => single.set_writable(key, writable),
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => {
                if let Some(slot) = core.consumers.slot_of(key) {
                    core.consumers.set_writable(slot, writable);
                }
            }
        }
    }

    /// Returns what to do next. After every event, call this until it returns `Wait`. Each `Read` or `Replay`
    /// starts one read, and the result is `Wait(ReadPending)` until that read is offered or fails.
    pub fn decide(&mut self, now_ms: u64, log: LogView, effects: &mut Vec<Effect>) -> Decision {
        let (decision, wait) = match &mut self.0 {
            Kind::SingleActive(single) => (single.decide(now_ms, &log, effects), &mut single.wait),
            Kind::Shared(shared) => (shared.decide(now_ms, &log), &mut shared.core.wait),
            Kind::KeyShared(keys) => (keys.decide(now_ms, &log), &mut keys.core.wait),
        };
        *wait = match decision {
            Decision::Wait(reason) => Some(reason),
            Decision::Read { .. } | Decision::Replay { .. } => None,
        };
        decision
    }

    /// Passes the result of a read, and appends the deliveries to `out` in sending order.
    ///
    /// `entries` must be in ascending order and exclude markers and entries that are acknowledged at the time
    /// of this call. `next` is the first position that the read did not examine. If that is past the end of a
    /// closed ledger, the caller must move it to the start of the next ledger.
    ///
    /// A forward read continues at `next`. In a replay, requested positions below `next` that are not in
    /// `entries` are dropped, because they were acknowledged or trimmed.
    pub fn offer(
        &mut self,
        read: ReadId,
        entries: &[EntryMeta],
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) -> Offered {
        self.offer_shares(read, entries, None, next, now_ms, out)
    }

    /// Like [`Self::offer`], for Shared consumers that may accept only some messages.
    pub fn offer_shares(
        &mut self,
        read: ReadId,
        entries: &[EntryMeta],
        shares: Option<Shares<'_>>,
        next: Position,
        now_ms: u64,
        out: &mut Vec<Delivery>,
    ) -> Offered {
        debug_assert!(entries.windows(2).all(|pair| pair[0].position < pair[1].position), "entries ascend");
        debug_assert!(entries.last().is_none_or(|last| last.position < next), "next is past the last entry");
        match &mut self.0 {
            Kind::SingleActive(single) => single.offer(read, entries, next, out),
            Kind::Shared(shared) => shared.offer(read, entries, shares, next, now_ms, out),
            Kind::KeyShared(keys) => keys.offer(read, entries, next, now_ms, out),
        }
    }

    /// Reports that a read failed. The next read requests one entry and may start immediately, so the caller
    /// is responsible for backoff.
    pub fn read_failed(&mut self, read: ReadId) {
        self.reader_mut().fail(read);
    }

    /// Cancels the read that `decide` has just returned, because a rate limit forbids it. A later `decide`
    /// requests it again.
    pub fn cancel_read(&mut self) {
        self.reader_mut().cancel();
    }

    /// Records that a whole entry is acknowledged. Returns the released messages if a consumer held the
    /// entry.
    pub fn acked(&mut self, position: Position) -> Option<Released> {
        match &mut self.0 {
            Kind::SingleActive(_) => None,
            Kind::Shared(shared) => shared.acked(position),
            Kind::KeyShared(keys) => keys.acked(position),
        }
    }

    /// Records that part of a batch is acknowledged. `left` messages still count as unacknowledged. Even with 0,
    /// the consumer keeps the entry.
    pub fn acked_partially(&mut self, position: Position, left: u32) -> Option<Released> {
        match &mut self.0 {
            Kind::SingleActive(_) => None,
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => {
                core.acked_partially(position, left)
            }
        }
    }

    /// Records which messages of a batch are unacknowledged, for Shared consumers that hold parts of it.
    pub fn acked_members(&mut self, position: Position, remaining: &[u64]) {
        if let Kind::Shared(shared) = &mut self.0 {
            shared.acked_members(position, remaining);
        }
    }

    /// What a Shared consumer holds of an entry.
    pub fn held(&self, key: ConsumerKey, position: Position) -> Share {
        match &self.0 {
            Kind::Shared(shared) => shared.held(key, position),
            Kind::SingleActive(_) | Kind::KeyShared(_) => Share::Nothing,
        }
    }

    /// Records that all entries below `floor` are acknowledged. Call this whenever the mark-delete position
    /// moves, including by expiry, skip and clear-backlog.
    pub fn acked_below(&mut self, floor: Position) -> Vec<Released> {
        match &mut self.0 {
            Kind::SingleActive(single) => {
                single.reader.skip_to(floor);
                Vec::new()
            }
            Kind::Shared(shared) => shared.acked_below(floor),
            Kind::KeyShared(keys) => keys.acked_below(floor),
        }
    }

    /// Handles a redelivery request for the listed entries, or for all of the consumer's entries. Shared and
    /// Key_Shared redeliver only entries that this consumer holds, and increase their redelivery counts. On
    /// Exclusive and Failover, the active consumer receives everything from `floor` again.
    pub fn redeliver(&mut self, key: ConsumerKey, positions: Option<&[Position]>, floor: Position) {
        match &mut self.0 {
            Kind::SingleActive(single) => single.redeliver(key, floor),
            Kind::Shared(shared) => shared.redeliver(key, positions),
            Kind::KeyShared(keys) => keys.redeliver(key, positions),
        }
    }

    /// Moves the read position to `to`. Shared and Key_Shared skip entries that a consumer holds or that
    /// already wait for replay.
    pub fn rewind(&mut self, to: Position) {
        self.reader_mut().move_to(to);
    }

    /// Handles a seek: drops all per-entry state and continues at `to`. Permits are kept.
    pub fn reset(&mut self, to: Position) {
        match &mut self.0 {
            Kind::SingleActive(single) => single.reader.move_to(to),
            Kind::Shared(shared) => shared.reset(to),
            Kind::KeyShared(keys) => keys.reset(to),
        }
    }

    /// Stops or resumes dispatch for a seek or an unload. After a stop, the result of the read in flight is
    /// ignored.
    pub fn set_fenced(&mut self, fenced: bool) {
        if fenced {
            self.reader_mut().cancel();
        }
        match &mut self.0 {
            Kind::SingleActive(single) => single.fenced = fenced,
            Kind::Shared(shared) => shared.core.fenced = fenced,
            Kind::KeyShared(keys) => keys.core.fenced = fenced,
        }
    }

    /// Messages sent and not acknowledged; 0 on Exclusive and Failover.
    #[must_use]
    pub fn unacked_messages(&self) -> u64 {
        match &self.0 {
            Kind::SingleActive(_) => 0,
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => {
                core.unacked_messages()
            }
        }
    }

    /// The number of entries that are delayed beyond `now_ms`, and the size of the delay index in bytes.
    #[must_use]
    pub fn delayed(&self, now_ms: u64) -> (u64, u64) {
        match &self.0 {
            Kind::SingleActive(_) => (0, 0),
            Kind::Shared(Shared { core, .. }) | Kind::KeyShared(KeyShared { core, .. }) => {
                (core.delayed.not_due(now_ms), core.delayed.size_bytes())
            }
        }
    }

    /// Key_Shared only: how many hashes that moved away from this consumer have finished draining, which
    /// means that it no longer holds unacknowledged entries with them.
    #[must_use]
    pub fn drained_by(&self, key: ConsumerKey) -> u64 {
        match &self.0 {
            Kind::KeyShared(keys) => keys.drained_by(key),
            Kind::SingleActive(_) | Kind::Shared(_) => 0,
        }
    }

    /// Returns the statistics of the subscription and its consumers.
    #[must_use]
    pub fn stats(&self) -> DispatcherStats {
        match &self.0 {
            Kind::SingleActive(single) => single.stats(),
            Kind::Shared(shared) => shared.stats(),
            Kind::KeyShared(keys) => keys.stats(),
        }
    }
}
