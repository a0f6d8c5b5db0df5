//! State that Shared and Key_Shared have in common: pending acknowledgements, redelivery counts, and limits
//! on unacknowledged messages. A consumer *holds* an entry from its delivery until it is acknowledged,
//! redelivery is requested, or the consumer leaves.
//!
//! Invariants: a position is in `pending` exactly while one consumer holds it, and it is then in no replay
//! set. The messages in `pending`, and in the parts of batches that `selective` tracks, add up to the sum of the
//! consumers' unacknowledged counts.

use std::collections::BTreeMap;

use geminga_common::ids::Position;

use crate::consumers::{Consumers, Slot};
use crate::delayed::DelayedTracker;
use crate::position_map::PositionMap;
use crate::reader::Reader;
use crate::types::{
    AddError, ConsumerKey, ConsumerSpec, Delivery, DispatchConfig, DispatcherStats, EntryMeta, LogView,
    Released, WaitReason,
};

/// An entry that was delivered to a consumer and is not yet acknowledged.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PendingAck {
    pub(crate) slot: Slot,
    pub(crate) messages: u32,
    /// The full hash of the entry's key. Its hash slot is not stored, because that depends on the Key_Shared
    /// mode.
    pub(crate) hash: u32,
}

pub(crate) struct MultiConsumer {
    pub(crate) config: DispatchConfig,
    pub(crate) consumers: Consumers,
    pub(crate) pending: PositionMap<PendingAck>,
    /// How often redelivery of each entry was requested. Entries with a count of 0 are absent.
    pub(crate) redelivery_counts: PositionMap<u32>,
    pub(crate) delayed: DelayedTracker,
    pub(crate) reader: Reader,
    unacked: u64,
    blocked: bool,
    pub(crate) fenced: bool,
    pub(crate) wait: Option<WaitReason>,
}

impl MultiConsumer {
    pub(crate) fn new(config: DispatchConfig, floor: Position) -> Self {
        Self {
            consumers: Consumers::new(
                config.unacked_messages_per_consumer_max,
                config.round_robin_entries_max,
            ),
            pending: PositionMap::new(),
            redelivery_counts: PositionMap::new(),
            delayed: DelayedTracker::default(),
            reader: Reader::new(floor, &config),
            config,
            unacked: 0,
            blocked: false,
            fenced: false,
            wait: None,
        }
    }

    pub(crate) fn unacked_messages(&self) -> u64 {
        self.unacked
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked
    }

    pub(crate) fn add(&mut self, spec: ConsumerSpec) -> Result<Slot, AddError> {
        if self.consumers.slot_of(spec.key).is_some() {
            return Err(AddError::AlreadyAttached { key: spec.key });
        }
        Ok(self.consumers.add(spec))
    }

    /// Returns why no read can start: the subscription is fenced, has no consumer, or has a read in flight.
    /// Unless it is fenced or has no consumer, this also moves the read position up to the floor.
    pub(crate) fn not_ready_reason(&mut self, log: &LogView) -> Option<WaitReason> {
        if self.fenced {
            return Some(WaitReason::Fenced);
        }
        if self.consumers.is_empty() {
            return Some(WaitReason::NoConsumer);
        }
        self.reader.skip_to(log.floor);
        self.reader.is_busy().then_some(WaitReason::ReadPending)
    }

    /// The wait reason when there is nothing to read or replay.
    pub(crate) fn idle_reason(&self) -> WaitReason {
        self.delayed.first_ms().map_or(WaitReason::CaughtUp, WaitReason::DelayedUntil)
    }

    /// The wait reason if there are entries to send but no consumer may receive any.
    pub(crate) fn no_capacity_reason(&self) -> Option<WaitReason> {
        if self.blocked {
            return Some(WaitReason::SubscriptionUnackedLimit);
        }
        (!self.consumers.any_available()).then(|| self.consumers.unavailable_reason())
    }

