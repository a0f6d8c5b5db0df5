//! Administrative requests: the topic's task passes most of them to one of its components, such as the
//! subscriptions or the offloader, and coordinates the rest itself.

use super::subscriptions::{self, admin, browse, delayed_admin, replication};
use super::{RecordChange, TopicTask};
use crate::message::Message;
use crate::request::AdminRequest;
use crate::retention::preview;
use crate::snapshot::{OldestBacklog, QuotaSnapshot, RulesSnapshot, Snapshot, SubscriptionSnapshot};
use crate::state::TopicState;
use crate::subscriptions::replicated_flag;
use crate::subscriptions::reserved_names::is_reserved;
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_catalog::reserved::{COMPACTION_SUBSCRIPTION, TABLE_SUBSCRIPTION};
use geminga_broker_rules::quota::RateScope;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::WriteError;
use geminga_broker_storage::managed_ledger::EntryTime;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;

fn reserved(name: &SubscriptionName) -> TopicError {
    let advice = if name.as_str() == TABLE_SUBSCRIPTION {
        "disable the table"
    } else {
        "delete its queue or sessions"
    };
    TopicError::Precondition(format!("subscription {name} is reserved; {advice} instead"))
}

impl TopicTask {
    pub(crate) fn admin(&mut self, request: AdminRequest) {
        let topic = &mut self.topic;
        let subs = &mut self.subscriptions;
        match request {
            // The new cursor could outlive a topic that is being deleted.
            AdminRequest::CreateSubscription(.., reply) if topic.closing => {
                reply.send(Err(TopicError::NotReady))
            }
            AdminRequest::Snapshot(reply) => reply.send(Ok(self.snapshot())),
            AdminRequest::Rules(reply) => reply.send(Ok(RulesSnapshot::of(topic))),
            AdminRequest::Fragments(ledger, reply) => reply.send(Ok(topic.fragments_of(ledger))),
            AdminRequest::Browse(range, reply) => browse::read(subs, topic, range, reply),
            AdminRequest::Ack(name, ids, reply) => browse::acknowledge(subs, topic, &name, &ids, reply),
            AdminRequest::CreateSubscription(name, at, properties, reply) => {
                admin::create(subs, topic, name, &at, properties, reply);
            }
            AdminRequest::DeleteSubscription(name, force, reply) => {
                self.delete_subscription(name, force, reply)
            }
            AdminRequest::Seek(name, _, reply) if is_reserved(&name) => reply.send(Err(reserved(&name))),
            AdminRequest::Seek(name, to, reply) => subscriptions::seek(subs, topic, name, None, to, reply),
            AdminRequest::UnackedRuns(name, range, reply) => {
                reply.send(subscriptions::unacked_runs::list(subs, topic, &name, range))
            }
            AdminRequest::Skip(name, _, reply) if name.as_str() == TABLE_SUBSCRIPTION => {
                reply.send(Err(reserved(&name)))
            }
            AdminRequest::Expire(name, _, reply) | AdminRequest::ExpireTo(name, _, reply)
                if name.as_str() == TABLE_SUBSCRIPTION =>
            {
                reply.send(Err(reserved(&name)))
            }
            AdminRequest::Skip(name, count, reply) => admin::skip(subs, topic, &name, count, reply),
            AdminRequest::Expire(name, secs, reply) => admin::expire_by_age(subs, topic, name, secs, reply),
            AdminRequest::ExpireTo(name, limit, reply) => admin::expire_to(subs, topic, &name, limit, reply),
            AdminRequest::SetSubscriptionProperties(name, properties, reply) => {
                admin::set_properties(subs, topic, name, properties, reply);
            }
            AdminRequest::SetReplicated(name, on, reply) => {
                replicated_flag::set(subs, topic, &name, on, reply)
            }
            AdminRequest::Peek(name, nth, reply) => admin::peek(subs, topic, &name, nth, reply),
            AdminRequest::ReadBacklog(name, at, reply) => admin::read_backlog(subs, topic, &name, at, reply),
            AdminRequest::FindIndex(index, reply) => topic.find_by_index(index, reply),
            AdminRequest::LastMessage(reply) => subscriptions::last_message(subs, topic, None, reply),
            AdminRequest::Entry(position, reply) => topic.read_entry(position, reply),
            AdminRequest::IsCommitted(at, reply) => reply.send(Ok(topic.is_committed(at))),
            AdminRequest::NthEntry(oldest, nth, reply) => reply.send(Ok(topic.nth_entry(oldest, nth))),
            AdminRequest::OnlyCompacted(reply) => reply.send(Ok(browse::only_compacted(topic).to_vec())),
            AdminRequest::Ledgers(window, reply) => reply.send(Ok(topic.ledger_stats(window))),
            AdminRequest::SizeFrom(at, reply) => reply.send(Ok(topic.log.size_between(at, topic.log.end()))),
            AdminRequest::FindTime(time_ms, reply) => topic.find_by_time(time_ms, reply),
            AdminRequest::FindBrowsed(time_ms, reply) => topic.find_for_reader(time_ms, true, reply),
            AdminRequest::Terminate(reply) => self.terminate(reply),
            AdminRequest::Truncate(reply) => {
                admin::skip_everything(subs, topic);
                let reply = self.parts.retention.truncate(topic, reply);
                self.parts.compactor.discard(topic, true, reply);
            }
            AdminRequest::Compact(reply) => reply.send(self.parts.compactor.start(topic)),
            AdminRequest::ListDelayed(name, limit, reply) => {
                delayed_admin::list(subs, topic, &name, limit, reply)
            }
            AdminRequest::CancelDelayed(name, at, reply) => {
                delayed_admin::cancel(subs, topic, name, at, reply)
            }
            AdminRequest::Trim(reply) => {
                topic.trim_due = true;
                reply.send(Ok(()));
            }
            // Refuse a position past the end. One in the ledger after the last is valid: it selects every
            // ledger.
            AdminRequest::Offload(to, reply) if to.ledger > topic.log.end().ledger.next() => {
                reply.send(Err(admin::past_the_end(topic, "offload", to)));
            }
            AdminRequest::Offload(to, reply) => reply.send(self.parts.offloader.request(topic, to)),
            AdminRequest::OffloadStatus(reply) => reply.send(Ok(self.parts.offloader.status(topic))),
            AdminRequest::Unload(reply) => self.unload(Some(reply)),
            AdminRequest::Delete(force, reply) => self.delete(force, reply),
            AdminRequest::CheckDeletion(force, reply) => reply.send(self.check_deletion(force)),
            AdminRequest::PolicyEffect(policies, reply) => preview::start(subs, topic, &policies, reply),
        }
    }

