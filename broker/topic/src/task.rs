//! The task that owns a topic.
//!
//! In one *turn*, an iteration of its main loop, it takes all messages from the mailbox and handles them,
//! then appends once, dispatches the subscriptions and writes the cursors that are due. A turn never waits:
//! slow work runs elsewhere and returns as a message. Between turns the task sleeps until the next message or
//! deadline, so an idle topic costs no CPU.

mod admin;
pub mod non_persistent;
mod parts;
mod placeholder;

use super::compaction::{self, Compactor};
use super::context::{Now, TopicContext};
use super::delay_index;
use super::handle::TopicHandle;
use super::idle::{self, IdleTimer};
use super::inactivity::Inactivity;
use super::indexed::batch_index;
use super::list_waits::ListWaits;
use super::log::TopicLog;
use super::message::Message;
use super::offloader::Offloader;
use super::publisher::{Publisher, SnapshotStore, append_batch};
use super::quota_rollover::QuotaRollover;
use super::request::{Admitted, Attach, ConsumerRequest, ProducerSpec};
use super::retention::Retention;
use super::state::{TopicState, configure_log};
use super::subscriptions::{self, Delivery, Expiry, Subscriptions, replication};
use super::suspended::SuspendedClients;
use super::transactions::{StoredState, Transactions};
use crate::expiry_rule::Rule;
use crate::message::resume;
use crate::part::{Effect, Turn};
use crate::quota::TopicSize;
use crate::replicator::{Replicator, Transport};
use crate::request::AdminRequest;
use crate::state::adapt_policies;
use crate::state::batch_index::BatchIndex;
use crate::topic_metadata::delete_after_topic;
use crate::unloaded_stats::{LEAD, Settled};
use geminga_bookie_client::ledgers::AppendError;
use geminga_broker_cluster::placement::TopicLoad;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{self, AttachmentKey, Attachments, CursorLog};
use geminga_broker_storage::managed_ledger as ml;
use geminga_common::clock::Mono;
use geminga_common::error::Coded as _;
use geminga_common::ids::Position;
use geminga_common::low_priority::Stopped;
use geminga_common::mailbox::{Inbox, Mailbox, mailbox};
use geminga_common::names::TopicName;
use parts::{Cursors, HeldClients, Indexes, Parts};
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The shortest time between two checks of an open ledger for time-based rollover.
const TICK: Duration = Duration::from_secs(5);
/// Keeps a very distant deadline from overflowing the timer.
const SLEEP_MAX: Duration = Duration::from_hours(365 * 24);
/// The longest that new clients wait while a topic that was just loaded checks its backlog.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// What loading a topic produces, besides its log.
pub(crate) struct LoadedTopic {
    pub(crate) name: TopicName,
    pub(crate) size: TopicSize,
    pub(crate) load: TopicLoad,
    pub(crate) cursors: CursorLog,
    pub(crate) subscriptions: cursor::log::Subscriptions,
    pub(crate) attachments: Attachments,
    pub(crate) replication: Option<Arc<dyn Transport>>,
}

/// The mailbox of a topic that is being loaded. The managed ledger needs it before the task can be built.
pub(crate) struct TopicMailbox {
    pub(crate) mailbox: Mailbox<Message>,
    inbox: Inbox<Message>,
}

impl TopicMailbox {
    pub(crate) fn new() -> Self {
        let (mailbox, inbox) = mailbox();
        Self { mailbox, inbox }
    }

    /// The callback for the managed ledger's events.
    pub(crate) fn log_events(&self) -> ml::Events {
        let mailbox = self.mailbox.clone();
        Arc::new(move |event| mailbox.put(Message::Log(event)))
    }
}

/// What the broker must know about a topic that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exit {
    /// A transaction on the topic's metadata record failed its ownership conditions, so the bundle may have
    /// another owner.
    pub(crate) ownership_in_doubt: bool,
    /// Set if the topic was unloaded because it was idle.
    pub(crate) settled: Option<Settled>,
}

