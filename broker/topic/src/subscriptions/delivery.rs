//! Delivers entries. For each subscription it repeats four steps: the dispatcher decides what to read, the log reads
//! it, the dispatcher assigns the entries to consumers, and their sinks queue them.

use super::converter::{self, Converter};
use super::subscription::{Reading, Subscription};
use super::table::Subscriptions;
use super::work::QueueTurn;
use super::{acks, backpressure, compacted_reader, delay_reader, filtering, jms_drops, transactional};
use crate::context::Now;
use crate::delay_index;
use crate::sink::{DeliveredEntry, DeliveryInfo};
use crate::state::continuation::Resume;
use crate::state::{TopicState, set_aside};
use crate::subscriptions::converter::LogOutputs;
use crate::subscriptions::subscription::queue_source::Prefetched;
use crate::throttle::OuterLimits;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_dispatch::{
    self as dispatch, Decision, Effect, EntryMeta, LogView, Offered, ReadId, Share, Shares, SubscriptionType,
};
use geminga_broker_rules::format::Removal;
use geminga_broker_rules::meter::Meter;
use geminga_broker_rules::quota::Amount;
use geminga_broker_storage::cursor::{DurableFloor, Run};
use geminga_broker_storage::delay_run::Delayed;
use geminga_broker_storage::managed_ledger::{ReadEntry, ReadError, ReadLimit, ReadOutcome, Token};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{EntryId, Position};
use geminga_common::names::SubscriptionName;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

/// The maximum number of reads for one subscription before the topic's task goes on to other work.
const ROUNDS_MAX: usize = 64;
/// Fewer consecutive entries than this between delayed ones are read singly, without read-ahead.
const SHORT_RUN: u64 = 8;

/// What the topic offers to its subscriptions. When it changes, all of them are dispatched.
#[derive(PartialEq, Eq)]
struct Readable {
    end: Position,
    compacted_below: Option<Position>,
    delay_index: Option<u64>,
}

impl Readable {
    fn of(topic: &TopicState) -> Self {
        Self {
            end: topic.stable_end(),
            compacted_below: topic.compacted.as_ref().map(|view| view.summary.horizon),
            delay_index: (!topic.delay_index.is_loading()).then(|| topic.delay_index.version()),
        }
    }
}

/// The delivery state that all subscriptions of a topic share.
pub(crate) struct Delivery {
    converter: Converter,
    /// Reads in progress, with the name and unique id (`incarnation`) of their subscriptions.
    reads: HashMap<Token, (SubscriptionName, u64)>,
    /// A subscription stopped after `ROUNDS_MAX` reads, so the task must dispatch again without waiting for a
    /// message.
    has_more: bool,
    readable: Option<Readable>,
    // Buffers that are reused between reads.
    metas: Vec<EntryMeta>,
    /// For each of `metas`, the index of its entry in the result of the read.
    origins: Vec<u32>,
    /// The messages to deliver from batches that open transactions have partly acknowledged.
    ack_sets: BTreeMap<Position, Vec<u64>>,
    /// The bit sets to send with parts of batches, by index in `metas`.
    part_ack_sets: BTreeMap<u32, Vec<u64>>,
    assignments: Vec<dispatch::Delivery>,
    effects: Vec<Effect>,
}

impl Delivery {
    pub(crate) fn new(outputs: LogOutputs) -> Self {
        Self {
            converter: Converter::new(outputs),
            reads: HashMap::new(),
            has_more: false,
            readable: None,
            metas: Vec::new(),
            origins: Vec::new(),
            ack_sets: BTreeMap::new(),
            part_ack_sets: BTreeMap::new(),
            assignments: Vec::new(),
            effects: Vec::new(),
        }
    }

