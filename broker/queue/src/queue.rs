//! A work queue. Each inserted message is in a lane of the backlog, behind an earlier message of its key, held,
//! deferred, or with the sink of dead letters.

use crate::attempts::{Attempts, Rank, Tracked};
use crate::backlog::{Backlog, Lane, OVERHEAD};
use crate::consumers::Consumers;
use crate::injected_bugs::{InjectedBug, active};
use crate::keys::Keys;
use crate::types::*;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The most messages that one [`Queue::advance`] handles.
const STEPS_MAX: usize = 4096;
const WANTED_MAX: usize = 1000;
const REJECTED: Lane = Lane::Dying(DeathReason::Rejected);
/// Dead letters can pass those that their target refuses, until this much is with the sink.
const DEAD_LETTERS_BYTES_MAX: usize = 4 << 20;
/// With weighted priorities, delivery starts when this much is scanned, and the scan continues beside it.
const WEIGHTED_SCAN_BYTES: u64 = 64 << 20;

/// A work queue. After any change, the host calls [`Self::advance`] and meets its need, until that takes time. It then
/// calls [`Self::end_polls`].
pub struct Queue<S: Sink> {
    /// The consumers and polls.
    pub consumers: Consumers<S>,
    /// The host updates this before [`Self::advance`].
    pub supply: Supply,
    /// The host applies and clears these.
    pub changes: Changes,
    /// For the messages that arrived before each of these ascending times, the value that replaces [`Policy::ttl_ms`].
    pub earlier_ttls: Vec<(u64, u64)>,
    policy: Policy,
    backlog: Backlog<S::Content>,
    attempts: Attempts,
    keys: Keys,
    dead_letters: Option<DeadLetterSink<S::Content>>,
    /// The messages that `dead_letters` is storing, with their sizes.
    leaving: BTreeMap<u64, usize>,
    leaving_bytes: usize,
    /// The messages that wait for dead-lettering, in the order of their rejection. Some may have left their lane.
    rejected: VecDeque<u64>,
    /// The first ready message. Its attributes outlast its content in the cache.
    head: Option<(u64, Attributes)>,
    expiry_ms: u64,
    /// The first message of the key that a poll is being filled with, and how many of that key it has.
    run: Option<(u64, usize)>,
    wanted: Option<Lane>,
    purged_below: u64,
    /// Whether a delayed message was inserted since the last [`Self::release_delayed`].
    has_had_delays: bool,
    furthest: u64,
    deliveries: u64,
    released: u64,
    timed_out: u64,
}

impl<S: Sink> Default for Queue<S> {
    fn default() -> Self {
        Self::new(Policy::default(), None)
    }
}

impl<S: Sink> Queue<S> {
    /// An empty queue. Without a sink, dead letters are dropped.
    #[must_use]
    pub fn new(policy: Policy, dead_letters: Option<DeadLetterSink<S::Content>>) -> Self {
        Self {
            consumers: Consumers::new(&policy),
            supply: Supply::default(),
            changes: Changes::default(),
            earlier_ttls: Vec::new(),
            policy,
            backlog: Backlog::new(),
            attempts: Attempts::default(),
            keys: Keys::default(),
            dead_letters,
            leaving: BTreeMap::new(),
            leaving_bytes: 0,
            rejected: VecDeque::new(),
            head: None,
            expiry_ms: NEVER,
            run: None,
            wanted: None,
            purged_below: 0,
            has_had_delays: false,
            furthest: 0,
            deliveries: 0,
            released: 0,
            timed_out: 0,
        }
    }

    /// Changes [`Policy::max_deliveries`] and [`Policy::max_held`].
    pub fn set_limits(&mut self, max_deliveries: Option<u32>, max_held: Option<u64>) {
        self.policy = Policy { max_deliveries, max_held, ..self.policy };
    }