/// A change of the topic's metadata record that the task is waiting for.
pub(crate) enum RecordChange {
    Close,
    Terminate(Reply<Option<Position>>),
    Delete(Reply<()>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// Waiting for the ledger to close and for the last cursor writes.
    Unloading {
        ledger_closed: bool,
    },
    Ended,
}

pub(crate) struct TopicTask {
    pub(crate) topic: TopicState,
    pub(crate) subscriptions: Subscriptions,
    parts: Parts,
    is_deleted: bool,
    pub(crate) record_changes: HashMap<ml::Token, RecordChange>,
    pub(crate) mailbox: Mailbox<Message>,
    inbox: Inbox<Message>,
    policy_changes: watch::Receiver<u64>,
    phase: Phase,
    /// Replies and their results, sent once the topic has ended and the broker has removed it from its table
    /// of loaded topics.
    after_exit: Vec<(Reply<()>, Result<(), TopicError>)>,
    /// A request to suspend the topic, with the clients so far. It is answered together with `after_exit`.
    suspension: Option<Box<(Reply<SuspendedClients>, SuspendedClients)>>,
    load: TopicLoad,
    ownership_in_doubt: bool,
    outputs: Vec<ml::Output>,
    ticked: Mono,
    /// When an open ledger needs its next tick.
    tick_at: Mono,
    idle: IdleTimer,
}

impl TopicTask {
    /// Creates the task of a topic. It is boxed because the future of `run` would otherwise hold two copies
    /// of it, and there are many topics.
    pub(crate) fn new(
        context: Arc<TopicContext>,
        TopicMailbox { mailbox, inbox }: TopicMailbox,
        ledger: impl TopicLog + 'static,
        loaded: LoadedTopic,
    ) -> Box<Self> {
        let LoadedTopic { name, size, load, cursors, subscriptions, attachments, replication } = loaded;
        // Subscribe to policy changes before reading the policies, so that no change is missed.
        let policy_changes = context.namespaces.changes();
        let mut topic = TopicState::new(
            context,
            Arc::new(name),
            Box::new(ledger),
            size,
            resume(&mailbox, Message::State),
        );
        topic.restore(&attachments);
        delay_index::load(&mut topic);
        let snapshots =
            SnapshotStore { cursors: cursors.clone(), resume: resume(&mailbox, Message::Publisher) };
        let is_size_unknown =
            topic.policies.backlog.size.is_some() && topic.log.ledgers().is_some_and(|it| it.has_unlisted());
        let held = HeldClients { deadline: topic.mono() + CHECK_TIMEOUT, requests: Vec::new() };
        let outputs = mailbox.clone();
        let parts = Parts {
            retention: Retention::new(resume(&mailbox, Message::Retention)),
            quota_rollover: QuotaRollover::default(),
            held: (topic.policies.backlog.depend_on_age() || is_size_unknown).then_some(held),
            expiry: Expiry::new(&topic),
            inactivity: Inactivity::default(),
            transactions: Transactions::new(resume(&mailbox, Message::Transactions)),
            offloader: Offloader::new(resume(&mailbox, Message::Offloader)),
            publisher: Publisher::new(&mut topic, snapshots, attachments.get(&AttachmentKey::Deduplication)),
            indexes: Indexes,
            compactor: Compactor::new(resume(&mailbox, Message::Compactor)),
            delivery: Delivery::new(Arc::new(move |output| outputs.put(Message::LogOutput(output)))),
            non_persistent: None,
            cursors: Cursors,
            list_waits: ListWaits::default(),
        };
        Box::new(Self {
            subscriptions: Subscriptions::new(
                &topic,
                cursors,
                subscriptions,
                &attachments,
                resume(&mailbox, Message::Subscriptions),
                Box::new(move |topic, resume, target| {
                    Replicator::start(replication.as_deref(), topic, resume, target)
                }),
            ),
            parts,
            is_deleted: false,
            record_changes: HashMap::new(),
            mailbox,
            inbox,
            policy_changes,
            phase: Phase::Serving,
            after_exit: Vec::new(),
            suspension: None,
            load,
            ownership_in_doubt: false,
            outputs: Vec::new(),
            ticked: Mono::ZERO,
            tick_at: Mono::ZERO,
            idle: IdleTimer::new(&topic),
            topic,
        })
    }