    pub(crate) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Adds an entry for each assigned part of a batch, and makes its assignment refer to that.
    fn pack_parts<'a>(
        &mut self,
        topic: &TopicState,
        entries: &'a [ReadEntry],
        shares: Shares<'_>,
    ) -> Cow<'a, [ReadEntry]> {
        let mut entries = Cow::Borrowed(entries);
        self.assignments.retain_mut(|assigned| {
            let index = assigned.index as usize;
            let Share::Part(members, messages) = shares(index, assigned.consumer) else { return true };
            let mut part = entries[self.origins[index] as usize].clone();
            match topic.context.formats.repack(&part, &|nth| members.contains(nth), Removal::Omit) {
                Ok(payload) => (part.entry.payload, part.entry.header.messages) = (payload, members.count()),
                Err(reason) => {
                    tracing::warn!(
                        code = %Code::MESSAGE_UNREADABLE, topic = %topic.name, position = %part.position, %reason,
                        "cannot split a batch for a selector; its messages stay unacknowledged"
                    );
                    return false;
                }
            }
            assigned.index = self.metas.len() as u32;
            let ack_set = self.ack_sets.get(&part.position).map(|set| members.narrow(set));
            self.part_ack_sets.insert(assigned.index, ack_set.unwrap_or_default());
            self.metas.push(EntryMeta { messages, size_bytes: part.entry.payload.len() as u32, ..self.metas[index] });
            self.origins.push(entries.len() as u32);
            entries.to_mut().push(part);
            true
        });
        entries
    }

    /// Whether the token belongs to a read for a subscription.
    pub(crate) fn awaits(&self, token: Token) -> bool {
        self.reads.contains_key(&token)
    }

    /// Dispatches every subscription until it has to wait. `published` is the topic's incoming traffic.
    pub(crate) fn dispatch_all(
        &mut self,
        subs: &mut Subscriptions,
        topic: &mut TopicState,
        published: &Meter<2>,
    ) {
        let readable = Some(Readable::of(topic));
        if std::mem::take(&mut self.has_more) || self.readable != readable {
            self.readable = readable;
            subs.activate_all();
        }
        if topic.closing {
            return;
        }
        if let Some(limiter) = &mut topic.outflow.limiter {
            limiter.follow_publish_rate(|| published.rates(topic.context.clock.mono()));
        }
        // Subscriptions that have nothing to do share one reading of the clock.
        let mut now_ms = None;
        subs.by_name.for_each_active(|sub| {
            if sub.consumers.is_empty() && sub.work.is_none() {
                return;
            }
            sub.throttle.follow_publish_rate(|| published.rates(topic.context.clock.mono()));
            sub.throttle.expire(|| topic.mono());
            let durable = &mut subs.durable;
            let cursors = &subs.cursors;
            let resume = &subs.resume;
            if !sub.consumers.is_empty() {
                // A work queue grants its permits before the dispatcher runs, and delivers afterwards.
                QueueTurn { sub, topic, durable, cursors, resume }.run(false);
                Dispatch { shared: self, sub, topic, durable, resume }.run(&mut now_ms);
            }
            self.has_more |= QueueTurn { sub, topic, durable, cursors, resume }.run(true);
        });
    }

    pub(crate) fn read_done(
        &mut self,
        subs: &mut Subscriptions,
        topic: &mut TopicState,
        token: Token,
        result: Result<Vec<ReadEntry>, ReadError>,
    ) {
        let sub = self.reads.get(&token).and_then(|(name, _)| subs.get(name));
        let result = match result {
            Ok(entries) if sub.is_some_and(|sub| converter::must_wait(sub, topic, &entries)) => {
                return self.converter.start(topic, token, entries);
            }
            result => result,
        };
        let Some((name, incarnation)) = self.reads.remove(&token) else { return };
        let Some(sub) = subs.by_name.get_mut(&name).filter(|sub| sub.incarnation == incarnation) else {
            return;
        };
        // `reading` holds space reserved on the consumers' connections, so it must live until the entries are
        // queued.
        let Some(reading) = sub.reading.take_if(|reading| reading.token == token) else { return };
        let mut dispatch =
            Dispatch { shared: self, sub, topic, durable: &mut subs.durable, resume: &subs.resume };
        match result {
            Ok(entries) => dispatch.read_succeeded(&reading, &entries),
            Err(ReadError::Unconvertible(at, reason)) if dispatch.sub.work.is_some() => {
                dispatch.offer(reading.read, &[], following(at));
                dispatch.sub.set_aside.insert(at);
                set_aside::record(topic, &subs.cursors, vec![(at, reason)]);
            }
            Err(error) => dispatch.read_failed(reading.read, &error),
        }
    }
}

