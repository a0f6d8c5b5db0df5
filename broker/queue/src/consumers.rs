//! The consumers and polls of a queue. Consumers take turns within their credit. Polls come after them, in order of
//! arrival, and each takes as much as it can.

use crate::attempts::Attempts;
use crate::types::{ConsumerId, Demand, NEVER, Policy, Sink, Stats};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(crate) struct Consumer<S> {
    sink: S,
    demand: Demand,
    joined: u64,
    served: u64,
}

pub(crate) struct Poll<S> {
    id: ConsumerId,
    pub(crate) sink: S,
    demand: Demand,
    until_ms: u64,
    pub(crate) has_messages: bool,
}

/// The consumers and polls of a queue.
pub struct Consumers<S> {
    all: BTreeMap<ConsumerId, Consumer<S>>,
    /// Those that may get a message, in the order in which they do.
    available: BTreeSet<(Reverse<i64>, u64, ConsumerId)>,
    is_single_active: bool,
    activates_by_priority: bool,
    /// The single active consumer. `None` while one waits to take over.
    active: Option<ConsumerId>,
    /// The consumer that was active, while another waits to take over.
    outranked: Option<ConsumerId>,
    /// The consumers whose credit ends as soon as no message is left for them.
    draining: Vec<ConsumerId>,
    /// A logical time.
    now: u64,
    pub(crate) polls: VecDeque<Poll<S>>,
    /// No poll's wait ends earlier.
    pub(crate) polls_until_ms: u64,
}

impl<S> Consumers<S> {
    pub(crate) fn new(policy: &Policy) -> Self {
        Self {
            all: BTreeMap::new(),
            available: BTreeSet::new(),
            is_single_active: policy.single_active,
            activates_by_priority: policy.single_active && policy.activates_by_priority,
            active: None,
            outranked: None,
            draining: Vec::new(),
            now: 0,
            polls: VecDeque::new(),
            polls_until_ms: NEVER,
        }
    }