    /// Must be called before [`Self::run`] on a persistent topic.
    pub(crate) fn recover(&mut self, stored: StoredState, batches: Option<Box<BatchIndex>>) {
        self.topic.batches = batches;
        self.parts.transactions.recover(&mut self.topic, stored);
    }

    /// Keeps hiding the messages that expired under a retention which was replaced while the topic was idle.
    pub(crate) fn resume_from(&mut self, settled: &Settled) {
        let just_now = (settled.rules != self.topic.policies.timing_hash()).then(|| self.topic.wall_ms());
        if let Some((retention, at_ms)) = settled.retention.zip(settled.replaced_ms.or(just_now)) {
            self.parts.retention.replaced(retention, at_ms);
        }
    }

    pub(crate) fn handle(&self) -> TopicHandle {
        TopicHandle::new(self.topic.name.clone(), self.mailbox.clone(), self.idle.usage.clone())
    }

    /// Runs until the topic is unloaded or fails. `on_exit` is called before any waiting request is answered.
    /// An idle topic unloads itself if `try_release` returns true.
    pub(crate) async fn run(mut self: Box<Self>, try_release: impl Fn() -> bool, on_exit: impl FnOnce(Exit)) {
        let mut batch = Vec::new();
        let mut settled = None;
        // Polling the broker's own token, or registering a new timer, would take a global lock in every turn.
        let mut draining = pin!(self.topic.context.draining.child_token().cancelled_owned());
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        let mut timer_at = None;
        Box::pin(compaction::load_spans(&mut self.topic)).await;
        // Wake the task once, so that it applies retention and offload policies even if no client ever comes.
        self.mailbox.put(Message::PoliciesChanged);
        replication::reconcile(&mut self.subscriptions, &mut self.topic);
        subscriptions::table_copy::reconcile(&mut self.subscriptions, &mut self.topic);
        while self.phase != Phase::Ended {
            let now = self.topic.now();
            self.subscriptions.end_turn(&self.topic, now);
            if self.idle.is_due(&self.topic, self.has_clients(), now.mono) {
                settled = self.unload_if_idle(now, &try_release);
            }
            let deadline = self.deadline(now).into_iter().chain(self.idle.deadline(&self.topic)).min();
            if let Some(at) = deadline.filter(|_| deadline != timer_at || timer.is_elapsed()) {
                let wait = at.saturating_sub(now.mono).min(SLEEP_MAX);
                timer.as_mut().reset(tokio::time::Instant::now() + wait);
                timer_at = deadline;
            }
            let more_to_dispatch = self.parts.delivery.has_more();
            let sleep = async {
                match deadline {
                    // Let other tasks on this thread run, then continue.
                    _ if more_to_dispatch => tokio::task::yield_now().await,
                    Some(_) => timer.as_mut().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut draining, if self.phase == Phase::Serving => self.unload(None),
                () = self.inbox.take(&mut batch) => {}
                () = sleep => {}
            }
            self.refresh_policies();
            let compressed = self
                .parts
                .publisher
                .bytes_to_unpack(&self.topic, batch.iter().filter_map(Message::as_publish));
            if self.topic.unpacking.begin_turn(compressed) {
                let Ok(task) = Box::pin(self.turn_in_background(std::mem::take(&mut batch))).await else {
                    return;
                };
                self = task;
            } else {
                self.turn(&mut batch);
            }
        }
        // Do this while the topic is still listed as loaded, so that it cannot be created again in between.
        // A non-persistent topic also ends when it is merely unused, and must keep its grants then.
        if self.is_deleted && self.parts.non_persistent.is_none() {
            let cursors = self.subscriptions.cursor_log();
            Box::pin(delete_after_topic(&self.topic, cursors)).await;
        }
        on_exit(Exit { ownership_in_doubt: self.ownership_in_doubt, settled });
        self.after_exit.drain(..).for_each(|(reply, result)| reply.send(result));
        if let Some((reply, mut clients)) = self.suspension.take().map(|suspension| *suspension) {
            clients.producers = self.parts.publisher.take_suspended();
            reply.send(Ok(clients));
        }
    }

    fn turn(&mut self, batch: &mut Vec<Message>) {
        for message in batch.drain(..) {
            self.handle_message(message);
        }
        self.finish_turn();
    }

    async fn turn_in_background(mut self: Box<Self>, mut batch: Vec<Message>) -> Result<Box<Self>, Stopped> {
        let pool = self.topic.context.background.clone();
        let runtime = tokio::runtime::Handle::current();
        let turn = move || {
            // The tasks and timers that the turn starts belong to the broker's runtime.
            let _entered = runtime.enter();
            self.turn(&mut batch);
            self
        };
        pool.blocking(turn).await
    }

    fn unload_if_idle(&mut self, now: Now, try_release: impl Fn() -> bool) -> Option<Settled> {
        let wait = self.deadline(now).map(|at| at.saturating_sub(now.mono));
        let (parts, mut turn) = self.parts_and_turn(now.mono);
        let is_busy = wait.is_some_and(|wait| wait < 2 * LEAD)
            || parts.all().into_iter().flatten().any(|part| part.is_busy(&mut turn));
        if is_busy || !try_release() {
            return None;
        }

        let due_ms = wait.map(|wait| now.wall_ms.saturating_add((wait - LEAD).as_millis() as u64));
        let settled = idle::settled(&mut self.topic, due_ms);
        self.unload(None);
        Some(settled)
    }

    /// Reloads the policies if they have changed. This runs before messages are handled, so that a change
    /// applies to every request sent after the change was confirmed.
    fn refresh_policies(&mut self) {
        if !self.policy_changes.has_changed().unwrap_or(false) {
            return;
        }
        self.policy_changes.mark_unchanged();
        let policies = self.topic.context.policies.resolve(&self.topic.name);
        let policies = adapt_policies(&self.topic.name, policies);
        configure_log(&mut *self.topic.log, &policies);
        if (policies.backlog.retention, &policies.cleanup)
            != (self.topic.policies.backlog.retention, &self.topic.policies.cleanup)
        {
            self.parts.retention.retention_changed(Rule::of(&self.topic));
            self.parts.compactor.rules_changed();
        }
        let old = std::mem::replace(&mut self.topic.policies, policies);
        self.topic.quotas = self.topic.context.quotas.of_namespace(self.topic.name.namespace());
        if old.backlog != self.topic.policies.backlog {
            self.parts.retention.rules_changed();
        }
        self.parts.offloader.reconsider();
        self.parts.publisher.policies_changed(&mut self.topic);
        subscriptions::table_copy::reconcile(&mut self.subscriptions, &mut self.topic);
        self.parts.retention.trim(&mut self.topic, &self.subscriptions);
        self.topic.outflow.configure(&self.topic.policies, self.topic.context.clock.mono());
        self.subscriptions.policies_changed(&self.topic);
        replication::reconcile(&mut self.subscriptions, &mut self.topic);
    }

    fn handle_message(&mut self, message: Message) {
        if let Some(held) = &mut self.parts.held
            && matches!(message, Message::AddProducer(..) | Message::Subscribe(..))
        {
            return held.requests.push(message);
        }
        if self.may_see_expired(&message)
            && self.parts.retention.is_start_outdated(&self.topic, &self.subscriptions)
        {
            let mailbox = self.mailbox.clone();
            return self.topic.start_requests.push(Reply::new(move |_| mailbox.put(message)));
        }
        let Some(message) =
            self.parts.list_waits.admit(&self.subscriptions, &mut self.topic, &self.mailbox, message)
        else {
            return;
        };
        // The frequent messages activate only the subscriptions that they concern.
        if !matches!(
            message,
            Message::Publish(_)
                | Message::Append(_)
                | Message::Reader(_)
                | Message::LogOutput(ml::Output::Read { .. })
                | Message::Log(_)
                | Message::Consumer(..)
                | Message::Subscribe(..)
                | Message::Subscriptions(_)
        ) {
            self.subscriptions.activate_all();
        }
        let Some(message) = non_persistent::intercept(self, message) else { return };
        let result = self.route(message);
        self.settle(result);
    }

    /// Whether a request can reach entries that no subscription needs.
    fn may_see_expired(&self, message: &Message) -> bool {
        use AdminRequest::{Browse, CreateSubscription, Entry, FindTime, NthEntry, Seek};
        match message {
            Message::Subscribe(spec, _) => self.subscriptions.get(&spec.subscription).is_none(),
            Message::Consumer(_, request) => matches!(request, ConsumerRequest::Seek(..)),
            Message::Admin(request) => {
                matches!(
                    **request,
                    Browse(..) | CreateSubscription(..) | Entry(..) | FindTime(..) | NthEntry(..) | Seek(..)
                )
            }
            _ => false,
        }
    }

    fn route(&mut self, message: Message) -> Result<(), TopicError> {
        let topic = &mut self.topic;
        let subs = &mut self.subscriptions;
        match message {
            Message::Publish(publish) => {
                placeholder::publish(&mut self.parts.publisher, subs, topic, &self.mailbox, publish)
            }
            Message::Append(append) => append_batch(&mut self.parts.publisher, topic, *append),
            Message::Log(event) => {
                topic.log.on_event(event, &mut self.outputs);
                self.handle_outputs();
            }
            Message::LogOutput(output) => self.handle_output(output),
            Message::RecordDeleted(result, reply) => non_persistent::record_deleted(self, result, reply),
            Message::Consumer(key, mut request) => {
                subs.translate_view_acks(topic, key, &mut request);
                subscriptions::handle(subs, topic, key, request);
            }
            Message::AddProducer(_, reply) if topic.refuses_clients() => {
                reply.send(Err(TopicError::NotReady))
            }
            Message::Subscribe(_, reply) if topic.refuses_clients() => reply.send(Err(TopicError::NotReady)),
            Message::AddProducer(spec, reply) => self.add_producer(spec, reply),
            Message::RemoveProducer(key, reply) => self.parts.publisher.remove(topic, key, reply),
            Message::Subscribe(spec, reply) => subscriptions::subscribe(subs, topic, spec, reply),
            Message::Admin(request) => self.admin(*request),
            Message::Transaction(request, reply) => {
                self.parts.transactions.handle(subs, topic, request, reply)
            }
            Message::IsUnused(reply) => {
                let is_trimmed = topic.name.is_persistent() && topic.log.stored_bytes() == 0;
                let is_empty = topic.log.last_confirmed().is_none() || is_trimmed;
                reply.send(Ok(is_empty
                    && !self.parts.publisher.has_local_producers()
                    && subs.accept_any_schema()));
            }
            #[cfg(any(test, feature = "test-util"))]
            Message::IsSettled(reply) => {
                let reading = subs.iter().any(|sub| sub.reading.is_some());
                reply.send(Ok(!reading && !self.parts.delivery.has_more()));
            }
            Message::PoliciesChanged | Message::Listed(_) => {}
            Message::SuspectBookies(suspects) => {
                if let Some(ledger) = topic.log.ledgers() {
                    ledger.probe(&suspects);
                }
            }
            Message::Suspend(reply) => {
                let clients =
                    SuspendedClients { producers: Vec::new(), consumers: subs.remove_all_consumers() };
                self.suspension = Some(Box::new((reply, clients)));
                self.parts.publisher.suspend();
                self.unload(None);
            }
            Message::OwnershipLost(reply) => {
                self.after_exit.push((reply, Ok(())));
                return Err(TopicError::NotReady);
            }
            Message::CursorsWritten(result, reply) => return self.delete_record(result, reply),
            Message::Subscriptions(then) => return then(subs, topic),
            Message::Retention(then) => return then(&mut self.parts.retention, topic),
            Message::Publisher(then) => return then(&mut self.parts.publisher, topic),
            Message::Compactor(then) => return then(&mut self.parts.compactor, topic),
            Message::Transactions(then) => return then(&mut self.parts.transactions, topic),
            Message::State(then) | Message::Reader(then) => return then(&mut (), topic),
            Message::Offloader(then) => return then(&mut self.parts.offloader, topic),
        }
        Ok(())
    }

    /// Follows up on a handled message or timer: ends the topic after an error or a finished unload, and
    /// trims ledgers if `trim_due` is set.
    fn settle(&mut self, result: Result<(), TopicError>) {
        if let Err(reason) = result {
            return self.fail(&reason);
        }
        self.parts.transactions.apply(&mut self.subscriptions, &mut self.topic);
        if std::mem::take(&mut self.topic.trim_due) {
            self.parts.retention.trim(&mut self.topic, &self.subscriptions);
        }
        if self.phase == (Phase::Unloading { ledger_closed: true }) && !self.subscriptions.is_writing() {
            self.end(&TopicError::NotReady);
        }
    }

    fn finish_turn(&mut self) {
        if self.phase == Phase::Ended {
            return;
        }
        let now = self.topic.mono();
        self.tick_at = self.ticked + TICK;
        if now >= self.tick_at {
            self.ticked = now;
            self.topic.log.on_tick(&mut self.outputs);
            self.handle_outputs();
            self.settle(Ok(()));
            self.tick_at = self.topic.log.ledgers().map_or(now, |it| it.next_tick()).max(now + TICK);
        }
        self.subscriptions.activate_due(now);
        self.subscriptions.drop_absent_readers(&self.topic, now);
        if !replication::holds_appends(&self.subscriptions) {
            self.append();
        }
        if let Err(reason) = self.run_parts(now) {
            return self.fail(&reason);
        }
        let producers = self.parts.publisher.producer_count();
        let consumers = self.subscriptions.consumer_count();
        self.load.update(self.parts.publisher.totals(), self.topic.outflow.totals, producers, consumers);
        if let Some(ledgers) = self.topic.log.ledgers() {
            self.topic.storage_meter.set_read_total(ledgers.entries_fetched(), now);
        }
    }

    /// The earliest time at which the task must wake, even if its mailbox stays empty.
    fn deadline(&mut self, now: Now) -> Option<Mono> {
        let tick_at = self.topic.log.has_open_ledger().then_some(self.tick_at);
        let (parts, turn) = self.parts_and_turn(now.mono);
        parts.all().into_iter().filter_map(|part| part?.deadline(&turn, now)).chain(tick_at).min()
    }

    fn parts_and_turn(&mut self, now: Mono) -> (&mut Parts, Turn<'_>) {
        let Parts { publisher, transactions, held, retention, .. } = &self.parts;
        let turn = Turn {
            now,
            published: *publisher.traffic(),
            published_total: publisher.totals().0,
            has_clients: self.has_clients(),
            is_in_use: !publisher.is_idle() || transactions.is_coordinating() || held.is_some(),
            is_checking_backlog: retention.is_checking(),
            topic: &mut self.topic,
            subs: &mut self.subscriptions,
        };
        (&mut self.parts, turn)
    }

    fn run_parts(&mut self, now: Mono) -> Result<(), TopicError> {
        let mut done = 0;
        loop {
            let (parts, mut turn) = self.parts_and_turn(now);
            let effect = parts.all().into_iter().skip(done).find_map(|part| {
                done += 1;
                part?.finish_turn(&mut turn)
            });
            match effect {
                None => return Ok(()),
                Some(Effect::Fail(reason)) => return Err(reason),
                Some(Effect::DrainProducers(reason)) => self.drain_producers(&reason),
                Some(Effect::AdmitHeldClients) => {
                    for request in self.parts.held.take().into_iter().flat_map(|held| held.requests) {
                        self.handle_message(request);
                    }
                }
                Some(Effect::Delete) => self.delete_inactive(),
                Some(Effect::Free) => non_persistent::delete_record(self, false, Reply::new(drop)),
            }
        }
    }

    /// Adds a producer, after creating its initial subscription and recovering the deduplication state.
    fn add_producer(&mut self, mut spec: Box<ProducerSpec>, reply: Reply<Attach<Admitted>>) {
        match self.parts.publisher.check_new(&self.topic, &spec) {
            Ok(()) => {}
            Err(TopicError::QuotaExceeded(_))
                if replication::overrides_quota(&self.subscriptions, &spec.name) => {}
            Err(error) => return reply.send(Err(error)),
        }
        let missing = spec.initial_subscription.take().filter(|name| self.subscriptions.get(name).is_none());
        if missing.is_none() && self.parts.publisher.is_ready() {
            if let Some(ledgers) = self.topic.log.ledgers() {
                ledgers.expect_appends();
            }
            replication::producer_added(&mut self.subscriptions, &mut self.topic, &spec.name);
            return self.parts.publisher.add(&mut self.topic, spec, reply);
        }
        let mailbox = self.mailbox.clone();
        let again = Reply::new(move |prepared| match prepared {
            Ok(()) => mailbox.put(Message::AddProducer(spec, reply)),
            Err(error) => reply.send(Err(error)),
        });
        match missing {
            Some(name) => {
                subscriptions::create_initial(&mut self.subscriptions, &mut self.topic, name, again)
            }
            None => self.parts.publisher.when_ready(again),
        }
    }

    /// Whether a producer or consumer other than a replicator is connected.
    pub(crate) fn has_clients(&self) -> bool {
        self.parts.publisher.has_local_producers()
            || self.subscriptions.consumer_count() > 0
            || !self.topic.offset_readers.is_empty()
    }

    fn append(&mut self) {
        if let Err(reason) = self.parts.publisher.append(&mut self.topic) {
            self.fail(&reason);
        }
    }

    /// Stops accepting sends, and closes each producer after its last receipt.
    pub(crate) fn drain_producers(&mut self, reason: &TopicError) {
        self.append();
        self.parts.publisher.drain(reason);
    }

    fn handle_outputs(&mut self) {
        let mut outputs = std::mem::take(&mut self.outputs);
        // Update the tenant's usage before any client learns of these outputs.
        self.topic.size.set_stored(self.topic.log.stored_bytes());
        if outputs.iter().any(|o| matches!(o, ml::Output::RecordChanged { .. } | ml::Output::Trimmed { .. }))
        {
            self.topic.size.set_offloaded(self.topic.log.offloaded_bytes());
        }
        for output in outputs.drain(..) {
            self.handle_output(output);
        }
        self.outputs = outputs;
    }

    fn handle_output(&mut self, output: ml::Output) {
        if !matches!(output, ml::Output::Read { .. }) {
            self.subscriptions.activate_all();
        }
        let topic = &mut self.topic;
        match output {
            ml::Output::Appended { first, count } => {
                for (producer, entries) in self.parts.publisher.appended(topic, first, count) {
                    subscriptions::addressed::stored(&mut self.subscriptions, topic, &producer, &entries);
                }
            }
            ml::Output::AppendFailed { count, error } => {
                self.parts.publisher.append_failed(topic, count, &error)
            }
            ml::Output::Read { token, result } if self.parts.delivery.awaits(token) => {
                self.parts.delivery.read_done(&mut self.subscriptions, topic, token, result);
            }
            ml::Output::Read { token, result } => topic.read_done(token, result),
            ml::Output::Found { token, result } => topic.search_done(token, result),
            ml::Output::RecordChanged { token, result } if self.parts.offloader.awaits(token) => {
                self.parts.offloader.record_changed(topic, token, result);
            }
            ml::Output::RecordChanged { token, result } => {
                let result = result.map_err(|error| TopicError::Metadata(error.code(), error.to_string()));
                match (self.record_changes.remove(&token), topic.take_side_change(token)) {
                    (Some(change), _) => self.record_changed(change, result),
                    (_, Some(then)) => then(topic, result),
                    (None, None) => self.parts.publisher.record_changed(topic, token, result),
                }
            }
            ml::Output::Listed => subscriptions::listing::listed(&mut self.subscriptions, topic),
            ml::Output::Trimmed { first, ledgers } => {
                tracing::debug!(topic = %topic.name, %first, ledgers, "trimmed consumed ledgers");
            }
            ml::Output::Poisoned(ml::PoisonReason::Writer(AppendError::DiskFull)) => self.disk_full(),
            ml::Output::Poisoned(reason) => {
                self.ownership_in_doubt |= matches!(reason, ml::PoisonReason::RecordLost);
                self.fail(&TopicError::storage(&reason));
            }
        }
    }

    fn record_changed(&mut self, change: RecordChange, result: Result<(), TopicError>) {
        match change {
            // A ledger that could not be closed is recovered when the topic is next loaded.
            RecordChange::Close if self.phase == Phase::Ended => {}
            RecordChange::Close => {
                self.parts.publisher.unload(&self.topic);
                batch_index::unload(&mut self.topic);
                self.phase = Phase::Unloading { ledger_closed: true };
            }
            RecordChange::Terminate(reply) => {
                if result.is_ok() {
                    self.parts.publisher.close_all(&TopicError::Terminated);
                }
                // Of two concurrent requests to terminate, the second fails only because the first succeeded.
                let result = if self.topic.log.is_terminated() { Ok(()) } else { result };
                reply.send(result.map(|()| self.topic.log.last_confirmed()));
            }
            RecordChange::Delete(reply) => {
                self.is_deleted = result.is_ok();
                self.after_exit.push((reply, result));
                self.end(&TopicError::NotReady);
                if self.is_deleted {
                    self.subscriptions.clear();
                    self.topic.context.quotas.storage.remove(&self.topic.name, &self.topic.size);
                }
            }
        }
    }

    /// Starts an orderly close: no new work, pending sends answered, acknowledgements stored, the ledger closed.
    pub(crate) fn unload(&mut self, reply: Option<Reply<()>>) {
        self.after_exit.extend(reply.map(|reply| (reply, Ok(()))));
        if self.phase != Phase::Serving {
            return;
        }
        self.phase = Phase::Unloading { ledger_closed: false };
        self.topic.closing = true;
        self.drain_producers(&TopicError::NotReady);
        subscriptions::work::close_all(&mut self.subscriptions, &mut self.topic);
        self.subscriptions.close_all_consumers();
        subscriptions::persist_all(&mut self.subscriptions, &self.topic);
        self.record_changes.insert(self.topic.log.close(), RecordChange::Close);
    }

    /// Ends the topic because its log or cursors can no longer be written. Clients reconnect and load it again.
    fn fail(&mut self, reason: &TopicError) {
        tracing::warn!(topic = %self.topic.name, why = %reason, "closing the topic after an error or loss of ownership; it is loaded again when a client reconnects");
        self.end(&TopicError::NotReady);
    }

    /// Ends the topic because the disk is full. Loading it again would fail in the same way, so its producers
    /// must back off.
    fn disk_full(&mut self) {
        let name = &self.topic.name;
        let failure = self.topic.context.disk_full.lock().failed(name, self.topic.mono());
        let since = failure.since;
        let pause = failure.pause;
        if failure.should_log {
            tracing::warn!(
                topic = %name, ?since, ?pause,
                "the store's disk is full: the topic takes no messages and refuses producers for a while; free disk space"
            );
        } else {
            tracing::debug!(topic = %name, ?since, ?pause, "the store's disk is still full");
        }
        self.end(&TopicError::DiskFull(pause));
    }

    pub(crate) fn close_clients(&mut self, reason: &TopicError) {
        self.parts.publisher.close_all(reason);
        self.subscriptions.close_all_consumers();
    }

    fn end(&mut self, reason: &TopicError) {
        self.close_clients(reason);
        self.phase = Phase::Ended;
        self.topic.closing = true;
    }
}
