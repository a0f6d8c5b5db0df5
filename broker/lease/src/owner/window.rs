//! The state of each decoded, unacknowledged message of a subscription.
//!
//! A message keeps its content only until its first delivery, so leases and delays cost little memory.

use crate::types::{Delivery, MessageId, Receipt, SubscriptionStats};
use bytes::Bytes;
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// No more entries are decoded while the window has this many messages.
const MESSAGES_MAX: usize = 500_000;
/// The same for the size of undelivered messages. It limits the search for a key that is not blocked.
const CONTENT_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    /// An earlier message has the same key.
    Blocked,
    Leased(Mono),
    Deferred(Mono),
}

struct Slot {
    state: State,
    /// The number of deliveries so far.
    attempts: u32,
    size: u32,
    /// The link that last leased the message or extended its lease.
    holder: u64,
    /// With FIFO, the hash of the message's key.
    key: Option<u64>,
    content: Option<Box<Delivery>>,
}

/// A new lease. Without `content`, the message must be read again.
pub(super) struct Lease {
    pub(super) id: MessageId,
    pub(super) attempt: u32,
    pub(super) content: Option<Box<Delivery>>,
}

/// What a poll can still take.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub(super) messages: usize,
    pub(super) bytes: usize,
    /// The first message may exceed `bytes`.
    pub(super) is_first: bool,
}

impl Room {
    pub(super) fn take(&mut self, size: usize) -> bool {
        let fits = self.messages > 0 && (self.is_first || size <= self.bytes);
        if fits {
            *self =
                Self { messages: self.messages - 1, bytes: self.bytes.saturating_sub(size), is_first: false };
        }
        fits
    }
}

#[derive(Default)]
pub(super) struct Window {
    is_fifo: bool,
    slots: BTreeMap<MessageId, Slot>,
    ready: BTreeSet<MessageId>,
    timers: BTreeSet<(Mono, MessageId)>,
    /// The messages of each key in order. Only the first can be ready.
    keys: HashMap<u64, VecDeque<MessageId>>,
    content_bytes: usize,
    /// The highest failed attempt of each entry, until the caller stores it.
    pub(super) failures: BTreeMap<Position, u32>,
    released: u64,
    expired: u64,
}

impl Window {
    pub(super) fn new(is_fifo: bool) -> Self {
        Self { is_fifo, ..Self::default() }
    }

    pub(super) fn ready(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn has_room(&self) -> bool {
        self.slots.len() < MESSAGES_MAX && self.content_bytes < CONTENT_BYTES_MAX
    }

    pub(super) fn first(&self) -> Option<MessageId> {
        self.slots.keys().next().copied()
    }

    /// When the next lease or delay ends.
    pub(super) fn next_timer(&self) -> Option<Mono> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Adds a message whose receipt has the number of earlier attempts.
    pub(super) fn insert(&mut self, mut delivery: Delivery) {
        let (Receipt { id, attempt, .. }, size) = (delivery.receipt, delivery.message.size());
        if self.slots.contains_key(&id) {
            return;
        }
        let hash = |key| BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let key = delivery.message.key.as_ref().filter(|_| self.is_fifo).map(hash);
        if let Some(queue) = key.map(|key| self.keys.entry(key).or_default()) {
            if !queue.is_empty() {
                // A slice would keep its whole batch or read allocated while the key is blocked.
                delivery.message.payload = Bytes::copy_from_slice(&delivery.message.payload);
            }
            queue.push_back(id);
        }
        self.content_bytes += size;
        let content = Some(Box::new(delivery));
        self.slots.insert(
            id,
            Slot { state: State::Blocked, attempts: attempt, size: size as u32, holder: 0, key, content },
        );
        self.set(id, State::Ready);
    }

    /// Changes a message's state. It becomes blocked instead of ready unless it is the first of its key.
    fn set(&mut self, id: MessageId, state: State) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        let is_behind =
            || slot.key.and_then(|key| self.keys.get(&key)?.front()).is_some_and(|first| *first != id);
        let state = if state == State::Ready && is_behind() { State::Blocked } else { state };
        match std::mem::replace(&mut slot.state, state) {
            State::Ready => self.ready.remove(&id),
            State::Leased(until) | State::Deferred(until) => self.timers.remove(&(until, id)),
            State::Blocked => false,
        };
        match state {
            State::Ready => self.ready.insert(id),
            State::Leased(until) | State::Deferred(until) => self.timers.insert((until, id)),
            State::Blocked => false,
        };
    }

    fn is_blocked(&self, id: &MessageId) -> bool {
        self.slots.get(id).is_some_and(|slot| slot.state == State::Blocked)
    }

