//! Passes each message of the mailbox, and each output of the log, to the part of the topic that handles it.

use super::{Phase, RecordChange, TopicTask, non_persistent};
use crate::indexed::batch_index;
use crate::message::Message;
use crate::publisher::{append_batch, publish_allowed};
use crate::request::AdminRequest;
use crate::request::{Admitted, Attach, ConsumerRequest, ProducerSpec};
use crate::subscriptions::{self, replication};
use crate::suspended::SuspendedClients;
use geminga_bookie_client::ledgers::AppendError;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger as ml;
use geminga_common::error::Coded as _;

impl TopicTask {
    pub(super) fn handle_message(&mut self, message: Message) {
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

    pub(super) fn route(&mut self, message: Message) -> Result<(), TopicError> {
        let topic = &mut self.topic;
        let subs = &mut self.subscriptions;
        match message {
            Message::Publish(publish) => publish_allowed(&mut self.parts.publisher, topic, publish),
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
            Message::CursorsDeleted(result, reply) => return self.cursors_deleted(result, reply),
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

    pub(super) fn handle_outputs(&mut self) {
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

    pub(super) fn handle_output(&mut self, output: ml::Output) {
        if !matches!(output, ml::Output::Read { .. }) {
            self.subscriptions.activate_all();
        }
        let topic = &mut self.topic;
        match output {
            ml::Output::Appended { first, count } => self.parts.publisher.appended(topic, first, count),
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
                if self.is_deleted {
                    self.topic.context.quotas.storage.remove(&self.topic.name, &self.topic.size);
                }
                self.after_exit.push((reply, result));
                self.end(&TopicError::NotReady);
            }
        }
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
}