    fn delete_subscription(&mut self, name: SubscriptionName, force: bool, reply: Reply<()>) {
        if name.as_str() == COMPACTION_SUBSCRIPTION && self.topic.compacted.is_some() {
            self.parts.compactor.discard(&mut self.topic, false, reply);
        } else if is_reserved(&name) {
            reply.send(Err(reserved(&name)));
        } else {
            admin::delete(&mut self.subscriptions, &self.topic, name, force, reply);
        }
    }

    /// Terminates the topic. A repeated request succeeds too, because the caller may not have received the
    /// first answer.
    fn terminate(&mut self, reply: Reply<Option<Position>>) {
        if self.topic.log.is_terminated() {
            return reply.send(Ok(self.topic.log.last_confirmed()));
        }
        self.drain_producers(&TopicError::Terminated);
        self.record_changes.insert(self.topic.log.terminate(), RecordChange::Terminate(reply));
    }

    pub(super) fn delete_inactive(&mut self) {
        let name = self.topic.name.clone();
        let done = Reply::new(move |result| match result {
            Ok(()) => tracing::info!(topic = %name, "deleted an inactive topic"),
            Err(error) => tracing::warn!(topic = %name, %error, "cannot delete an inactive topic"),
        });
        self.delete(false, done);
    }

    fn check_deletion(&self, force: bool) -> Result<(), TopicError> {
        let refusal = if self.topic.closing {
            return Err(TopicError::NotReady);
        } else if self.parts.transactions.is_coordinating() {
            "the topic hosts a transaction coordinator that still has transactions"
        } else if self.has_clients() && !force {
            "Topic has active producers/subscriptions"
        } else if !self.topic.policies.replication_targets.is_empty() && !force {
            "the topic is replicated. Limit its replication policy to this cluster first"
        } else {
            return Ok(());
        };
        Err(TopicError::Precondition(refusal.to_owned()))
    }

    /// Deletes the topic. The removal of its record decides that, and its cursors go afterwards. So a topic whose
    /// deletion fails keeps its subscriptions, and the list of its aborted messages.
    fn delete(&mut self, force: bool, reply: Reply<()>) {
        if let Err(refusal) = self.check_deletion(force) {
            return reply.send(Err(refusal));
        }
        // Refuse new clients from now on, so that no message is confirmed and then deleted.
        self.topic.closing = true;
        self.close_clients(&TopicError::NotReady);
        subscriptions::persist_all(&mut self.subscriptions, &self.topic);
        let cursors = self.subscriptions.cursor_log();
        let id = self.topic.log.topic_id();
        let mailbox = self.mailbox.clone();
        self.topic.spawn(format!("delete {}", self.topic.name), async move {
            // The query returns once the earlier writes are durable.
            mailbox.put(Message::CursorsWritten(cursors.topic(id).await.map(drop), reply));
        });
    }