    /// Leases the first ready messages, each with the messages that only it blocks.
    pub(super) fn lease(&mut self, holder: u64, mut room: Room, until: Mono) -> Vec<Lease> {
        let (mut leases, mut follower) = (Vec::new(), None);
        while let Some((id, rank)) = follower.or_else(|| Some((*self.ready.first()?, 0)))
            && let Some(slot) = self.slots.get_mut(&id).filter(|slot| room.take(slot.size as usize))
        {
            (slot.attempts, slot.holder) = (slot.attempts.saturating_add(1), holder);
            self.content_bytes -= slot.content.as_ref().map_or(0, |_| slot.size as usize);
            leases.push(Lease { id, attempt: slot.attempts, content: slot.content.take() });
            let next = slot.key.and_then(|key| self.keys.get(&key)?.get(rank + 1).copied());
            follower = next.filter(|next| self.is_blocked(next)).map(|next| (next, rank + 1));
            self.set(id, State::Leased(until));
        }
        leases
    }

    /// Removes a message, and returns whether the window had it.
    pub(super) fn remove(&mut self, id: MessageId) -> bool {
        self.set(id, State::Blocked);
        let Some(slot) = self.slots.remove(&id) else { return false };
        self.content_bytes -= slot.content.map_or(0, |_| slot.size as usize);
        let Some((key, queue)) = slot.key.and_then(|key| Some((key, self.keys.get_mut(&key)?))) else {
            return true;
        };
        if let Some(rank) = queue.iter().position(|other| *other == id) {
            queue.remove(rank);
        }
        match queue.front().copied() {
            Some(next) if self.is_blocked(&next) => self.set(next, State::Ready),
            Some(_) => {}
            None => drop(self.keys.remove(&key)),
        }
        true
    }

    /// The message's state, if the receipt is that of its latest delivery.
    fn state(&self, receipt: Receipt) -> Option<State> {
        self.slots.get(&receipt.id).filter(|slot| slot.attempts == receipt.attempt).map(|slot| slot.state)
    }

    /// Moves the end of a lease. Returns `false` if it has ended.
    pub(super) fn extend(&mut self, holder: u64, receipt: Receipt, until: Mono) -> bool {
        let Some(State::Leased(_)) = self.state(receipt) else { return false };
        self.slots.entry(receipt.id).and_modify(|slot| slot.holder = holder);
        self.set(receipt.id, State::Leased(until));
        true
    }

    /// Makes the leases of a link end at `until` at the latest.
    pub(super) fn shorten(&mut self, holder: u64, until: Mono) {
        let is_longer =
            |slot: &Slot| slot.holder == holder && matches!(slot.state, State::Leased(end) if end > until);
        let ids: Vec<_> = self.slots.iter().filter(|(_, slot)| is_longer(slot)).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.set(id, State::Leased(until)));
    }

    /// Sets the time of the next delivery. Returns `false` if that has happened, or the message is acknowledged.
    pub(super) fn release(&mut self, receipt: Receipt, until: Mono) -> bool {
        let Some(state) = self.state(receipt) else { return false };
        if let State::Leased(_) = state {
            self.released += 1;
            self.count_failure(receipt.id, receipt.attempt);
        }
        self.set(receipt.id, State::Deferred(until));
        true
    }

    /// Undoes a lease.
    pub(super) fn restore(&mut self, id: MessageId, attempt: u32) {
        let is_current =
            |slot: &&mut Slot| slot.attempts == attempt && matches!(slot.state, State::Leased(_));
        if let Some(slot) = self.slots.get_mut(&id).filter(is_current) {
            slot.attempts -= 1;
            self.set(id, State::Ready);
        }
    }

    fn count_failure(&mut self, (position, _): MessageId, attempt: u32) {
        let highest = self.failures.entry(position).or_default();
        *highest = attempt.max(*highest);
    }

    /// Ends the leases and delays that are due.
    pub(super) fn expire(&mut self, now: Mono) {
        while let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= now) {
            if let Some(&Slot { state: State::Leased(_), attempts, .. }) = self.slots.get(&id) {
                self.expired += 1;
                self.count_failure(id, attempts);
            }
            self.set(id, State::Ready);
        }
    }

    /// The counts of messages, and the number of their entries.
    pub(super) fn stats(&self) -> (SubscriptionStats, u64) {
        let mut stats =
            SubscriptionStats { released: self.released, expired: self.expired, ..Default::default() };
        let (mut entries, mut last) = (0, None);
        for ((position, _), slot) in &self.slots {
            entries += u64::from(last.replace(position) != Some(position));
            match slot.state {
                State::Ready | State::Blocked => stats.depth += 1,
                State::Leased(_) => stats.in_flight += 1,
                State::Deferred(_) => stats.deferred += 1,
            }
        }
        (stats, entries)
    }
}