    /// Replaces the policy, except for its priorities and the choice of a single active consumer. A sink is added if there is none.
    pub fn reconfigure(&mut self, policy: Policy, dead_letters: Option<DeadLetterSink<S::Content>>) {
        let Policy { priorities, single_active, activates_by_priority, .. } = self.policy;
        self.policy = Policy { priorities, single_active, activates_by_priority, ..policy };
        self.dead_letters = self.dead_letters.take().or(dead_letters);
    }

    /// Adds a stored record, before its message is inserted. A delivery without a deadline has ended with its holder.
    /// It counts, but never as the last attempt, because no client may have seen it.
    pub fn restore(&mut self, index: u64, record: Record) {
        let tracked = Tracked { record, holder: EARLIER_HOLDER, delivered_ms: 0, rank: None };
        let state = if record.state == State::Held(NEVER) { State::Ready } else { record.state };
        if !self.attempts.all.contains_key(&index) {
            self.attempts.set(index, Some(tracked.with(state)), &mut self.changes);
        }
    }

    /// The records in a range of indexes, each with the time of its latest delivery.
    pub fn records(&self, indexes: Range<u64>) -> impl Iterator<Item = (u64, Record, u64)> {
        self.attempts
            .all
            .range(indexes)
            .filter(|(_, it)| !it.is_delayed())
            .map(|(index, it)| (*index, it.record, it.delivered_ms))
    }