/// Dispatches one subscription.
struct Dispatch<'a> {
    shared: &'a mut Delivery,
    sub: &'a mut Subscription,
    topic: &'a mut TopicState,
    durable: &'a mut DurableFloor,
    resume: &'a Resume<Subscriptions>,
}

impl Dispatch<'_> {
    fn run(&mut self, now_ms: &mut Option<u64>) {
        self.sub.delays.wake_ms = None;
        if let Some(filtering) = &mut self.sub.filtering {
            filtering.turn_bytes = 0;
        }
        if let Some(active) =
            self.sub.dispatcher.active_consumer().and_then(|key| self.sub.consumers.get(&key))
        {
            self.sub.reads_compacted = active.spec.reads_compacted;
        }
        self.skip_hidden();
        // Wait out the backoff after a failed read. The first condition avoids reading the clock if there is
        // none.
        self.sub.awaits_read =
            self.sub.read_backoff.retry_at().is_some() && !self.sub.read_backoff.may_read(self.topic.mono());
        if self.sub.awaits_read {
            return;
        }
        let end = self.readable_end();
        for _ in 0..ROUNDS_MAX {
            let is_reading =
                self.sub.reading.is_some() || self.sub.compacted.as_ref().is_some_and(|it| it.is_loading());
            if is_reading || !delay_reader::advance(self.sub, self.topic, self.resume) {
                self.sub.awaits_read = true;
                return;
            }
            if self.sub.filtering.as_ref().is_some_and(|filtering| filtering.is_exhausted()) {
                break;
            }
            let view = LogView { floor: self.sub.floor(self.topic), end };
            let at_ms = *now_ms.get_or_insert_with(|| self.topic.wall_ms());
            let decision = self.sub.dispatcher.decide(at_ms, view, &mut self.shared.effects);
            self.sub.notify(&mut self.shared.effects);
            match decision {
                Decision::Wait(_) => return self.notify_end_of_topic(),
                Decision::Read { read, from, entries, bytes, .. } => {
                    let Some(limit) = self.throttled(entries as usize, bytes) else { return };
                    self.read_forward(read, from, end, limit);
                }
                Decision::Replay { read, positions, bytes } => {
                    let Some(limit) = self.throttled(positions.len(), bytes) else { return };
                    self.replay(read, &positions[..limit.entries], limit.bytes);
                }
            }
            *now_ms = None;
        }
        // The limit on reads is reached. Each may have covered only a few entries between acknowledged ones,
        // so more may be ready.
        self.shared.has_more |= self.sub.reading.is_none();
    }

    /// A seek can move a cursor to expired entries that only readers of the compacted view may still get.
    fn skip_hidden(&mut self) {
        let old_floor = self.sub.acks.floor();
        let log = self.sub.log(self.topic);
        if old_floor < log.start && self.sub.is_durable() && self.sub.acks.advance_floor(log.start, &log) {
            acks::after_change(self.sub, self.durable, self.topic, old_floor, self.topic.now());
        }
    }

    /// Shrinks the read that the dispatcher has requested to what the rate limits allow. If they allow none
    /// now, cancels the read and returns `None`.
    fn throttled(&mut self, entries: usize, bytes: u32) -> Option<ReadLimit> {
        let Some(max) = self.sub.allowance(self.topic) else {
            self.sub.dispatcher.cancel_read();
            return None;
        };
        let allowed = max.min(Amount { messages: entries as u64, bytes: bytes.into() });
        Some(ReadLimit { entries: allowed.messages as usize, bytes: allowed.bytes as usize })
    }

    fn allowed_entries(&mut self, entries: &[ReadEntry]) -> usize {
        let mut outer = OuterLimits { topic: &mut self.topic.outflow.limiter, shared: &self.topic.quotas };
        self.sub.throttle.allowed_entries(&mut outer, entries, || self.topic.context.clock.mono())
    }

    /// The position at which reads for this subscription stop: the topic's stable end, or just after the last
    /// acknowledged entry if the acknowledgement state has reached its size limit. Earlier entries must still
    /// be delivered, because only their acknowledgements shrink that state.
    fn readable_end(&mut self) -> Position {
        let end = self.topic.stable_end();
        let limit = self.topic.context.config.ack_state_max.0 as usize;
        // The gaps of a compacted view count as acknowledged, however little the consumer acknowledges.
        if self.sub.reads_compacted || !self.sub.ack_size.is_reached(&self.sub.acks, limit, self.topic.mono())
        {
            return end;
        }
        self.sub.acks.last_touched().map_or(end, |last| self.topic.log.next(last).min(end))
    }

    fn read_forward(&mut self, read: ReadId, from: Position, end: Position, limit: ReadLimit) {
        let view = self.topic.compacted.as_ref().filter(|_| self.sub.reads_compacted);
        if view.is_some_and(|view| from < view.summary.horizon) {
            return self.read_compacted(read, from, limit);
        }
        let Some(run) = self.next_run(from, end, limit.entries) else { return self.offer(read, &[], end) };
        let outcome = if !self.topic.log.is_listed(run.first) {
            // The entry may not exist, and a sequential read would then return entries outside the run.
            self.topic.log.read_at(&[run.first], limit.bytes)
        } else if run.entries < SHORT_RUN && !self.sub.delays.skipped().is_empty() {
            let positions = self.scattered(run, end, limit.entries);
            self.topic.log.read_at(&positions, limit.bytes)
        } else {
            let limit = ReadLimit { entries: (run.entries as usize).min(limit.entries), ..limit };
            self.topic.log.read(run.first, limit, ReadClass::Tail)
        };
        match self.shared.converter.intercept(self.sub, self.topic, outcome) {
            ReadOutcome::Ready(entries) => {
                self.offer(read, &entries, self.after_forward(&entries, run.first))
            }
            ReadOutcome::Pending(token) => self.wait_for(token, read, false, run.first),
            ReadOutcome::AtEnd => self.offer(read, &[], end),
        }
    }

    /// The next consecutive entries that are neither acknowledged nor left to the delay index.
    fn next_run(&self, from: Position, end: Position, entries_max: usize) -> Option<Run> {
        delay_reader::next_run(
            &self.sub.acks,
            self.sub.delays.skipped(),
            from..end,
            entries_max as u64,
            &self.topic.log,
        )
    }

    /// The positions of `first` and of the runs after it, up to `entries_max` in total.
    fn scattered(&self, first: Run, end: Position, entries_max: usize) -> Vec<Position> {
        let mut positions = Vec::new();
        let mut next = Some(first);
        while let Some(run) = next {
            let entries = run.first.entry.0..=run.last().entry.0;
            positions.extend(entries.map(|entry| Position::new(run.first.ledger, EntryId(entry))));
            next = self.next_run(following(run.last()), end, entries_max - positions.len());
        }
        positions
    }

    fn read_compacted(&mut self, read: ReadId, from: Position, limit: ReadLimit) {
        let old_floor = self.sub.acks.floor();
        let Some((entries, next)) = compacted_reader::read(self.sub, self.topic, self.resume, from, limit)
        else {
            return self.sub.dispatcher.cancel_read();
        };
        self.assign(read, &entries, next);
        acks::after_change(self.sub, self.durable, self.topic, old_floor, self.topic.now());
    }

    fn replay(&mut self, read: ReadId, positions: &[Position], bytes: usize) {
        let is_wanted =
            |position: &Position| !self.sub.acks.is_acked(*position) && self.topic.log.holds(*position);
        let wanted: Vec<Position> = positions.iter().copied().filter(is_wanted).collect();
        let end = positions.last().map_or(self.sub.acks.floor(), |last| following(*last));
        if wanted.is_empty() {
            return self.offer(read, &[], end);
        }
        let outcome = self.topic.log.read_at(&wanted, bytes);
        match self.shared.converter.intercept(self.sub, self.topic, outcome) {
            ReadOutcome::Ready(entries) => self.offer(read, &entries, after_replay(&entries, end)),
            ReadOutcome::Pending(token) => self.wait_for(token, read, true, end),
            ReadOutcome::AtEnd => self.offer(read, &[], end),
        }
    }

    fn wait_for(&mut self, token: Token, read: ReadId, replay: bool, bound: Position) {
        self.shared.reads.insert(token, (self.sub.name.clone(), self.sub.incarnation));
        self.sub.reading =
            Some(Reading { token, read, replay, bound, grants: Vec::new(), grants_until: None });
    }

    fn after_forward(&self, entries: &[ReadEntry], from: Position) -> Position {
        entries.last().map_or(from, |last| self.topic.log.next(last.position))
    }

    fn read_succeeded(&mut self, reading: &Reading, entries: &[ReadEntry]) {
        self.sub.read_succeeded(self.topic);
        let next = if reading.replay {
            after_replay(entries, reading.bound)
        } else {
            self.after_forward(entries, reading.bound)
        };
        self.offer(reading.read, entries, next);
    }

    fn read_failed(&mut self, read: ReadId, error: &ReadError) {
        self.sub.dispatcher.read_failed(read);
        match *error {
            // The entries were trimmed. The dispatcher's next read starts after them.
            ReadError::Trimmed(_) => {}
            ReadError::Lost(first, last) => acks::skip_lost(self.sub, self.durable, self.topic, first, last),
            _ => self.sub.read_failed(self.topic, error.code(), error),
        }
    }

    /// Filters the entries of a read and delivers the rest. `next` is where the read stopped.
    fn offer(&mut self, read: ReadId, entries: &[ReadEntry], next: Position) {
        let old_floor = self.sub.acks.floor();
        if !self.sub.renumbered.is_empty() {
            entries.iter().for_each(|entry| drop(self.sub.renumbered.remove(&entry.position)));
        }
        let entries = &*super::deleted_records::renumber(self.sub, self.topic, entries);
        let committed = transactional::without_hidden(self.sub, self.topic, entries);
        let last_batch = entries.iter().rfind(|it| it.entry.header.messages > 1).map(|it| it.position);
        self.sub.last_batch_read = self.sub.last_batch_read.max(last_batch);
        let is_jms = jms_drops::has_jms_consumer(self.sub);
        let (selected, next) = match (filtering::apply(self.sub, self.topic, &committed, next), committed) {
            (Some((filtered, next)), _) => (Cow::Owned(filtered), next),
            (None, Cow::Borrowed(_)) if !is_jms => return self.assign(read, entries, next),
            (None, committed) => (committed, next),
        };
        if is_jms {
            jms_drops::apply(self.sub, self.topic, &selected);
        }
        self.assign(read, &selected, next);
        // Only now, because a floor that moves during a read cancels it.
        acks::after_change(self.sub, self.durable, self.topic, old_floor, self.topic.now());
    }

    /// Offers entries to the dispatcher and queues those that it assigns.
    fn assign(&mut self, read: ReadId, entries: &[ReadEntry], next: Position) {
        let (entries, deferred) = entries.split_at(self.allowed_entries(entries));
        let next = deferred.first().map_or(next, |first| first.position);
        let Self { shared, sub, topic, .. } = self;
        let now_ms = topic.wall_ms();
        shared.metas.clear();
        shared.origins.clear();
        shared.ack_sets.clear();
        shared.part_ack_sets.clear();
        shared.assignments.clear();
        let inspects = matches!(sub.kind, SubscriptionType::Shared | SubscriptionType::KeyShared)
            || sub.consumers.values().any(|consumer| consumer.spec.has_ranges());
        let partition_hash = partition_hash(sub, topic);
        for (index, entry) in entries.iter().enumerate() {
            if sub.acks.is_acked(entry.position) {
                continue;
            }
            let mut unacked = sub.acks.fit_batch(entry.position, entry.entry.header.messages);
            if unacked == 0 {
                // The entry has fewer messages than its acknowledgements assumed.
                acks::acknowledge_entry(sub, self.durable, topic, entry.position);
                continue;
            }
            if let Some(pending) = transactional::pending_acks(sub, topic)
                && let Some(left) =
                    pending.deliverable(entry.position, entry.entry.header.messages, &sub.acks)
            {
                unacked = left.iter().map(|bits| bits.count_ones()).sum();
                if unacked == 0 {
                    sub.withheld.insert(entry.position);
                    continue;
                }
                shared.ack_sets.insert(entry.position, left);
            }
            let mut batch_size = entry.entry.header.messages;
            if let Some(members) = sub.renumbered.get(&entry.position) {
                batch_size = members.count();
                let left = shared
                    .ack_sets
                    .get(&entry.position)
                    .map(Vec::as_slice)
                    .or(sub.acks.remaining(entry.position));
                let left = left.filter(|_| unacked < batch_size).map(|left| members.narrow(left));
                shared.part_ack_sets.insert(shared.metas.len() as u32, left.unwrap_or_default());
            }
            // A malformed entry is dispatched like one without a key; the client decides what to do with it.
            let hash_key = sub.kind != SubscriptionType::Shared;
            let info = inspects
                .then(|| topic.context.formats.inspect(entry, hash_key))
                .flatten()
                .unwrap_or_default();
            if let Some(due_ms) = info.deliver_at_ms.filter(|due_ms| *due_ms > now_ms) {
                index_delayed(topic, entry, due_ms);
            }
            shared.metas.push(EntryMeta {
                position: entry.position,
                messages: unacked,
                acked_messages: batch_size.saturating_sub(unacked),
                sticky_hash: partition_hash
                    .filter(|_| info.mixes_keys || topic.context.formats.mixes_keys(entry))
                    .unwrap_or(info.key_hash),
                deliver_at_ms: info.deliver_at_ms,
                chunk: info.chunk,
                size_bytes: entry.entry.payload.len() as u32,
            });
            shared.origins.push(index as u32);
        }
        self.distribute(read, entries, next, now_ms);
    }

    /// Lets the dispatcher assign the entries in `metas`, and queues them.
    fn distribute(&mut self, read: ReadId, entries: &[ReadEntry], mut next: Position, now_ms: u64) {
        let Self { shared, sub, topic, .. } = self;
        let offered = shared.origins.iter().map(|origin| &entries[*origin as usize]);
        if let Some(deferred) = filtering::evaluate_selectors(sub, topic, offered, &shared.ack_sets) {
            next = shared.metas[deferred].position;
            shared.metas.truncate(deferred);
            shared.origins.truncate(deferred);
        }
        if !shared.metas.is_empty() {
            backpressure::pause_overfull(self.resume, sub, &shared.metas);
        }
        let selectors = sub.filtering.as_ref().map(|it| &it.queue).filter(|it| !it.is_empty());
        let share = selectors.map(|selectors| |index, key| selectors.share(index, key));
        let shares = share.as_ref().map(|share| share as Shares<'_>);
        if sub.dispatcher.offer_shares(read, &shared.metas, shares, next, now_ms, &mut shared.assignments)
            == Offered::Stale
        {
            return;
        }
        let entries = shares.map_or(entries.into(), |shares| shared.pack_parts(topic, entries, shares));
        self.queue(&entries, now_ms);
    }

    /// Passes the entries that the dispatcher assigned to their consumers' connections, with one call for
    /// consecutive entries of the same consumer.
    fn queue(&mut self, entries: &[ReadEntry], now_ms: u64) {
        let Self { shared, sub, topic, resume, .. } = self;
        let now = topic.mono();
        let catching_up = entries.first().is_some_and(|first| topic.log.has_closed(first.position.ledger));
        let entry_of =
            |assigned: &dispatch::Delivery| &entries[shared.origins[assigned.index as usize] as usize];
        // Exclusive and Failover dispatch does not parse entries. Stats count chunks, so parse entries here,
        // but only on topics that have had chunked messages.
        let is_chunk =
            |entry| topic.context.formats.inspect(entry, false).is_some_and(|info| info.chunk.is_some());
        let mut total = Amount::default();
        for run in shared.assignments.chunk_by(|a, b| a.consumer == b.consumer) {
            let key = run[0].consumer;
            let Some(consumer) = sub.consumers.get_mut(&key) else { continue };
            let mut delivered = run.iter().map(|assigned| {
                let entry = entry_of(assigned);
                let of_part = shared.part_ack_sets.get(&assigned.index);
                let unclaimed = of_part.or_else(|| shared.ack_sets.get(&entry.position)).map(Vec::as_slice);
                DeliveredEntry {
                    position: entry.position,
                    payload: &entry.entry.payload,
                    header: &entry.entry.header,
                    converted_from: entry.converted_from,
                    redelivery_count: assigned.redelivery_count,
                    ack_set: unclaimed.or_else(|| sub.acks.remaining(entry.position)).unwrap_or_default(),
                }
            });
            let info = DeliveryInfo { consumer_epoch: consumer.spec.epoch, catching_up };
            let prefetched = run.iter().map(|it| Prefetched {
                read: entry_of(it).clone(),
                permits: shared.metas[it.index as usize].messages,
                redelivery_count: it.redelivery_count,
            });
            match sub.work.as_mut().map(|work| &mut work.source).filter(|it| it.consumer == Some(key)) {
                Some(source) => sub.dispatcher.set_writable(key, source.prefetch(prefetched)),
                None => consumer.spec.sink.iter().for_each(|sink| sink.deliver(info, &mut delivered)),
            }
            let mut messages = 0;
            let mut bytes = 0;
            let mut redelivered = 0;
            let mut chunks = 0;
            for assigned in run {
                let meta = &shared.metas[assigned.index as usize];
                messages += u64::from(meta.messages);
                bytes += u64::from(meta.size_bytes);
                redelivered += if assigned.redelivery_count > 0 { u64::from(meta.messages) } else { 0 };
                chunks +=
                    u64::from(meta.chunk.is_some() || (topic.has_chunks && is_chunk(entry_of(assigned))));
            }
            if consumer.first_consumed_ms == 0 {
                consumer.first_consumed_ms = now_ms;
            }
            consumer.last_consumed_ms = now_ms;
            consumer.traffic.add([messages, bytes, redelivered, 0, 0], now);
            consumer.chunks.add([chunks], now);
            sub.traffic.add([0, 0, redelivered, 0, 0], now);
            sub.chunks.add([chunks], now);
            total.messages += messages;
            total.bytes += bytes;
            backpressure::pause_if_full(resume, key, consumer, &mut sub.dispatcher, bytes);
        }
        if total.messages > 0 {
            sub.charge(topic, total, Now { mono: now, wall_ms: now_ms });
        }
    }

    /// Notifies the consumers of a terminated topic, once, when no backlog is left.
    fn notify_end_of_topic(&mut self) {
        if !self.topic.log.is_terminated() || self.sub.acks.backlog(&self.sub.log(self.topic)) > 0 {
            return;
        }
        for consumer in self.sub.consumers.values_mut().filter(|consumer| !consumer.reached_end) {
            consumer.reached_end = true;
            if let Some(sink) = &consumer.spec.sink {
                sink.end_of_topic();
            }
        }
    }
}

