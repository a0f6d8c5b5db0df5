//! Passes requests to a topic's buffer and coordinator, and carries out their effects.

use super::aborted_copy::{self, AbortedCopy};
use super::jobs;
use crate::context::Now;
use crate::indexed::bounds;
use crate::part::{Effect, Part, Turn};
use crate::state::TopicState;
use crate::state::continuation::Resume;
use crate::subscriptions::{Subscriptions, transactional};
use geminga_broker_catalog::BackupHolds;
use geminga_broker_catalog::reserved::COORDINATOR_TOPIC;
use geminga_broker_rules::transaction::buffer::{self, Buffer};
use geminga_broker_rules::transaction::coordinator::{self, Coordinator};
use geminga_broker_rules::transaction::recorded::Commit;
use geminga_broker_rules::transaction::{
    BufferRequest, CoordinatorStats, Outcome, Output, Request, Response,
};
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::transactions::{Key, Value};
use geminga_broker_storage::cursor::{self, AttachmentKey, Attachments};
use geminga_common::clock::Mono;
use geminga_common::error::Code;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::tasks::OnFailure;
use std::mem::take;
use tokio_util::sync::DropGuard;

/// How often a topic asks the coordinators about transactions that stay open, in milliseconds. The question also
/// loads a coordinator that no client has used since a failover.
const POLL_MS: u64 = 3000;

type Waiter = Reply<Response>;

/// A topic's transaction state from the cursor log.
pub(crate) struct StoredState(Vec<(Key, Value)>);

impl StoredState {
    /// Fails if any part is unreadable, because the topic would then show aborted messages.
    pub(crate) fn decode(attachments: &Attachments) -> Result<Self, TopicError> {
        let values = attachments.iter().filter_map(|(key, bytes)| match key {
            AttachmentKey::Transaction(key) => Some(Value::decode(*key, bytes).map(|value| (*key, value))),
            _ => None,
        });
        let decoded = values.collect::<Result<_, _>>();
        decoded.map(Self).map_err(|error| TopicError::Persistence(Code::RECORD_UNREADABLE, error.to_string()))
    }
}

/// The driver. The buffer itself is in [`TopicState`], because publishing and dispatch use it.
pub(crate) struct Transactions {
    coordinator: Option<Box<Coordinator<Waiter>>>,
    poll_ms: Option<u64>,
    is_polling: bool,
    aborted_copy: AbortedCopy,
    /// Cancels the jobs when the topic ends.
    jobs: Option<DropGuard>,
    resume: Resume<Self>,
}

impl Transactions {
    pub(crate) fn new(resume: Resume<Self>) -> Self {
        Self {
            coordinator: None,
            poll_ms: None,
            is_polling: false,
            aborted_copy: AbortedCopy::default(),
            jobs: None,
            resume,
        }
    }

    pub(crate) fn recover(&mut self, topic: &mut TopicState, StoredState(mut stored): StoredState) {
        let of_buffer =
            stored.split_off(stored.partition_point(|(key, _)| *key <= Key::Participant(u64::MAX, u64::MAX)));
        if let Some(id) = topic.name.partition_index().filter(|_| topic.name.base() == *COORDINATOR_TOPIC) {
            self.coordinator = Some(Box::new(Coordinator::recover(id.into(), stored, topic.wall_ms())));
        }
        if !of_buffer.is_empty() {
            self.aborted_copy.is_stale = of_buffer.iter().any(|(key, _)| matches!(key, Key::Aborted(_)));
            topic.transactions = Some(Box::new(Buffer::recover(of_buffer, topic.log.end())));
            self.poll_ms = Some(0);
        }
    }

    pub(crate) fn handle(
        &mut self,
        subs: &Subscriptions,
        topic: &mut TopicState,
        request: Request,
        reply: Waiter,
    ) {
        let end = topic.log.end();
        let now_ms = topic.wall_ms();
        match request {
            _ if topic.closing => reply.send(Err(TopicError::NotReady)),
            Request::Coordinator(request) => match &mut self.coordinator {
                Some(coordinator) => coordinator.handle(request, reply, now_ms),
                None => {
                    reply.send(Err(TopicError::NotAllowed(format!("{} hosts no coordinator", topic.name))))
                }
            },
            Request::Buffer(request) => {
                let buffer =
                    topic.transactions.get_or_insert_with(|| Box::new(Buffer::recover(Vec::new(), end)));
                if let BufferRequest::End(id, Outcome::Commit) = request {
                    let commit =
                        Commit { topic: topic.log.topic_id(), id, writes_from: buffer.writes_from(id) };
                    let is_live = |backup| BackupHolds(&topic.context.namespaces).is_live(backup, now_ms);
                    topic.context.recorded_commits.add(&topic.name, commit, is_live);
                }
                buffer.handle(request, reply, end, now_ms);
            }
            Request::BufferStats(only) => {
                reply.send(Ok(Response::Buffer(transactional::stats(subs, topic, only))))
            }
            Request::AckStatus(name, at, index) => {
                reply.send(transactional::ack_status(subs, topic, &name, at, index).map(Response::AckStatus));
            }
            Request::Bounds => {
                let reply = Reply::new(move |bounds| reply.send(bounds.map(Response::Bounds)));
                topic.start_requests.push(topic.resume.reply(|(), topic, _| bounds::current(topic, reply)));
            }
            Request::Ledgers => {
                let cursors = subs.cursor_log();
                self.spawn(topic, async move {
                    reply.send(
                        cursors
                            .ledgers()
                            .await
                            .map(Response::Ledgers)
                            .map_err(|error| TopicError::storage(&error)),
                    );
                });
            }
        }
    }

