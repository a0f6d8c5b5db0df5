//! A queue on its subscription. In each turn it applies acknowledgements, lets the engine deliver, meets the engine's
//! needs, and stores the records that are due.

use super::QueueTurn;
use crate::consumer_config::{ConsumerConfig, QueueEvent};
use crate::context::Now;
use crate::indexed::bounds;
use crate::properties::{PAUSE_DELAY, is_paused, topic_properties};
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::subscription::Subscription;
use crate::subscriptions::subscription::places::is_acked;
use crate::subscriptions::subscription::queue::Work;
use crate::subscriptions::subscription::queue_decoder::{Job, Loader};
use crate::subscriptions::subscription::queue_journal::Contents;
use crate::subscriptions::subscription::queue_source::Source;
use crate::subscriptions::table::Subscriptions;
use crate::subscriptions::{acks, persist};
use geminga_broker_dispatch::{ConsumerKey, WaitReason};
use geminga_broker_queue::{Need, PAGE_INDEXES, State};
use geminga_broker_rules::quota::Amount;
use geminga_broker_rules::stored_message::Place;
use geminga_broker_storage::cursor::{AttachmentKey, CursorLog, Log as _, WriteError};
use geminga_common::metadata::cluster_level::Level;
use std::collections::VecDeque;
use std::time::Duration;

/// The most jobs in one run.
const ROUNDS_MAX: usize = 8;
/// How far the stored horizon is ahead of deliveries. A crash marks up to this many new messages as redelivered.
const HORIZON_STEP: u64 = 16_384;
/// A consumer of the dispatcher takes no new entries while it tracks this many messages, and a scan
/// stops while this many are delayed.
const TRACKED_MAX: usize = 500_000;

/// Only a scan tells delayed messages from ready ones. A longer backlog is scanned for that only when a client asks for counts.
const EAGER_SCAN_MAX: u64 = 10_000;
/// How often changed records are stored, and after how long a first delivery gets one.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
const RECENT_MS: u64 = 500;
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);
const PAUSED_INTERVAL: Duration = Duration::from_millis(500);

/// The acknowledgements go first, so that a crash cannot keep a message and lose its record.
fn store(QueueTurn { sub, topic, cursors, resume, .. }: &mut QueueTurn<'_>) {
    if sub.journal.has_changed() && !sub.is_being_deleted {
        persist::persist(sub, cursors, resume, topic);
        write_journal(sub, cursors, resume, topic);
    }
}

fn has_delayed_entries(topic: &TopicState) -> bool {
    !topic.delay_index.runs().is_empty() || !topic.delay_index.buffer().is_empty()
}

/// Starts a write of the changed pages.
fn write_journal(
    sub: &mut Subscription,
    cursors: &CursorLog,
    resume: &Resume<Subscriptions>,
    topic: &TopicState,
) {
    let journal = &mut sub.journal;
    let mut pages = std::mem::take(&mut journal.unwritten);
    let horizon = journal.horizon().unwrap_or(0);
    let Some(cursor) = sub.cursor else {
        journal.receipts.drain(..).for_each(|it| it.send(Ok(())));
        return journal.safe_horizon = horizon;
    };
    if !std::mem::replace(&mut journal.is_stored, true) {
        pages = journal.pages.keys().copied().collect();
    }
    journal.writes += 1;
    let resume = resume.clone();
    let name = sub.name.clone();
    let incarnation = sub.incarnation;
    let receipts = std::mem::take(&mut journal.receipts);
    let done = move |result: Result<(), WriteError>| {
        receipts.into_iter().filter(|_| result.is_ok()).for_each(|it| it.send(Ok(())));
        resume.try_run(move |subs, _| {
            if let Some(Subscription { journal, .. }) = subs.get_same(&name, incarnation) {
                journal.writes -= 1;
                journal.safe_horizon = horizon.min(journal.horizon().unwrap_or(0));
            }
            result.map_err(|error| geminga_broker_rules::TopicError::storage(&error))
        });
    };
    let change =
        |page| (AttachmentKey::Attempts(cursor, page), journal.pages.get(&page).cloned().unwrap_or_default());
    cursors.attach_all(topic.log.topic_id(), pages.into_iter().map(change), Box::new(done));
}

