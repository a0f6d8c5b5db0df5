//! How the task of a non-persistent topic differs from that of a persistent one.
//!
//! Each turn offers the new entries to the subscriptions once, and then drops them. All subscriptions are
//! non-durable, so the cursor log is never written. A topic without clients frees itself.

use super::subscriptions::drop_undelivered;
use super::{LoadedTopic, RecordChange, TopicMailbox, TopicTask};
use crate::context::{Now, TopicContext};
use crate::memory_log::MemoryLog;
use crate::message::Message;
use crate::part::{Effect, Part, Turn};
use crate::request::{AdminRequest, ConsumerSpec, InitialPosition};
use geminga_broker_catalog::{Namespaces, NonPersistentRecords};
use geminga_broker_cluster::ownership::Grant;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::managed_ledger::Retention;
use geminga_common::clock::Mono;
use geminga_common::metadata::Compare;
use std::sync::Arc;
use std::time::Duration;

/// How long a topic without producers and consumers stays loaded. Pulsar's default is the same.
pub const UNUSED_TIMEOUT: Duration = Duration::from_secs(60);

/// The state that only the task of a non-persistent topic has.
pub(crate) struct NonPersistent {
    namespaces: Namespaces,
    /// The conditions under which this broker owns the topic.
    guard: Vec<Compare>,
    /// The topic's count of published messages at the end of the last turn.
    published: u64,
    /// When the topic is freed, unless a client connects.
    pub(crate) free_at: Option<Mono>,
}

pub(crate) fn new_task(
    context: Arc<TopicContext>,
    namespaces: &Namespaces,
    grant: &Grant,
    loaded: LoadedTopic,
) -> Box<TopicTask> {
    let mailbox = TopicMailbox::new();
    let log = MemoryLog::new(mailbox.mailbox.clone(), context.clock.wall_ms());
    let mut task = TopicTask::new(context, mailbox, log, loaded);
    let namespaces = namespaces.clone();
    let guard = grant.guard.clone();
    task.parts.non_persistent =
        Some(Box::new(NonPersistent { namespaces, guard, published: 0, free_at: None }));
    task
}

/// Answers or adapts a message for a non-persistent topic. Returns the message if the task must handle it.
pub(crate) fn intercept(task: &mut TopicTask, message: Message) -> Option<Message> {
    if task.parts.non_persistent.is_none() {
        return Some(message);
    }
    match message {
        Message::AddProducer(mut spec, reply) => {
            spec.initial_subscription = None;
            Some(Message::AddProducer(spec, reply))
        }
        Message::Subscribe(mut spec, reply) => {
            if let Err(error) = check_consumer(task, &spec) {
                reply.send(Err(error));
                return None;
            }
            spec.durable = false;
            spec.start = None;
            spec.rollback_secs = 0;
            spec.initial = InitialPosition::Latest;
            Some(Message::Subscribe(spec, reply))
        }
        Message::Admin(request) => admin(task, *request).map(|request| Message::Admin(Box::new(request))),
        other => Some(other),
    }
}

fn not_allowed<T>(operation: &str) -> Result<T, TopicError> {
    Err(TopicError::NotAllowed(format!("{operation} is not allowed on a non-persistent topic")))
}

fn check_consumer(task: &TopicTask, spec: &ConsumerSpec) -> Result<(), TopicError> {
    if spec.reads_compacted {
        return not_allowed("reading the compacted view");
    }
    let subs = &task.subscriptions;
    let limit = task.topic.policies.limits.subscriptions;
    if subs.get(&spec.subscription).is_none() && limit.is_some_and(|max| subs.count() as u64 >= max) {
        let text = "Exceed the maximum number of subscriptions of the topic";
        return Err(TopicError::NotAllowed(text.to_owned()));
    }
    Ok(())
}

fn admin(task: &mut TopicTask, request: AdminRequest) -> Option<AdminRequest> {
    match request {
        AdminRequest::CreateSubscription(.., reply) => reply.send(not_allowed("creating a subscription")),
        AdminRequest::UnackedRuns(.., reply) => reply.send(not_allowed("counting the backlog")),
        AdminRequest::Seek(.., reply) => reply.send(not_allowed("resetting a cursor")),
        AdminRequest::Expire(.., reply) | AdminRequest::ExpireTo(.., reply) => {
            reply.send(not_allowed("expiring messages"));
        }
        AdminRequest::Entry(_, reply) | AdminRequest::Peek(.., reply) => {
            reply.send(not_allowed("reading a stored message"));
        }
        AdminRequest::ReadBacklog(.., reply) => reply.send(not_allowed("reading the backlog")),
        AdminRequest::FindIndex(_, reply) => reply.send(not_allowed("searching by index")),
        AdminRequest::FindTime(_, reply) => reply.send(not_allowed("searching by time")),
        AdminRequest::Compact(reply) => reply.send(not_allowed("compaction")),
        AdminRequest::Terminate(reply) => reply.send(not_allowed("termination")),
        AdminRequest::Truncate(reply) | AdminRequest::Trim(reply) => reply.send(not_allowed("trimming")),
        AdminRequest::Offload(_, reply) => reply.send(not_allowed("offloading")),
        AdminRequest::OffloadStatus(reply) => reply.send(not_allowed("offloading")),
        AdminRequest::Delete(_, reply) if task.topic.closing => reply.send(Err(TopicError::NotReady)),
        AdminRequest::Delete(force, reply) if force || !task.has_clients() => {
            delete_record(task, true, reply)
        }
        other => return Some(other),
    }
    None
}

/// Starts to delete the topic, or without `force` to free it. New clients are refused from now on.
pub(super) fn delete_record(task: &mut TopicTask, force: bool, reply: Reply<()>) {
    let Some(state) = &task.parts.non_persistent else { return };
    let namespaces = state.namespaces.clone();
    let guard = state.guard.clone();
    let name = task.topic.name.clone();
    let mailbox = task.mailbox.clone();
    task.topic.closing = true;
    task.topic.spawn(format!("delete {name}"), async move {
        let result = NonPersistentRecords(&namespaces).delete(&name, force, &guard).await;
        mailbox
            .put(Message::RecordDeleted(result.map_err(|error| TopicError::namespace(&name, error)), reply));
    });
}

/// Ends the topic after [`delete_record`].
pub(crate) fn record_deleted(task: &mut TopicTask, result: Result<bool, TopicError>, reply: Reply<()>) {
    if result == Ok(true) {
        task.record_changes.insert(task.topic.log.delete(), RecordChange::Delete(reply));
    } else {
        reply.send(result.map(drop));
        task.unload(None);
    }
}

impl Part for NonPersistent {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        let published = turn.published_total - std::mem::replace(&mut self.published, turn.published_total);
        if published > 0 {
            drop_undelivered(turn.subs, turn.topic, published);
            let end = turn.topic.log.end();
            turn.topic.log.trim(Some(end), Retention::NONE);
        }
        let is_unused = !turn.has_clients && !turn.topic.closing;
        self.free_at = is_unused.then(|| self.free_at.unwrap_or(turn.now + UNUSED_TIMEOUT));
        self.free_at.take_if(|at| *at <= turn.now).map(|_| Effect::Free)
    }

    fn deadline(&self, _: &Turn<'_>, _: Now) -> Option<Mono> {
        self.free_at
    }

    fn is_busy(&self, _: &mut Turn<'_>) -> bool {
        false
    }
}