    /// Carries out the immediate effects. Call this after each message: a commit releases its pending
    /// acknowledgements, and no other transaction may claim them before they are applied.
    pub(crate) fn apply(&mut self, subs: &mut Subscriptions, topic: &mut TopicState) {
        if topic.closing {
            return;
        }
        while let Some(effects) =
            topic.transactions.as_mut().map(|it| take(&mut it.output.now)).filter(|it| !it.is_empty())
        {
            effects.into_iter().for_each(|effect| self.apply_to_buffer(subs, topic, effect));
        }
        while let Some(effects) =
            self.coordinator.as_mut().map(|it| take(&mut it.output.now)).filter(|it| !it.is_empty())
        {
            effects.into_iter().for_each(|effect| self.apply_to_coordinator(topic, effect));
        }
    }

    fn apply_to_buffer(
        &mut self,
        subs: &mut Subscriptions,
        topic: &mut TopicState,
        effect: buffer::Effect<Waiter>,
    ) {
        let Some(buffer) = &mut topic.transactions else { return };
        match effect {
            buffer::Effect::Reply(reply, answer) => reply.send(answer.map_err(Into::into)),
            buffer::Effect::EnrolmentStored(id, incarnation) => buffer.enrolment_stored(id, incarnation),
            buffer::Effect::Acks(cursor, claims, Outcome::Commit) => {
                transactional::commit(subs, topic, cursor, claims)
            }
            buffer::Effect::Acks(cursor, claims, Outcome::Abort) => {
                transactional::abort(subs, topic, cursor, &claims)
            }
            buffer::Effect::Aborted(entries) => transactional::discard(subs, topic, &entries),
            buffer::Effect::Scan(range) => {
                let wanted = buffer.open().map(|open| open.id).collect();
                self.spawn(topic, jobs::scan(topic.context.clone(), topic.resume.clone(), range, wanted));
            }
        }
    }

    fn apply_to_coordinator(&mut self, topic: &TopicState, effect: coordinator::Effect<Waiter>) {
        let Some(coordinator) = &mut self.coordinator else { return };
        match effect {
            coordinator::Effect::Reply(reply, answer) => reply.send(answer.map_err(Into::into)),
            coordinator::Effect::DecisionStored(number) => {
                coordinator.decision_stored(number, topic.wall_ms())
            }
            coordinator::Effect::EndOn(name, id, outcome) => {
                let context = topic.context.clone();
                let resume = self.resume.clone();
                self.spawn(topic, async move {
                    jobs::send_decision(&context, name, id, outcome).await;
                    resume.run(move |this, topic| {
                        this.coordinator.iter_mut().for_each(|it| it.topic_ended(id.number, topic.wall_ms()));
                    });
                });
            }
        }
    }

    /// Runs the timers, and queues the changes of this turn as one write.
    fn run_due(&mut self, subs: &mut Subscriptions, topic: &mut TopicState) -> Result<(), TopicError> {
        if topic.closing || (topic.transactions.is_none() && self.coordinator.is_none()) {
            return Ok(());
        }
        self.poll(topic);
        self.coordinator.iter_mut().for_each(|coordinator| coordinator.expire(topic.wall_ms()));
        self.apply(subs, topic);
        if let Some(output) = self.coordinator.as_mut().map(|it| take(&mut it.output)) {
            self.store(subs, topic, output, |this, _| this.coordinator.as_mut().map(|it| &mut it.output));
        }
        if let Some(buffer) = &mut topic.transactions {
            buffer.trim(topic.log.first_position().ledger);
            let output = take(&mut buffer.output);
            self.aborted_copy.is_stale |=
                output.changes.iter().any(|(key, _)| matches!(key, Key::Aborted(_)));
            transactional::persist_commits(subs, topic)?;
            self.store(subs, topic, output, |_, topic| topic.transactions.as_mut().map(|it| &mut it.output));
        }
        self.copy_aborted(topic);
        Ok(())
    }