impl Work {
    pub(crate) fn new(
        sub: &mut Subscription,
        topic: &mut TopicState,
        consumer: Option<ConsumerKey>,
        config: ConsumerConfig,
        loader: Loader,
    ) -> Self {
        let mut queue = config.engine();
        let floor = sub.acks.floor();
        let mut source = Source::new(consumer, sub.acks.floor());
        for (index, place, record) in sub.journal.rows(&sub.acks) {
            source.places.insert(place.position, index - u64::from(place.nth), place.batch_size);
            queue.restore(index, record);
        }
        queue.changes.pages.extend(sub.journal.page_numbers());
        let horizon = sub.journal.horizon().unwrap_or(u64::MAX).min(bounds::known(topic).end);
        if consumer.is_none() {
            queue.supply.uncertain_below = horizon;
            sub.journal.set_horizon(horizon);
        }
        Self {
            queue,
            now_ms: 0,
            deleted_below: 0,
            clients: Vec::new(),
            group_members: 0,
            on_event: config.on_event,
            loader,
            fetches: VecDeque::new(),
            inquiries: Vec::new(),
            is_purging: false,
            is_settled: false,
            source,
            receipts: Vec::new(),
            record_receipts: Vec::new(),
            floor,
            horizon,
            is_paused: false,
            checked_at: None,
            save_at: None,
            evict_at: None,
            deadline: None,
        }
    }

    /// Makes the engine and the cursor agree on what is acknowledged.
    fn reconcile(&mut self, turn: &mut QueueTurn<'_>, now: Now) {
        let Self { queue, source, .. } = self;
        if !queue.changes.finished.is_empty() {
            turn.sub.count_acks(source.consumer, queue.changes.finished.len() as u64, now);
        }
        for index in queue.changes.finished.drain(..) {
            source.places.place(index).into_iter().for_each(|place| source.ack(place));
        }
        source.flush(turn);
        let sub = &mut *turn.sub;
        for index in queue.changes.failed.drain(..).filter(|_| source.consumer.is_some()) {
            let Some(Place { position, .. }) = source.places.place(index) else { continue };
            // Messages that wait for a retry must not count for the limits on unacknowledged messages.
            sub.dispatcher.acked_partially(position, 0);
        }
        for position in source.acked.drain(..) {
            let indexes = (0..).zip(source.places.indexes(position).unwrap_or_default());
            indexes
                .filter(|(nth, _)| is_acked(&sub.acks, position, *nth))
                .for_each(|(_, index)| queue.forget(index));
        }
        if std::mem::replace(&mut self.floor, sub.acks.floor()) != self.floor {
            let is_below =
                |index: &u64| source.places.place(*index).is_none_or(|it| it.position < self.floor);
            while let Some(index) = queue.first().filter(is_below) {
                queue.forget(index);
            }
        }
        source.places.prune(&sub.acks);
        for receipt in self.receipts.drain(..) {
            if sub.is_durable() && !sub.fenced {
                sub.writes.receipts.push(receipt)
            } else {
                receipt.send(Ok(()))
            }
        }
    }

    /// The ready messages are read only if others must stay.
    fn purge(&mut self, QueueTurn { sub, topic, durable, .. }: &mut QueueTurn<'_>) {
        let stats = self.queue.stats();
        let old_floor = sub.acks.floor();
        self.queue.purge(bounds::stable(topic));
        if stats.held + stats.dying == 0 && sub.acks.advance_floor(topic.stable_end(), &topic.log) {
            acks::after_change(sub, durable, topic, old_floor, topic.now());
        }
    }

    fn report_position(&self, sub: &Subscription) {
        if sub.is_durable() {
            return;
        }
        let first = self.queue.first().and_then(|index| self.source.places.place(index));
        let position = first.map_or(self.source.scanned.0, |it| it.position).max(self.floor);
        (self.on_event)(QueueEvent::Reached(position));
    }

    /// The dispatcher has applied the rate limits to these entries.
    fn advance_prefetched(&mut self, turn: &mut QueueTurn<'_>, now: Now) -> Need {
        let has_demand = self.queue.consumers.has_demand();
        if has_demand && self.checked_at.is_none_or(|at| now.mono >= at + PAUSE_DELAY) {
            self.checked_at = Some(now.mono);
            self.is_paused = is_paused(&turn.sub.properties)
                || is_paused(&topic_properties(&turn.topic.context.namespaces, &turn.topic.name));
            self.report_position(turn.sub);
        }
        let takes_more = has_demand && self.queue.tracked() < TRACKED_MAX;
        self.queue.supply.unscanned = if takes_more { self.source.prefetched.len() as u64 } else { 0 };
        self.queue.supply.is_paused = self.is_paused;
        if has_demand {
            self.source.refill(turn, now.wall_ms);
        }
        self.queue.advance(now.wall_ms, &mut |_| true)
    }