    /// Removes and returns a delayed entry that may be sent now, with the hash of its key.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<(Position, u32)> {
        self.delayed.pop_due(if self.config.delayed_delivery { now_ms } else { u64::MAX })
    }

    pub(crate) fn delayed_full(&self) -> Option<WaitReason> {
        let full = self.delayed.len() >= self.config.delayed_entries_max;
        self.delayed.first_ms().filter(|_| full).map(WaitReason::DelayedTrackerFull)
    }

    /// Adds the entry to the delayed-message tracker if its delivery time has not come. Returns true if it
    /// did.
    pub(crate) fn delay(&mut self, entry: &EntryMeta, now_ms: u64) -> bool {
        match entry.deliver_at_ms {
            Some(due_ms) if due_ms > now_ms && self.config.delayed_delivery => {
                self.delayed.push(due_ms, entry.position, entry.sticky_hash);
                true
            }
            _ => false,
        }
    }

    /// Delivers the entry to the consumer in `slot`.
    pub(crate) fn deliver(&mut self, slot: Slot, index: usize, entry: &EntryMeta, out: &mut Vec<Delivery>) {
        let held = PendingAck { slot, messages: entry.messages, hash: entry.sticky_hash };
        let before = self.pending.insert(entry.position, held);
        debug_assert!(before.is_none(), "{} has one holder", entry.position);
        self.send(slot, index, entry, out);
    }

    /// Adds a delivery to `out` and counts it, without recording its holder.
    pub(crate) fn send(&mut self, slot: Slot, index: usize, entry: &EntryMeta, out: &mut Vec<Delivery>) {
        let redelivery_count = self.redelivery_counts.get(entry.position).unwrap_or(0);
        self.consumers.sent(slot, entry, redelivery_count);
        self.reader.record_batch_size(entry.messages);
        self.unacked += u64::from(entry.messages);
        let limit = u64::from(self.config.unacked_messages_per_subscription_max);
        self.blocked |= limit > 0 && self.unacked >= limit;
        out.push(Delivery {
            index: index as u32,
            consumer: self.consumers.at(slot).spec.key,
            redelivery_count,
        });
    }

    /// Subtracts messages from the unacknowledged counts of the consumer and the subscription.
    pub(crate) fn release(&mut self, slot: Slot, messages: u32) -> Released {
        self.consumers.released(slot, messages);
        self.unacked = self.unacked.saturating_sub(u64::from(messages));
        let limit = u64::from(self.config.unacked_messages_per_subscription_max);
        self.blocked &= self.unacked > limit / 2;
        Released { consumer: self.consumers.at(slot).spec.key, messages }
    }

    /// Sets the limits on unacknowledged messages. 0 means no limit.
    pub(crate) fn set_unacked_limits(&mut self, per_consumer: u32, per_subscription: u32) {
        self.config.unacked_messages_per_consumer_max = per_consumer;
        self.config.unacked_messages_per_subscription_max = per_subscription;
        self.consumers.set_unacked_max(per_consumer);
        self.blocked = per_subscription > 0 && self.unacked >= u64::from(per_subscription);
    }

    /// Removes the state of an acknowledged entry. The caller must pass the result to `release`.
    pub(crate) fn take_acked(&mut self, position: Position) -> Option<PendingAck> {
        self.redelivery_counts.remove(position);
        self.delayed.acked(position);
        self.pending.remove(position)
    }

    /// Records that part of a batch was acknowledged, and that `left` messages remain unacknowledged.
    pub(crate) fn acked_partially(&mut self, position: Position, left: u32) -> Option<Released> {
        let held = self.pending.get_mut(position)?;
        let gone = held.messages.checked_sub(left).filter(|gone| *gone > 0)?;
        held.messages = left;
        let slot = held.slot;
        Some(self.release(slot, gone))
    }

    /// Records that all entries below `floor` are acknowledged, and calls `each` for those that were
    /// delivered and unacknowledged. Returns the number of messages released for each consumer.
    pub(crate) fn acked_below(
        &mut self,
        floor: Position,
        mut each: impl FnMut(&PendingAck),
    ) -> Vec<Released> {
        let mut by_slot: BTreeMap<Slot, u32> = BTreeMap::new();
        self.pending.drain_below(floor, |_, held| {
            each(&held);
            let messages = by_slot.entry(held.slot).or_default();
            *messages = messages.saturating_add(held.messages);
        });
        self.redelivery_counts.drain_below(floor, |_, _| {});
        self.delayed.acked_below(floor);
        self.reader.skip_to(floor);
        by_slot.into_iter().map(|(slot, messages)| self.release(slot, messages)).collect()
    }

    /// Removes the listed entries, or all entries, that the consumer `key` holds, and increases their
    /// redelivery counts. Entries that it does not hold are ignored.
    pub(crate) fn take_redelivered(
        &mut self,
        key: ConsumerKey,
        positions: Option<&[Position]>,
    ) -> Vec<(Position, PendingAck)> {
        let Some(slot) = self.consumers.slot_of(key) else { return Vec::new() };
        let taken = match positions {
            None => self.pending.extract(|held| held.slot == slot),
            Some(positions) => positions
                .iter()
                .filter_map(|&position| {
                    self.pending.get(position).filter(|held| held.slot == slot)?;
                    self.pending.remove(position).map(|held| (position, held))
                })
                .collect(),
        };
        for &(position, held) in &taken {
            self.release(slot, held.messages);
            self.count_redelivery(position);
        }
        taken
    }

    pub(crate) fn count_redelivery(&mut self, position: Position) {
        let count = self.redelivery_counts.get(position).unwrap_or(0);
        self.redelivery_counts.insert(position, count.saturating_add(1));
    }

    /// Removes a consumer and returns the entries it held, without increasing their redelivery counts.
    pub(crate) fn remove_consumer(&mut self, slot: Slot) -> Vec<(Position, PendingAck)> {
        let taken = self.pending.extract(|held| held.slot == slot);
        for &(_, held) in &taken {
            self.release(slot, held.messages);
        }
        self.consumers.remove(slot);
        // A replay in flight could deliver later entries of a key or chunked message before the earlier
        // entries that this consumer held.
        self.reader.cancel_replay();
        taken
    }

    /// Drops all per-entry state, for a seek.
    pub(crate) fn reset(&mut self, to: Position) {
        for (_, held) in self.pending.extract(|_| true) {
            self.release(held.slot, held.messages);
        }
        self.redelivery_counts.clear();
        self.delayed.clear();
        self.reader.move_to(to);
    }

    pub(crate) fn stats(&self, replay_entries: u64) -> DispatcherStats {
        DispatcherStats {
            read_position: self.reader.position(),
            replay_entries,
            delayed_entries: self.delayed.len() as u64,
            unacked_messages: self.unacked,
            blocked_on_unacked: self.blocked,
            wait: self.wait,
            draining: Vec::new(),
            draining_cleared_total: 0,
            consumers: self.consumers.order().iter().map(|slot| self.consumers.at(*slot).stats()).collect(),
        }
    }
}

/// Calls `gone` for every position below `next` that a read requested but did not return, because it was
/// acknowledged or trimmed in the meantime. Both lists must be in ascending order.
pub(crate) fn for_each_missing(
    asked: &[Position],
    offered: &[EntryMeta],
    next: Position,
    mut gone: impl FnMut(Position),
) {
    let mut offered = offered.iter().map(|entry| entry.position).peekable();
    for &position in asked.iter().take_while(|position| **position < next) {
        while offered.next_if(|seen| *seen < position).is_some() {}
        if offered.peek() != Some(&position) {
            gone(position);
        }
    }
}
