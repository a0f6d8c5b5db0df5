//! The permissions that AMQP methods need. A queue has the permissions of its topic, even if it is only in memory.

use crate::error::{Exception, ReplyCode};
use crate::names::{REPLY_QUEUE_PREFIX, SUBSCRIPTION, partition_of, topic_of};
use crate::topology::{Destination, Queue, Request};
use geminga_broker_auth::NamespaceOperation::{ConsumeAny, ProduceAny};
use geminga_broker_auth::TopicOperation::{self, Consume, Lookup, Produce};
use geminga_broker_auth::{Permission, Principal, Resource, user_of_role};
use geminga_broker_core::Session;
use geminga_common::names::NamespaceName;
use std::collections::BTreeSet;

const WRITABLE_MAX: usize = 4096;

pub(crate) struct Access {
    session: Session,
    namespace: NamespaceName,
    /// The name that the client gave at login.
    user: String,
    /// The ids of the queues to which the client was allowed to publish since permissions last changed.
    writable: BTreeSet<u64>,
}

impl Access {
    pub(crate) fn new(session: Session, namespace: NamespaceName, user: String) -> Self {
        Self { session, namespace, user, writable: BTreeSet::new() }
    }

    /// The only value that the property `user-id` may have.
    pub(crate) fn user_id(&self) -> &str {
        // A tenant's user logs in with a name that differs from its role.
        let is_login =
            |role| user_of_role(role).is_some_and(|(_, name)| self.user.rsplit('/').next() == Some(name));
        match self.session.principal() {
            Principal::Unauthenticated => &self.user,
            Principal::Role(role) if is_login(role) => &self.user,
            Principal::Role(role) | Principal::Proxied { original: role, .. } => role,
        }
    }

    /// Checks that the role has any grant in the namespace. Call this again whenever permissions change.
    pub(crate) fn refresh(&mut self) -> Result<(), Exception> {
        self.writable.clear();
        if self
            .session
            .allows(Permission::Namespace(ProduceAny), &Resource::Namespace(self.namespace.clone()))
        {
            return Ok(());
        }
        Ok(self.session.check(Permission::Namespace(ConsumeAny), &self.all_queues())?)
    }

    fn all_queues(&self) -> Resource {
        Resource::NamespaceSubscription(self.namespace.clone(), SUBSCRIPTION.clone())
    }

    fn queue(&self, name: &str) -> Resource {
        Resource::Subscription(topic_of(&self.namespace, name), SUBSCRIPTION.clone())
    }

    /// A reply queue needs no grant, because only those who got a request know its name.
    pub(crate) fn check_queue(&self, operation: TopicOperation, queue: &str) -> Result<(), Exception> {
        if queue.starts_with(REPLY_QUEUE_PREFIX) {
            return Ok(());
        }
        Ok(self.session.check(Permission::Topic(operation), &self.queue(queue))?)
    }

    /// Completes when the client may no longer consume from a queue.
    pub(crate) async fn consume_revoked(&self, queue: &str) -> Exception {
        self.session.revoked(|| self.check_queue(TopicOperation::Consume, queue)).await
    }

    /// A client may give a new queue the prefix `amq.` only to attach it to an existing partition.
    pub(crate) async fn check_reserved_name(&self, queue: &Queue) -> Result<(), Exception> {
        let name = &queue.name;
        let Some(partition) = partition_of(&self.namespace, name) else {
            return Err(
                ReplyCode::AccessRefused.with(format!("queue name '{name}' has the reserved prefix 'amq.'"))
            );
        };
        if !queue.is_stored() {
            return Err(Exception::precondition(
                "the queue of a partition must be durable and not exclusive",
            ));
        }
        if partition.partition_index() >= Some(self.session.partitions(&partition.base(), false).await?) {
            return Err(Exception::not_found("partition", partition.local()));
        }
        Ok(())
    }

    pub(crate) fn check_publish(&mut self, queue: &Queue) -> Result<(), Exception> {
        if !self.writable.contains(&queue.id) {
            self.check_queue(Produce, &queue.name)?;
            if self.writable.len() == WRITABLE_MAX {
                self.writable.pop_first();
            }
            self.writable.insert(queue.id);
        }
        Ok(())
    }

    fn needed_for(&self, request: &Request) -> Vec<(TopicOperation, Resource)> {
        let on_all = |operation| (operation, self.all_queues());
        match request {
            Request::DeclareQueue(queue) if queue.name.starts_with(REPLY_QUEUE_PREFIX) => Vec::new(),
            // Dead-lettering reads this queue, and may write to any other.
            Request::DeclareQueue(queue)
                if queue.arguments.table().get("x-dead-letter-exchange").is_some() =>
            {
                vec![(Consume, self.queue(&queue.name)), on_all(Produce)]
            }
            Request::DeclareQueue(queue) => vec![(Lookup, self.queue(&queue.name))],
            Request::DeclareExchange(exchange) if exchange.alternate.is_none() => vec![on_all(Lookup)],
            // A binding copies messages that were meant for other queues.
            Request::Bind(binding) | Request::Unbind(binding)
                if matches!(binding.destination, Destination::Queue(_)) =>
            {
                vec![on_all(Consume)]
            }
            _ => vec![on_all(Produce), on_all(Consume)],
        }
    }

    pub(crate) fn allows_change(&self, request: &Request) -> bool {
        self.needed_for(request)
            .iter()
            .all(|(it, resource)| self.session.allows(Permission::Topic(*it), resource))
    }

    /// Like [`Self::allows_change`], but a refusal goes to the audit log.
    pub(crate) fn check_change(&self, request: &Request) -> Result<(), Exception> {
        let needed = self.needed_for(request);
        Ok(needed
            .iter()
            .try_for_each(|(it, resource)| self.session.check(Permission::Topic(*it), resource))?)
    }
}