/// The hash that replaces that of an entry's key, if its producer puts any keys into one batch. All such entries of a
/// partition then go to one consumer, which keeps each key in order.
fn partition_hash(sub: &Subscription, topic: &TopicState) -> Option<u32> {
    let is_ordered =
        sub.mode.is_some_and(|it| it.kind == SubscriptionType::KeyShared && !it.sticky && !it.out_of_order);
    is_ordered.then(|| dispatch::hashing::sticky_hash(topic.name.local().as_bytes()))
}

/// Adds an entry to the delay index if that has missed it, as after a restart.
fn index_delayed(topic: &mut TopicState, entry: &ReadEntry, due_ms: u64) {
    if !topic.delay_index.contains(entry.position) {
        let key_hash = topic.context.formats.inspect(entry, true).map_or(0, |info| info.key_hash);
        delay_index::insert(topic, Delayed { due_ms, position: entry.position, key_hash });
    }
}

fn following(position: Position) -> Position {
    Position::new(position.ledger, position.entry.next())
}

/// Where a repeated read of positions below `end` has stopped. The size limit may have cut it short, so
/// everything after the last entry returned is requested again.
fn after_replay(entries: &[ReadEntry], end: Position) -> Position {
    entries.last().map_or(end, |last| following(last.position))
}