    pub(crate) fn delete_record(
        &mut self,
        cursors: Result<(), WriteError>,
        reply: Reply<()>,
    ) -> Result<(), TopicError> {
        if let Err(error) = cursors {
            let error = TopicError::storage(&error);
            reply.send(Err(error.clone()));
            return Err(error);
        }
        self.record_changes.insert(self.topic.log.delete(), RecordChange::Delete(reply));
        Ok(())
    }

    fn snapshot(&mut self) -> Snapshot {
        let offload = self.parts.offloader.snapshot(&mut self.topic);
        let bounds = crate::indexed::bounds::known(&mut self.topic);
        let topic = &self.topic;
        let (messages_out, bytes_out) = topic.outflow.totals;
        let mut rates_out =
            topic.outflow.read_by_index.as_ref().map_or([0.0; 2], |it| it.rates(topic.mono()));
        let mut subscriptions = Vec::new();
        for sub in self.subscriptions.iter() {
            let snapshot = subscriptions::snapshot(sub, topic);
            if !is_replicator(snapshot.name.as_str()) {
                rates_out = [0, 1].map(|n| rates_out[n] + snapshot.rates[n]);
            }
            subscriptions.push(snapshot);
        }
        let ledger = topic.log.stats();
        let rules = &topic.policies.backlog;
        let mut publishing = self.parts.publisher.snapshot(topic);
        if publishing.last_publish_ms == 0 {
            publishing.last_publish_ms = ledger.last_publish_ms;
        }
        Snapshot {
            publishing,
            messages_out,
            bytes_out,
            rates_out,
            needs_compacted: browse::is_only_compacted(topic, topic.start.view),
            oldest_backlog: self.oldest_backlog(&subscriptions),
            set_aside: crate::subscriptions::set_aside::snapshot(&self.subscriptions, topic),
            created_ms: topic.log.created_ms(),
            properties: topic.log.properties().clone(),
            table: subscriptions::table_copy::snapshot(&self.subscriptions, topic, &subscriptions),
            subscriptions,
            replicators: replication::snapshot(&self.subscriptions, topic),
            quota: QuotaSnapshot {
                size_limit: rules.size.map(|quota| quota.limit),
                age_limit_ms: rules.age.map(|quota| quota.limit),
                exceeded: topic.quota_exceeded,
            },
            offload,
            compaction: self.parts.compactor.snapshot(topic),
            transactions: topic.transactions.as_ref().map(|it| it.counts()).unwrap_or_default(),
            first_open_transaction: topic.transactions.as_ref().and_then(|it| it.blocking()).cloned(),
            coordinator: self.parts.transactions.coordinator_stats(),
            ledger,
            offsets: bounds.first..bounds.end,
            storage_rates: topic.storage_meter.rates(topic.mono()),
        }
    }

    fn oldest_backlog(&self, subscriptions: &[SubscriptionSnapshot]) -> Option<OldestBacklog> {
        let slowest =
            subscriptions.iter().filter(|sub| sub.durable && sub.backlog > 0).min_by_key(|sub| sub.floor)?;
        let exact = self.parts.retention.oldest_ms().map(|ms| EntryTime { ms, worth_reading: false });
        let time = exact.or_else(|| self.topic.log.entry_time(slowest.floor))?;
        Some(OldestBacklog { subscription: slowest.name.clone(), position: slowest.floor, time })
    }
}

impl RulesSnapshot {
    pub(crate) fn of(topic: &TopicState) -> Self {
        let policies = &topic.policies;
        Self {
            unacked_per_consumer: policies.dispatch.unacked_messages_per_consumer_max,
            unacked_per_subscription: policies.dispatch.unacked_messages_per_subscription_max,
            producers_max: policies.limits.producers,
            tenant_storage_max: topic.quotas.storage_max,
            expire_after_ms: policies.backlog.expire_after_ms(),
            evict_above_bytes: policies.backlog.evict_above_bytes(),
            retention: policies.backlog.retention,
            storage_class: topic.storage_class(),
            compaction_hold: topic.compaction_hold(),
            rates: policies.rates.clone(),
        }
    }

    /// The topic's publish rate limit, in words.
    #[must_use]
    pub fn publish_rate(&self) -> Option<String> {
        self.rates.publish.map(|rate| rate.to_string())
    }

    /// The dispatch rate limit of a subscription or of the topic, in words.
    #[must_use]
    pub fn dispatch_rate(&self, scope: RateScope, subscription: &SubscriptionName) -> Option<String> {
        let rate = match scope {
            RateScope::Subscription => self.rates.of_subscription(subscription),
            RateScope::Topic => self.rates.dispatch,
            RateScope::ResourceGroup | RateScope::Tenant => None,
        };
        rate.map(|rate| rate.to_string())
    }
}