    fn advance_scanned(&mut self, turn: &mut QueueTurn<'_>, now: Now) -> Need {
        let (unscanned, is_inexact) = self.source.unscanned(turn);
        let queue = &mut self.queue;
        let QueueTurn { sub, topic, .. } = turn;
        let has_demand = queue.consumers.has_demand();
        if !topic.policies.dispatch.delayed_delivery {
            queue.release_delayed();
        }
        let delayed = queue.stats().deferred;
        let has_delays = delayed > 0 || has_delayed_entries(topic);
        let needs_counts = unscanned <= EAGER_SCAN_MAX || !self.inquiries.is_empty();
        queue.supply.is_inexact = is_inexact || (has_delays && needs_counts) || queue.is_restoring();
        queue.supply.unscanned = if delayed < TRACKED_MAX as u64 { unscanned } else { 0 };
        let is_empty = queue.stats().ready == 0;
        let allowance = if has_demand && !is_empty { sub.allowance(topic) } else { Some(Amount::UNLIMITED) };
        queue.supply.horizon = Some(sub.journal.safe_horizon);
        queue.supply.is_paused = allowance.is_none();
        let mut sent = Amount::default();
        let need = queue.advance(now.wall_ms, &mut |bytes| {
            sent = Amount { messages: sent.messages + 1, bytes: sent.bytes + bytes as u64 };
            allowance.is_some_and(|max| sent.messages < max.messages && sent.bytes < max.bytes)
        });
        if sent.messages > 0 {
            sub.charge(topic, sent, now);
        }
        // A waiting consumer must not delay the next message by a write.
        let next = if is_empty && queue.consumers.iter().len() > 0 {
            bounds::stable(topic)
        } else {
            queue.furthest()
        };
        if (need == Need::Horizon || queue.consumers.iter().len() > 0)
            && next + HORIZON_STEP / 2 > self.horizon
        {
            self.horizon = next + HORIZON_STEP;
            sub.journal.set_horizon(self.horizon);
        }
        if need == Need::Resume && allowance.is_some() { Need::Turn } else { need }
    }

    /// Returns whether it has started a job.
    fn start_job(&mut self, turn: &mut QueueTurn<'_>, need: Need, now: Now) -> bool {
        if !turn.sub.read_backoff.may_read(now.mono) || self.loader.job.is_some() {
            return false;
        }
        match (self.fetches.pop_front(), need) {
            (Some((Place { position, nth, .. }, reply)), _) => {
                let is_stored = turn.topic.log.holds(position) && turn.topic.is_committed(position);
                if is_stored && !is_acked(&turn.sub.acks, position, nth.into()) {
                    let outcome = turn.topic.log.read_at(&[position], 0);
                    self.loader.start(turn, &self.source, Job::Fetch(reply), outcome);
                } else {
                    reply.send(Ok(Vec::new()));
                }
            }
            (None, Need::Scan | Need::ScanAhead) => self.loader.scan(turn, &mut self.source),
            (None, Need::Load | Need::LoadAhead) => self.loader.load(turn, &self.source, &mut self.queue),
            (None, _) => return false,
        }
        true
    }

    /// Passes the changed records to the journal, except first deliveries since `recent_ms`. Most of those are
    /// acknowledged soon, and so are never written.
    fn save(&mut self, sub: &mut Subscription, recent_ms: u64) {
        for page in std::mem::take(&mut self.queue.changes.pages) {
            let indexes = page * PAGE_INDEXES..(page + 1) * PAGE_INDEXES;
            let mut has_recent = false;
            let rows = self.queue.records(indexes).filter_map(|(index, record, delivered_ms)| {
                let is_recent = record.attempts == 1
                    && matches!(record.state, State::Held(_))
                    && delivered_ms > recent_ms;
                has_recent |= is_recent;
                if is_recent { None } else { Some((index, self.source.places.place(index)?, record)) }
            });
            sub.journal.set_rows(page, rows);
            self.queue.changes.pages.extend(has_recent.then_some(page));
        }
    }