    /// Whether restored records still wait for their messages.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        self.attempts.uninserted > 0
    }

    /// About how many inserted messages cost more memory than a bit.
    #[must_use]
    pub fn tracked(&self) -> usize {
        (self.attempts.all.len() - self.attempts.uninserted as usize).max(self.keys.by_index.len())
    }

    /// The highest index that was delivered, or that waits for the horizon.
    #[must_use]
    pub fn furthest(&self) -> u64 {
        self.furthest
    }

    fn rank(&self, Attributes { priority, size, .. }: Attributes) -> Rank {
        match self.policy.priorities {
            Priorities::Ignored => (0, size),
            Priorities::Strict(max) => (priority.min(max), size),
            Priorities::Weighted(high) => (u8::from(priority >= high), size),
        }
    }

    /// Adds the next message of the log, unless the queue has it.
    pub fn insert(&mut self, message: Message<S::Content>) {
        let index = message.index;
        let rank = self.rank(message.attributes);
        if self.keys.by_index.contains_key(&index)
            || self.attempts.all.get(&index).is_some_and(|it| it.rank.is_some())
        {
            return;
        }
        message.key.into_iter().for_each(|key| self.keys.insert(index, key));
        match self.attempts.all.get(&index) {
            _ if index < self.purged_below && self.attempts.is_ready(index) => return self.finish(index),
            Some(&restored) => self.put(index, Tracked { rank: Some(rank), ..restored }),
            None => self.enqueue(index, rank),
        }
        if self.attempts.is_ready(index) {
            self.backlog.cache(message, !self.keys.is_behind(index));
        }
    }

    /// Like [`Self::insert`], for a message that must not be delivered before `due_ms`. That time needs no record, because
    /// the log has it.
    pub fn insert_delayed(&mut self, message: Message<S::Content>, due_ms: u64) {
        if message.index >= self.purged_below {
            self.restore(message.index, Record { attempts: 0, state: State::Deferred(due_ms) });
            self.has_had_delays = true;
        }
        self.insert(message);
    }

    /// Makes the delayed messages ready before their time. Those that wait for a retry keep waiting.
    pub fn release_delayed(&mut self) {
        if std::mem::take(&mut self.has_had_delays) {
            let delayed = self.attempts.all.iter().filter(|(_, it)| it.is_delayed());
            for (index, it) in delayed.map(|(index, it)| (*index, *it)).collect::<Vec<_>>() {
                self.put(index, it.with(State::Ready));
            }
        }
    }

    fn enqueue(&mut self, index: u64, (lane, size): Rank) {
        if !self.keys.is_behind(index) {
            self.backlog.insert(Lane::Ready(lane), index, size);
        }
    }

    /// Changes the state of a message that is in no lane.
    fn put(&mut self, index: u64, it: Tracked) {
        self.attempts.set(
            index,
            Some(it).filter(|it| it.record.attempts > 0 || it.is_delayed()),
            &mut self.changes,
        );
        match (it.record.state, it.rank) {
            (State::Ready, Some(rank)) => self.enqueue(index, rank),
            (State::Dying(reason), Some(_)) => self.kill(index, reason),
            _ => {}
        }
    }

    fn kill(&mut self, index: u64, reason: DeathReason) {
        match self.dead_letters {
            Some(_) => {
                self.rejected.extend((reason == DeathReason::Rejected).then_some(index));
                self.backlog.insert(Lane::Dying(reason), index, 0);
            }
            None => self.finish(index),
        }
    }

    /// The messages whose content [`Need::Load`] asks for, most urgent first.
    #[must_use]
    pub fn wanted(&self) -> Vec<u64> {
        if self.wanted == Some(REJECTED) {
            // Hosts read in the order of the log, and only the first message is sure to fit.
            let mut last = None;
            let waiting = self.rejected.iter().copied().take(WANTED_MAX);
            let ascending = waiting.take_while(|index| last.replace(*index) < Some(*index));
            return ascending.filter(|index| self.backlog.cached(*index).is_none()).collect();
        }
        let lane = self.wanted.and_then(|lane| self.backlog.lanes.get(&lane));
        let with_followers = |index| {
            let followers = self.keys.run(index).into_iter().flatten().skip(1).copied();
            std::iter::once(index).chain(followers.take_while(|it| self.attempts.is_ready(*it)))
        };
        let all = lane.into_iter().flatten().flat_map(with_followers);
        all.filter(|index| self.backlog.cached(*index).is_none()).take(WANTED_MAX).collect()
    }

    /// Caches messages that were read again, if they still wait. The first one always fits.
    pub fn fill(&mut self, messages: impl IntoIterator<Item = Message<S::Content>>) {
        if let (Priorities::Strict(_), Some(lane @ Lane::Ready(priority))) =
            (self.policy.priorities, self.wanted)
            && self.backlog.len_of(lane) > WANTED_MAX as u64
        {
            // Lower priorities wait for many further loads, and would leave each of them little room.
            self.backlog.evict(|message| message.attributes.priority < priority);
        }
        self.backlog.make_room();
        for it in messages {
            let is_in_wanted_lane = self.wanted.is_some_and(|lane| self.backlog.is_in(lane, it.index));
            if is_in_wanted_lane || self.backlog.lane_of(it.index).is_some() || self.keys.is_behind(it.index)
            {
                self.backlog.cache(it, true);
            }
        }
    }

    /// Frees the content that was already cached at the previous call.
    pub fn evict_old(&mut self) {
        self.backlog.evict_old();
    }

    /// Whether any content is cached.
    #[must_use]
    pub fn has_cache(&self) -> bool {
        self.backlog.cached_bytes > 0
    }

    fn leave_lane(&mut self, index: u64) {
        if let Some(lane) = self.backlog.lane_of(index) {
            self.backlog.remove(lane, index, self.backlog.cached(index).map(|it| it.attributes.size));
        }
    }

    /// Removes a message that the host has lost or acknowledged.
    pub fn forget(&mut self, index: u64) {
        self.leave_lane(index);
        self.remove(index);
    }

    /// Removes a message that is in no lane.
    fn remove(&mut self, index: u64) {
        self.backlog.take(index);
        self.attempts.set(index, None, &mut self.changes);
        if let Some(next) = self.keys.remove(index).filter(|next| self.attempts.is_ready(*next)) {
            self.enqueue(next, self.backlog.cached(next).map_or((0, 0), |it| self.rank(it.attributes)));
        }
    }

    /// The lowest index in the queue.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        let tracked = [self.attempts.all.keys().next(), self.keys.by_index.keys().next()];
        self.backlog.heads().map(|(_, index)| index).chain(tracked.into_iter().flatten().copied()).min()
    }

    /// Acknowledges a message, whatever its state is.
    pub fn finish(&mut self, index: u64) {
        self.forget(index);
        self.changes.finished.push(index);
    }

    /// Acknowledges the ready and the delayed messages, including those below `end` that are inserted later.
    pub fn purge(&mut self, end: u64) {
        self.purged_below = end;
        self.backlog.purge(Lane::Ready(0));
        let delayed = self.attempts.all.iter().filter(|(_, it)| it.is_delayed());
        for index in delayed.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.finish(index);
        }
    }

    fn claimed(&self, index: u64, claim: Claim) -> Option<Tracked> {
        self.attempts.all.get(&index).copied().filter(|it| match claim {
            Claim::Holder(holder) => it.is_held() && it.holder == holder,
            Claim::Attempt(nth) => it.record.attempts == nth && !matches!(it.record.state, State::Dying(_)),
        })
    }

    /// Ends a delivery, and returns whether it could. A release can also move the time of a retry.
    pub fn settle(&mut self, index: u64, claim: Claim, outcome: Outcome) -> bool {
        let Some(mut it) = self.claimed(index, claim) else { return false };
        match outcome {
            Outcome::Ack if it.is_held() => {
                self.remove(index);
                self.changes.finished.push(index);
            }
            Outcome::Ack => self.finish(index),
            Outcome::Release(at) if it.is_held() => {
                self.released += 1;
                self.fail(index, it, at);
            }
            Outcome::Release(at) => {
                self.leave_lane(index);
                self.put(index, it.with(at.map_or(State::Ready, State::Deferred)));
            }
            _ if !it.is_held() => return false,
            Outcome::Reject => self.put(index, it.with(State::Dying(DeathReason::Rejected))),
            Outcome::Interrupted => {
                self.released += 1;
                self.changes.failed.push(index);
                it.record.attempts = it.record.attempts.saturating_sub(1).max(1);
                self.put(index, it.with(State::Ready));
            }
            Outcome::Unsent => {
                it.record.attempts -= 1;
                self.put(index, it.with(State::Ready));
            }
        }
        true
    }

    /// Applies a credit or a settlement. One for a delivery that has ended is ignored.
    pub fn apply(&mut self, feedback: Feedback) {
        match feedback {
            Feedback::Credit(consumer, messages, bytes) => self.consumers.credit(consumer, messages, bytes),
            Feedback::Settle(index, claim, outcome) => _ = self.settle(index, claim, outcome),
        }
    }

    fn fail(&mut self, index: u64, it: Tracked, retry_ms: Option<u64>) {
        self.changes.failed.push(index);
        let state = match self.policy.max_deliveries {
            Some(max) if active(InjectedBug::OneDeliveryTooMany) && it.record.attempts == max => State::Ready,
            Some(max) if it.record.attempts >= max => State::Dying(DeathReason::DeliveryLimit),
            _ => retry_ms.map_or(State::Ready, State::Deferred),
        };
        self.put(index, it.with(state));
    }

    /// Gives a running delivery a new holder and deadline. Returns `false` if it has ended.
    pub fn extend(&mut self, index: u64, claim: Claim, holder: u64, until_ms: u64) -> bool {
        let Some(it) = self.claimed(index, claim).filter(Tracked::is_held) else { return false };
        // The record is stored at once, like that of an old delivery.
        self.put(index, Tracked { holder, delivered_ms: 0, ..it.with(State::Held(until_ms)) });
        true
    }

    /// How many of these messages a holder has.
    #[must_use]
    pub fn count_held(&self, indexes: Range<u64>, holder: u64) -> u64 {
        self.attempts.all.range(indexes).filter(|(_, it)| it.is_held() && it.holder == holder).count() as u64
    }

    /// The messages that a holder has, with their deadlines.
    #[must_use]
    pub fn held_by(&self, holder: u64) -> Vec<(u64, u64)> {
        let held = self.attempts.all.iter().filter_map(|(index, it)| match it.record.state {
            State::Held(until_ms) if it.holder == holder => Some((*index, until_ms)),
            _ => None,
        });
        held.collect()
    }

    /// The holder and the time of each delivery that is not settled. The time is 0 for a restored delivery.
    pub fn deliveries(&self) -> impl Iterator<Item = (u64, u64)> {
        self.attempts.all.values().filter(|it| it.is_held()).map(|it| (it.holder, it.delivered_ms))
    }

    /// Acknowledges a message that the sink of dead letters has received.
    pub fn dead_letter_stored(&mut self, index: u64) {
        if let Some(bytes) = self.leaving.remove(&index) {
            self.leaving_bytes -= bytes;
            self.finish(index);
        }
    }

    /// Acknowledges the ready messages and the dead letters that are inserted. The sink must drop those that it has.
    pub fn purge_with_dead_letters(&mut self) {
        while let Some((&index, _)) = self.leaving.first_key_value() {
            self.dead_letter_stored(index);
        }
        self.backlog.purge(Lane::Purged);
    }

    /// The current counts.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let dying = self.backlog.lanes.iter().filter(|(lane, _)| matches!(lane, Lane::Dying(_)));
        let timer = self.attempts.next_timer();
        let poll = if self.consumers.polls.is_empty() { NEVER } else { self.consumers.polls_until_ms };
        Stats {
            ready: self.backlog.ready + self.supply.unscanned,
            ready_bytes: self.backlog.ready_bytes,
            held: self.attempts.held,
            deferred: self.attempts.deferred,
            dying: dying.map(|(_, indexes)| indexes.len()).sum::<u64>() + self.leaving.len() as u64,
            consumers: self.consumers.iter().len() as u64,
            polls: self.consumers.polls.len() as u64,
            released: self.released,
            timed_out: self.timed_out,
            wake_ms: Some(timer.min(poll).min(self.expiry_ms)).filter(|at| *at != NEVER),
        }
    }

    /// `None` while clients or the sink of dead letters have messages, because a close changes their state.
    #[must_use]
    pub fn closed_counts(&self) -> Option<ClosedCounts> {
        let Stats { ready, deferred, held, dying, wake_ms, .. } = self.stats();
        let until_ms = wake_ms.unwrap_or(NEVER);
        (held + dying == 0).then_some(ClosedCounts {
            ready,
            deferred,
            until_ms,
            limits: self.policy.limits(),
        })
    }

    /// Delivers, expires and drops what it can. `charge` gets the size of each delivery, and returns whether the rate
    /// limits allow another.
    pub fn advance(&mut self, now_ms: u64, charge: &mut dyn FnMut(usize) -> bool) -> Need {
        while let Some(due) = self.attempts.due(now_ms) {
            for (index, it) in due {
                self.timed_out += u64::from(it.is_held() && it.holder != EARLIER_HOLDER);
                if it.is_held() { self.fail(index, it, None) } else { self.put(index, it.with(State::Ready)) }
            }
        }
        self.expiry_ms = NEVER;
        self.run = None;
        let earlier_deliveries = self.deliveries;
        let need = (0..STEPS_MAX).find_map(|_| self.step(now_ms, charge).err()).unwrap_or(Need::Turn);
        let is_weighted = matches!(self.policy.priorities, Priorities::Weighted(_));
        let runs_low = |lane| self.backlog.runs_low(lane, WANTED_MAX);
        let need = match need {
            Need::Nothing if is_weighted && self.supply.unscanned > 0 && self.deliveries > 0 => {
                Need::ScanAhead
            }
            Need::Nothing if self.deliveries > earlier_deliveries && self.wanted.is_some_and(runs_low) => {
                Need::LoadAhead
            }
            need => need,
        };
        self.send_dead_letters().unwrap_or(need)
    }

    fn exceeds_limit(&self) -> bool {
        self.policy.max_length.is_some_and(|max| self.backlog.ready + self.supply.unscanned > max)
            || self.policy.max_bytes.is_some_and(|max| self.backlog.ready_bytes > max)
    }

    /// Whether the unscanned messages can change what happens next. They may be aborted, for example, and must not
    /// push others out of a full queue.
    fn waits_for_scan(&self) -> bool {
        let may_overtake = || match self.policy.priorities {
            Priorities::Ignored => false,
            Priorities::Strict(_) => true,
            Priorities::Weighted(_) => {
                let bytes = self.backlog.ready_bytes + self.backlog.ready * OVERHEAD as u64;
                self.consumers.has_demand() && bytes < WEIGHTED_SCAN_BYTES
            }
        };
        let counts = || self.supply.is_inexact || self.policy.max_bytes.is_some() || self.exceeds_limit();
        self.supply.unscanned > 0 && (self.backlog.ready == 0 || counts() || may_overtake())
    }

    /// The next message of a key, for the poll that has its predecessors.
    fn follower(&self) -> Option<u64> {
        let (first, rank) = self.run.filter(|_| self.consumers.is_filling() && !self.supply.is_paused)?;
        let next = *self.keys.run(first)?.get(rank)?;
        (self.attempts.is_ready(next) && self.backlog.cached(next).is_some()).then_some(next)
    }

    fn next_ready(&self) -> Option<(Lane, u64)> {
        let mut heads = self.backlog.heads().rev().take_while(|(lane, _)| matches!(lane, Lane::Ready(_)));
        match self.policy.priorities {
            Priorities::Weighted(_) if self.deliveries % 3 == 2 => heads.min_by_key(|(_, index)| *index),
            _ => heads.next(),
        }
    }

    /// Handles one message.
    fn step(&mut self, now_ms: u64, charge: &mut dyn FnMut(usize) -> bool) -> Result<(), Need> {
        if let Some(index) = self.backlog.lanes.get(&Lane::Purged).and_then(|indexes| indexes.min()) {
            self.finish(index);
            return Ok(());
        }
        if let Some(index) = self.follower() {
            return self.deliver(None, index, now_ms, charge);
        }
        if self.waits_for_scan() {
            return Err(Need::Scan);
        }
        if self.attempts.held == 0 {
            self.consumers.finish_takeover();
        }
        let (lane, index) = self.next_ready().ok_or(Need::Nothing)?;
        self.wanted = Some(lane);
        let may_hold =
            self.policy.max_held.is_none_or(|max| self.attempts.held < max || self.consumers.is_filling());
        let expiry_ms = self.expiry_of(index)?;
        let has_demand = self.consumers.has_demand() && may_hold;
        // A consumer can take a message before it overflows, but a poll finds only the remaining ones.
        let is_taken = self.consumers.has_credit() && !self.supply.is_paused;
        let overflows = self.policy.drops_head && !is_taken && self.exceeds_limit();
        if expiry_ms <= now_ms || overflows {
            let reason = if expiry_ms <= now_ms { DeathReason::Expired } else { DeathReason::Overflow };
            let size = self.attributes_of(index)?.size;
            self.backlog.remove(lane, index, Some(size));
            match self.attempts.all.get(&index) {
                Some(it) => self.put(index, it.with(State::Dying(reason))),
                None => self.kill(index, reason),
            }
            return Ok(());
        }
        if has_demand && !self.supply.is_paused {
            return self.deliver(Some(lane), index, now_ms, charge);
        }
        self.expiry_ms = expiry_ms;
        Err(if has_demand { Need::Resume } else { Need::Nothing })
    }

    fn attributes_of(&mut self, index: u64) -> Result<Attributes, Need> {
        if self.head.is_none_or(|(known, _)| known != index) {
            self.head = self.backlog.cached(index).map(|it| (index, it.attributes));
        }
        self.head.map(|(_, attributes)| attributes).ok_or(Need::Load)
    }

    fn expiry_of(&mut self, index: u64) -> Result<u64, Need> {
        let Some(longest) = self.policy.ttl_ms else { return Ok(NEVER) };
        let Attributes { arrival_ms, ttl_ms, .. } = self.attributes_of(index)?;
        let longest = self.earlier_ttls.iter().find(|it| arrival_ms < it.0).map_or(longest, |it| it.1);
        let is_new = || index >= self.supply.uncertain_below && !self.attempts.all.contains_key(&index);
        Ok(match ttl_ms.unwrap_or(NEVER).min(longest) {
            // A time to live of 0 allows delivery to a consumer that is already waiting.
            0 if self.consumers.has_credit() && !self.supply.is_paused && is_new() => NEVER,
            0 => 0,
            ttl_ms => arrival_ms.saturating_add(ttl_ms),
        })
    }

    /// A follower has no lane.
    fn deliver(
        &mut self,
        lane: Option<Lane>,
        index: u64,
        now_ms: u64,
        charge: &mut dyn FnMut(usize) -> bool,
    ) -> Result<(), Need> {
        self.furthest = self.furthest.max(index);
        if self.supply.horizon.is_some_and(|horizon| index >= horizon) {
            return Err(Need::Horizon);
        }
        let bytes = self.backlog.cached(index).ok_or(Need::Load)?.bytes;
        if self.end_full_poll(Some((index, bytes as i64))) {
            return Ok(());
        }
        let Message { attributes, content, .. } = self.backlog.take(index).ok_or(Need::Load)?;
        lane.into_iter().for_each(|lane| self.backlog.remove(lane, index, Some(attributes.size)));
        let rank = Some(self.rank(attributes));
        let (holder, lease_ms, sink) = self.consumers.next().expect("the caller has checked the demand");
        if !sink.accepts(index, &content) {
            self.finish(index);
            return Ok(());
        }
        let attempt = self.attempts.next(index);
        let is_redelivery = attempt > 1 || index < self.supply.uncertain_below;
        sink.deliver(Receipt { index, attempt, is_redelivery }, content);
        let state = State::Held(now_ms.saturating_add(lease_ms.unwrap_or(NEVER)));
        let record = Record { attempts: attempt, state };
        self.put(index, Tracked { record, holder, delivered_ms: now_ms, rank });
        let (first, taken) = self.run.filter(|_| lane.is_none()).unwrap_or((index, 0));
        self.run = Some((first, taken + 1)).filter(|_| !self.consumers.has_credit());
        self.deliveries += 1;
        self.consumers.charge(bytes);
        self.supply.is_paused = !charge(bytes);
        self.end_full_poll(Some((index + 1, 0)));
        Ok(())
    }

    fn end_full_poll(&mut self, next: Option<(u64, i64)>) -> bool {
        self.consumers
            .take_full(next, &self.attempts)
            .map(|mut it| it.sink.end(&self.stats(), None))
            .is_some()
    }

    fn send_dead_letters(&mut self) -> Option<Need> {
        let sink = self.dead_letters.as_mut()?;
        let mut letters = Vec::new();
        let mut need = None;
        while self.leaving_bytes < DEAD_LETTERS_BYTES_MAX {
            while self.rejected.pop_front_if(|index| self.backlog.lane_of(*index) != Some(REJECTED)).is_some()
            {
            }
            let Some((lane @ Lane::Dying(reason), lowest)) = self.backlog.heads().next() else { break };
            let index = self.rejected.front().copied().filter(|_| lane == REJECTED).unwrap_or(lowest);
            let Some(message) = self.backlog.take(index) else {
                self.wanted = Some(lane);
                need = Some(Need::Load);
                break;
            };
            self.backlog.remove(lane, index, None);
            self.leaving.insert(index, message.bytes + OVERHEAD);
            self.leaving_bytes += message.bytes + OVERHEAD;
            letters.push((index, message.content, reason));
        }
        Some(letters).into_iter().filter(|it| !it.is_empty()).for_each(sink);
        need
    }

    /// Ends the poll that has messages. With a time, it also ends those whose wait is over, and the drains. Pass none
    /// while messages may be on their way, so that a poll without a wait does not miss them.
    pub fn end_polls(&mut self, now_ms: Option<u64>, read_error: Option<&str>) {
        self.end_full_poll(None);
        for mut poll in now_ms.map(|now_ms| self.consumers.take_due(now_ms)).unwrap_or_default() {
            poll.sink.end(&self.stats(), read_error);
        }
        if self.consumers.has_drains() {
            self.consumers.end_drains(&self.stats(), now_ms.is_some());
        }
    }
}
