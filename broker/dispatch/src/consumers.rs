//! The consumers of a Shared or Key_Shared subscription: permits, limits on unacknowledged messages, and
//! round-robin order.
//!
//! Each consumer occupies a slot, so that a pending acknowledgement can refer to it in four bytes. A slot is
//! reused only after all entries of its previous consumer were removed. `available` is updated on every
//! change, so that per-entry checks need no scan.

use std::collections::HashMap;

use crate::types::{ConsumerKey, ConsumerSpec, ConsumerStats, EntryMeta, WaitReason};

/// Index of a consumer within its subscription.
pub(crate) type Slot = u32;

pub(crate) struct Consumer {
    pub(crate) spec: ConsumerSpec,
    permits: i64,
    parked: u64,
    unacked: u64,
    blocked: bool,
    writable: bool,
    available: bool,
    sent_entries: u64,
    sent_messages: u64,
    sent_bytes: u64,
    redelivered_messages: u64,
}

impl Consumer {
    pub(crate) fn stats(&self) -> ConsumerStats {
        ConsumerStats {
            key: self.spec.key,
            name: self.spec.name.clone(),
            permits: self.permits,
            parked_permits: self.parked,
            unacked_messages: self.unacked,
            blocked_on_unacked: self.blocked,
            writable: self.writable,
            active: true,
            sent_entries: self.sent_entries,
            sent_messages: self.sent_messages,
            sent_bytes: self.sent_bytes,
            redelivered_messages: self.redelivered_messages,
            hash_ranges: Vec::new(),
        }
    }
}

pub(crate) struct Consumers {
    slots: Vec<Option<Consumer>>,
    by_key: HashMap<ConsumerKey, Slot>,
    /// The consumers' slots, sorted by priority and then by the order of joining.
    order: Vec<Slot>,
    available: usize,
    unacked_max: u64,
    turn_entries: u32,
    /// The current consumer of the round robin, and how many more entries it may receive before the next
    /// consumer is selected.
    turn: Option<(Slot, u32)>,
    /// Index into `order` of the consumer that the round robin selected last.
    last: usize,
}