    /// Answers the polls and inquiries that need not wait, and runs the timers.
    fn finish_turn(&mut self, turn: &mut QueueTurn<'_>, need: Need, now: Now) {
        let error = turn.sub.read_backoff.wait_reason().filter(|_| matches!(need, Need::Scan | Need::Load));
        let is_settled = error.is_some() || matches!(need, Need::Nothing | Need::ScanAhead | Need::LoadAhead);
        self.is_settled = is_settled && error.is_none();
        let is_paused = need == Need::Resume && self.is_paused;
        self.queue.end_polls((is_settled || is_paused).then_some(now.wall_ms), error.as_deref());
        let stats = self.queue.stats();
        if is_settled || need == Need::Resume {
            self.inquiries.drain(..).for_each(|reply| reply.send(Ok(stats)));
        }
        if self.save_at.take_if(|at| *at <= now.mono).is_some() || !self.record_receipts.is_empty() {
            turn.sub.journal.receipts.append(&mut self.record_receipts);
            self.save(turn.sub, now.wall_ms.saturating_sub(RECENT_MS));
        }
        if self.evict_at.take_if(|at| *at <= now.mono).is_some() {
            self.queue.evict_old();
        }
        self.save_at =
            self.save_at.or((!self.queue.changes.pages.is_empty()).then(|| now.mono + SAVE_INTERVAL));
        self.evict_at = self.evict_at.or(self.queue.has_cache().then(|| now.mono + EVICTION_INTERVAL));
        let wait_ms =
            stats.wake_ms.and_then(|at| at.checked_sub(now.wall_ms)).filter(|ms| *ms > 0 || is_settled);
        let timer = wait_ms.map(|ms| now.mono.saturating_add(Duration::from_millis(ms)));
        let timers = [timer, self.save_at, self.evict_at, is_paused.then(|| now.mono + PAUSED_INTERVAL)];
        self.deadline = timers.into_iter().flatten().min();
    }
}

impl Work {
    /// Returns whether it needs another turn at once. Polls end only if this run is the last of the turn.
    pub(super) fn run(&mut self, turn: &mut QueueTurn<'_>, is_last: bool) -> bool {
        let now = turn.topic.now();
        let prefetched = self.source.prefetched.len();
        let mut rounds = 0;
        if std::mem::take(&mut self.is_purging) {
            self.purge(turn);
        }
        self.reconcile(turn, now);
        let mut need = loop {
            self.loader.resume(turn, &mut self.source, &mut self.queue);
            let need = match self.source.consumer {
                Some(_) => self.advance_prefetched(turn, now),
                None => self.advance_scanned(turn, now),
            };
            self.reconcile(turn, now);
            rounds += 1;
            if rounds > ROUNDS_MAX || !self.start_job(turn, need, now) {
                break need;
            }
        };
        // The dispatcher may have stopped for a lack of room that this run has ended.
        let was_full = matches!(
            turn.sub.dispatcher.wait_reason(),
            Some(WaitReason::NoPermits | WaitReason::ConsumersNotWritable)
        );
        if was_full && self.source.prefetched.len() < prefetched && self.queue.consumers.has_demand() {
            need = Need::Turn;
        }
        if is_last {
            self.finish_turn(turn, need, now);
            store(turn);
        }
        let may_pass = need == Need::Horizon && turn.sub.journal.writes == 0;
        need == Need::Turn || rounds > ROUNDS_MAX || may_pass
    }

    /// Passes the whole state to the journal.
    pub(super) fn close(mut self, turn: &mut QueueTurn<'_>) {
        if turn.sub.is_being_deleted {
            return;
        }
        self.reconcile(turn, turn.topic.now());
        self.report_position(turn.sub);
        self.save(turn.sub, u64::MAX);
        if self.source.consumer.is_none() {
            turn.sub.journal.set_horizon(self.queue.supply.uncertain_below);
            self.save_counts(turn);
        }
        store(turn);
    }

    /// Stores the counts if they are exact, so that stats need not load the topic.
    fn save_counts(&mut self, turn: &mut QueueTurn<'_>) {
        let Some(counts) = self.queue.closed_counts().filter(|_| self.is_settled) else { return };
        let (unscanned, is_inexact) = self.source.unscanned(turn);
        let QueueTurn { sub, topic, .. } = turn;
        let needs_scan = unscanned > 0 && (is_inexact || counts.deferred > 0 || has_delayed_entries(topic));
        let bounds = bounds::known(topic);
        let is_exact = unscanned == self.queue.supply.unscanned && !needs_scan && bounds.stable == bounds.end;
        if is_exact && topic.context.level.allows(Level::QUEUE_COUNTS) {
            let contents = Contents { end_index: bounds.end, unacked_entries: sub.acks.backlog(&topic.log) };
            sub.journal.set_counts(contents, counts);
        }
    }
}