    /// The consumers by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (ConsumerId, &S)> {
        self.all.iter().map(|(id, it)| (*id, &it.sink))
    }

    /// The sink of a consumer.
    pub fn get_mut(&mut self, id: ConsumerId) -> Option<&mut S> {
        self.all.get_mut(&id).map(|it| &mut it.sink)
    }

    /// Whether a consumer or a poll can take a message.
    #[must_use]
    pub fn has_demand(&self) -> bool {
        self.has_credit() || !self.polls.is_empty()
    }

    pub(crate) fn has_credit(&self) -> bool {
        !self.available.is_empty()
    }

    fn update(&mut self, id: ConsumerId, change: impl FnOnce(&mut Consumer<S>)) {
        let Some(it) = self.all.get_mut(&id) else { return };
        let key = |it: &Consumer<S>| (Reverse(it.demand.priority), it.served, id);
        let before = key(it);
        change(it);
        let is_available = it.demand.messages > 0
            && it.demand.bytes > 0
            && (!self.is_single_active || self.active == Some(id));
        if !is_available || key(it) != before {
            self.available.remove(&before);
        }
        if is_available {
            self.available.insert(key(it));
        }
    }

    /// Adds a consumer.
    pub fn add(&mut self, id: ConsumerId, demand: Demand, sink: S) {
        self.now += 1;
        self.all.insert(id, Consumer { sink, demand, joined: self.now, served: self.now });
        let is_outranked = |active: &mut ConsumerId| self.all[&*active].demand.priority < demand.priority;
        if self.all.len() == 1 {
            self.active = Some(id);
        } else if self.activates_by_priority
            && let Some(outranked) = self.active.take_if(is_outranked)
        {
            self.outranked = Some(outranked);
            self.update(outranked, |_| {});
        }
        self.update(id, |_| {});
    }

    fn first_in_rank(&self) -> Option<ConsumerId> {
        let rank =
            |it: &Consumer<S>| (Reverse(self.activates_by_priority.then_some(it.demand.priority)), it.joined);
        self.all.iter().min_by_key(|(_, it)| rank(it)).map(|(id, _)| *id)
    }

    /// Activates the next consumer, unless one is active.
    pub(crate) fn finish_takeover(&mut self) {
        if self.active.is_none() {
            self.outranked = None;
            self.active = self.first_in_rank();
            self.active.into_iter().for_each(|id| self.update(id, |_| {}));
        }
    }

    /// Adds to a consumer's credit.
    pub fn credit(&mut self, id: ConsumerId, messages: u32, bytes: i64) {
        self.update(id, |Consumer { demand, .. }| {
            demand.messages = demand.messages.saturating_add(messages);
            demand.bytes += bytes;
        });
    }

    /// Takes back a consumer's credit for messages: at once, or when no message is left for it. Its sink learns of that.
    pub fn drain(&mut self, id: ConsumerId, at_once: bool) {
        if at_once {
            self.update(id, |consumer| consumer.demand.messages = 0);
        }
        self.draining.push(id);
    }

    /// Ends the drains that have no credit left. If `is_settled`, it also ends those that wait for nothing else.
    pub(crate) fn end_drains(&mut self, stats: &Stats, is_settled: bool)
    where
        S: Sink,
    {
        for id in std::mem::take(&mut self.draining) {
            let Some(Consumer { demand, .. }) = self.all.get(&id) else { continue };
            let waits_for_bytes = demand.bytes <= 0 && stats.ready > 0;
            if demand.messages > 0 && (!is_settled || waits_for_bytes) {
                self.draining.push(id);
                continue;
            }
            self.update(id, |consumer| {
                consumer.demand.messages = 0;
                consumer.sink.end(stats, None);
            });
        }
    }

    pub(crate) fn has_drains(&self) -> bool {
        !self.draining.is_empty()
    }

    /// Adds a poll, which ends with its first messages or at `until_ms`. It takes one even without credit.
    pub fn poll(&mut self, id: ConsumerId, demand: Demand, until_ms: u64, sink: S) {
        self.polls_until_ms = self.polls_until_ms.min(until_ms);
        self.polls.push_back(Poll { id, sink, demand, until_ms, has_messages: false });
    }

    /// Removes a poll without ending it.
    pub fn cancel_poll(&mut self, id: ConsumerId) -> Option<S> {
        Some(self.polls.remove(self.polls.iter().position(|it| it.id == id)?)?.sink)
    }

    /// Removes consumers and polls. Their holders keep their deliveries.
    pub fn remove(&mut self, is_removed: impl Fn(ConsumerId) -> bool) {
        self.polls.retain(|it| !is_removed(it.id));
        self.all.retain(|id, _| !is_removed(*id));
        self.available.retain(|(_, _, id)| !is_removed(*id));
        let is_unchallenged = self.outranked.is_some() && self.outranked == self.first_in_rank();
        if self.active.take_if(|id| is_removed(*id)).is_some() || is_unchallenged {
            self.finish_takeover();
        }
    }

    /// The holder, lease and sink that the next message goes to.
    pub(crate) fn next(&mut self) -> Option<(u64, Option<u64>, &mut S)> {
        match self.available.first() {
            Some((_, _, id)) => self.all.get_mut(id).map(|it| (id.0, it.demand.lease_ms, &mut it.sink)),
            None => self.polls.front_mut().map(|it| (it.id.0, it.demand.lease_ms, &mut it.sink)),
        }
    }

    /// Charges a message to [`Self::next`].
    pub(crate) fn charge(&mut self, bytes: usize) {
        self.now += 1;
        let now = self.now;
        let less = |it: Demand| Demand {
            messages: it.messages.saturating_sub(1),
            bytes: it.bytes - bytes as i64,
            ..it
        };
        if let Some(&(_, _, id)) = self.available.first() {
            self.update(id, |it| (it.demand, it.served) = (less(it.demand), now));
        } else if let Some(it) = self.polls.front_mut() {
            it.demand = less(it.demand);
            it.has_messages = true;
        }
    }

    /// Whether the next message would go to a poll that already has some.
    pub(crate) fn is_filling(&self) -> bool {
        !self.has_credit() && self.polls.front().is_some_and(|it| it.has_messages)
    }

    /// Removes the first poll if it has messages, and cannot take the one with this index and size.
    pub(crate) fn take_full(&mut self, next: Option<(u64, i64)>, attempts: &Attempts) -> Option<Poll<S>>
    where
        S: Sink,
    {
        let takes = |it: &Poll<S>, (index, bytes)| {
            it.sink
                .takes(index, attempts.next(index))
                .unwrap_or(it.demand.messages > 0 && it.demand.bytes >= bytes)
        };
        self.polls.pop_front_if(|it| it.has_messages && !next.is_some_and(|next| takes(it, next)))
    }

    /// Removes the polls whose wait is over.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> VecDeque<Poll<S>> {
        let mut due = VecDeque::new();
        if self.polls_until_ms <= now_ms {
            (due, self.polls) = self.polls.drain(..).partition(|it| it.until_ms <= now_ms);
            self.polls_until_ms = self.polls.iter().map(|it| it.until_ms).fold(NEVER, u64::min);
        }
        due
    }
}