    /// When the aborted entries must be copied to the metadata store, in milliseconds since 1970.
    fn copy_due_ms(&self, topic: &TopicState) -> Option<u64> {
        self.aborted_copy.due_ms().filter(|_| keeps_copy(topic))
    }

    fn copy_aborted(&mut self, topic: &TopicState) {
        let now_ms = topic.wall_ms();
        if self.copy_due_ms(topic).is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        let copy = topic.transactions.as_ref().and_then(|it| cursor::aborted_copy::encode(it.aborted()));
        self.aborted_copy.started(copy.as_ref(), now_ms);
        let context = topic.context.clone();
        let resume = self.resume.clone();
        let name = topic.name.clone();
        let id = topic.log.topic_id();
        self.spawn(topic, async move {
            let stored = aborted_copy::store(&context, (&name, id), copy).await;
            if let Err(error) = &stored {
                tracing::debug!(topic = %name, %error, "cannot copy the list of aborted entries; retrying");
            }
            resume.run(move |this, _| this.aborted_copy.finished(stored.is_ok()));
        });
    }

    /// Queues an output's changes. When they are durable, its effects become immediate effects of `target`.
    fn store<E: Send + 'static>(
        &self,
        subs: &Subscriptions,
        topic: &TopicState,
        Output { changes, when_durable, .. }: Output<E>,
        target: for<'a> fn(&'a mut Self, &'a mut TopicState) -> Option<&'a mut Output<E>>,
    ) {
        if changes.is_empty() && when_durable.is_empty() {
            return;
        }
        let resume = self.resume.clone();
        let done = move |result: Result<(), _>| {
            resume.try_run(move |this, topic| {
                result.map_err(|error| TopicError::storage(&error))?;
                if let Some(output) = target(this, topic) {
                    output.now.extend(when_durable);
                }
                Ok(())
            });
        };
        subs.cursor_log().change_transactions(topic.log.topic_id(), changes, Box::new(done));
    }

    /// Aborts the transactions that were enrolled after their coordinator had ended them.
    fn poll(&mut self, topic: &TopicState) {
        let Some(buffer) = topic.transactions.as_ref().filter(|it| it.open().len() > 0 && !self.is_polling)
        else {
            return self.poll_ms = None;
        };
        let now_ms = topic.wall_ms();
        if *self.poll_ms.get_or_insert(now_ms + POLL_MS) > now_ms {
            return;
        }
        self.poll_ms = None;
        self.is_polling = true;
        let context = topic.context.clone();
        let resume = self.resume.clone();
        let ids = buffer.open().map(|it| it.id).collect();
        let name = topic.name.clone();
        self.spawn(topic, async move {
            let finished = jobs::finished(&context, &name, ids).await;
            resume.run(|this, topic| {
                this.is_polling = false;
                if let Some(buffer) = &mut topic.transactions {
                    finished.into_iter().for_each(|id| buffer.end(id, Outcome::Abort));
                }
            });
        });
    }

    fn spawn(&mut self, topic: &TopicState, job: impl Future<Output = ()> + Send + 'static) {
        let tasks = &topic.context.tasks;
        let stop = self.jobs.get_or_insert_with(|| tasks.token().child_token().drop_guard()).token().clone();
        tasks.spawn("transaction", OnFailure::Log, async move {
            stop.run_until_cancelled(job).await;
        });
    }

    /// When [`Self::finish_turn`] has work to do, in milliseconds since 1970.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        self.coordinator.as_ref().and_then(|it| it.wake_ms()).into_iter().chain(self.poll_ms).min()
    }

    /// Whether the topic hosts a coordinator that has transactions.
    pub(crate) fn is_coordinating(&self) -> bool {
        self.coordinator.as_ref().is_some_and(|it| !it.is_empty())
    }

    pub(crate) fn coordinator_stats(&self) -> Option<CoordinatorStats> {
        self.coordinator.as_ref().map(|it| it.stats())
    }
}

fn keeps_copy(topic: &TopicState) -> bool {
    !topic.closing && topic.context.level.allows(Level::SAFE_DEFAULTS)
}

impl Part for Transactions {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.run_due(turn.subs, turn.topic).err().map(Effect::Fail)
    }

    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono> {
        turn.wall_deadline(self.wake_ms().into_iter().chain(self.copy_due_ms(turn.topic)).min(), now)
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        self.is_coordinating()
            || turn.topic.has_open_transactions()
            || (self.aborted_copy.is_pending() && keeps_copy(turn.topic))
    }
}
