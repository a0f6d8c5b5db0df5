//! The task that owns a topic.
//!
//! In one *turn*, an iteration of its main loop, it takes all messages from the mailbox and handles them,
//! then appends once, dispatches the subscriptions and writes the cursors that are due. A turn never waits:
//! slow work runs elsewhere and returns as a message. Between turns the task sleeps until the next message or
//! deadline, so an idle topic costs no CPU.

mod admin;
pub mod non_persistent;
mod parts;
mod routing;

use super::compaction::{self, Compactor};
use super::context::{Now, TopicContext};
use super::delay_index;
use super::handle::TopicHandle;
use super::idle::{self, IdleTimer};
use super::inactivity::Inactivity;
use super::list_waits::ListWaits;
use super::log::TopicLog;
use super::message::Message;
use super::offloader::Offloader;
use super::publisher::{Publisher, SnapshotStore};
use super::quota_rollover::QuotaRollover;
use super::retention::Retention;
use super::state::{TopicState, configure_log};
use super::subscriptions::{self, Delivery, Expiry, Subscriptions, replication};
use super::suspended::SuspendedClients;
use super::transactions::{StoredState, Transactions};
use crate::expiry_rule::Rule;
use crate::message::resume;
use crate::part::{Effect, Turn};
use crate::replicator::{Replicator, Transport};
use crate::state::adapt_policies;
use crate::state::batch_index::BatchIndex;
use crate::topic_metadata::delete_after_topic;
use crate::unloaded_stats::{LEAD, Settled};
use geminga_broker_cluster::placement::TopicLoad;
use geminga_broker_rules::quota::TopicSize;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{self, AttachmentKey, Attachments, CursorLog};
use geminga_broker_storage::managed_ledger as ml;
use geminga_common::clock::Mono;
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
        let policy_changes = context.policies.changes();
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
            let context = &self.topic.context;
            Box::pin(delete_after_topic(context.namespaces.clone(), self.topic.name.clone())).await;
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
        self.parts.retention.trim(&mut self.topic, &self.subscriptions);
        self.topic.outflow.configure(&self.topic.policies, self.topic.context.clock.mono());
        self.subscriptions.policies_changed(&self.topic);
        replication::reconcile(&mut self.subscriptions, &mut self.topic);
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