impl Consumers {
    pub(crate) fn new(unacked_max: u32, turn_entries: u32) -> Self {
        Self {
            slots: Vec::new(),
            by_key: HashMap::new(),
            order: Vec::new(),
            available: 0,
            unacked_max: if unacked_max == 0 { u64::MAX } else { u64::from(unacked_max) },
            turn_entries: turn_entries.max(1),
            turn: None,
            last: usize::MAX,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(crate) fn slot_of(&self, key: ConsumerKey) -> Option<Slot> {
        self.by_key.get(&key).copied()
    }

    /// The consumer with index `slot`, which must be in use.
    pub(crate) fn at(&self, slot: Slot) -> &Consumer {
        self.slots[slot as usize].as_ref().expect("slots named by pending entries and selectors are occupied")
    }

    /// The consumers' slots in the order in which they are served: by priority, then by the order of joining.
    pub(crate) fn order(&self) -> &[Slot] {
        &self.order
    }

    pub(crate) fn add(&mut self, spec: ConsumerSpec) -> Slot {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if slot == self.slots.len() {
            self.slots.push(None);
        }
        let priority = spec.priority;
        let key = spec.key;
        self.slots[slot] = Some(Consumer {
            spec,
            permits: 0,
            parked: 0,
            unacked: 0,
            blocked: false,
            writable: true,
            available: false,
            sent_entries: 0,
            sent_messages: 0,
            sent_bytes: 0,
            redelivered_messages: 0,
        });
        let slot = slot as Slot;
        self.by_key.insert(key, slot);
        let place = self.order.partition_point(|other| self.at(*other).spec.priority <= priority);
        self.order.insert(place, slot);
        slot
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        let Some(consumer) = self.slots[slot as usize].take() else { return };
        self.by_key.remove(&consumer.spec.key);
        self.order.retain(|other| *other != slot);
        self.available -= usize::from(consumer.available);
        self.turn = None;
    }

    /// Applies `how` to a consumer, and re-evaluates whether the consumer can receive entries.
    fn change(&mut self, slot: Slot, how: impl FnOnce(&mut Consumer)) {
        let Some(consumer) = self.slots[slot as usize].as_mut() else { return };
        let before = consumer.available;
        how(consumer);
        consumer.available = consumer.permits > 0 && consumer.writable && !consumer.blocked;
        match (before, consumer.available) {
            (false, true) => self.available += 1,
            (true, false) => self.available -= 1,
            _ => {}
        }
    }

    pub(crate) fn flow(&mut self, slot: Slot, permits: u32) {
        self.change(slot, |consumer| {
            if consumer.blocked {
                consumer.parked += u64::from(permits);
            } else {
                consumer.permits += i64::from(permits);
            }
        });
    }

    pub(crate) fn set_writable(&mut self, slot: Slot, writable: bool) {
        self.change(slot, |consumer| consumer.writable = writable);
    }

    /// Updates the permits and counters of the consumer in `slot` for an entry that was sent to it.
    pub(crate) fn sent(&mut self, slot: Slot, entry: &EntryMeta, redelivery_count: u32) {
        let unacked_max = self.unacked_max;
        self.change(slot, |consumer| {
            let messages = u64::from(entry.messages);
            consumer.permits -= consumer.spec.permits_for(entry);
            consumer.unacked += messages;
            consumer.blocked = consumer.unacked >= unacked_max;
            consumer.sent_entries += 1;
            consumer.sent_messages += messages;
            consumer.sent_bytes += u64::from(entry.size_bytes);
            if redelivery_count > 0 {
                consumer.redelivered_messages += messages;
            }
        });
    }

    /// Lowers the unacknowledged count of the consumer in `slot`. At half its limit a blocked consumer is
    /// unblocked, and the permits that it sent while blocked become available.
    pub(crate) fn released(&mut self, slot: Slot, messages: u32) {
        let unblock_at = self.unacked_max / 2;
        self.change(slot, |consumer| {
            consumer.unacked = consumer.unacked.saturating_sub(u64::from(messages));
            if consumer.blocked && consumer.unacked <= unblock_at {
                consumer.blocked = false;
                consumer.permits =
                    consumer.permits.saturating_add_unsigned(std::mem::take(&mut consumer.parked));
            }
        });
    }

    /// Sets the limit on each consumer's unacknowledged messages. 0 means no limit.
    pub(crate) fn set_unacked_max(&mut self, unacked_max: u32) {
        self.unacked_max = if unacked_max == 0 { u64::MAX } else { u64::from(unacked_max) };
        let unacked_max = self.unacked_max;
        for slot in self.order.clone() {
            self.change(slot, |consumer| {
                let was = std::mem::replace(&mut consumer.blocked, consumer.unacked >= unacked_max);
                if was && !consumer.blocked {
                    consumer.permits =
                        consumer.permits.saturating_add_unsigned(std::mem::take(&mut consumer.parked));
                }
            });
        }
    }

    pub(crate) fn is_available(&self, slot: Slot) -> bool {
        self.slots.get(slot as usize).and_then(Option::as_ref).is_some_and(|consumer| consumer.available)
    }

    pub(crate) fn any_available(&self) -> bool {
        self.available > 0
    }

    pub(crate) fn permits(&self, slot: Slot) -> u64 {
        u64::try_from(self.at(slot).permits).unwrap_or(0)
    }

    /// The sum of the permits of all consumers that can receive entries now.
    pub(crate) fn total_permits(&self) -> u64 {
        if self.available == 0 {
            return 0;
        }
        self.order.iter().filter(|slot| self.is_available(**slot)).map(|slot| self.permits(*slot)).sum()
    }

    /// The wait reason when no consumer is available.
    pub(crate) fn unavailable_reason(&self) -> WaitReason {
        let all = || self.order.iter().map(|slot| self.at(*slot));
        if all().any(|c| c.permits > 0 && !c.blocked && !c.writable) {
            WaitReason::ConsumersNotWritable
        } else if all().any(|c| c.blocked) {
            WaitReason::ConsumerUnackedLimit
        } else {
            WaitReason::NoPermits
        }
    }

    /// Ends the current round-robin turn, so that the next entry goes to the next consumer.
    pub(crate) fn end_turn(&mut self) {
        self.turn = None;
    }

    /// Selects the consumer for the next entry, round-robin within the highest priority level that has an
    /// available consumer which `accepts` the entry.
    pub(crate) fn pick(&mut self, accepts: impl Fn(Slot, ConsumerKey) -> bool) -> Option<Slot> {
        let can_take = |slot| self.is_available(slot) && accepts(slot, self.at(slot).spec.key);
        if let Some((slot, left @ 1..)) = self.turn
            && can_take(slot)
        {
            self.turn = Some((slot, left - 1));
            return Some(slot);
        }
        if self.available == 0 {
            return None;
        }
        let first = self.order.iter().position(|slot| can_take(*slot))?;
        let priority = self.at(self.order[first]).spec.priority;
        let end = self.order.partition_point(|slot| self.at(*slot).spec.priority <= priority);
        let after = self.last.wrapping_add(1);
        let next = (after..end).find(|at| *at >= first && can_take(self.order[*at])).unwrap_or(first);
        self.last = next;
        let slot = self.order[next];
        self.turn = Some((slot, self.turn_entries - 1));
        Some(slot)
    }
}
