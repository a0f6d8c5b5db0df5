//! The permissions that AMQP methods need. A queue has the permissions of its topic, even if it is only in memory.
//! A role with ACLs for AMQP has RabbitMQ's [`rules`] instead, and only the denials on topics still apply.

mod rules;

use crate::error::{Exception, ReplyCode};
use crate::names::{REPLY_QUEUE_PREFIX, SUBSCRIPTION, partition_of, topic_of};
use crate::topology::{BRIDGE, Destination, Queue, Request};
use geminga_api::acls::{Operation, ResourceType};
use geminga_broker_auth::NamespaceOperation::{ConsumeAny, ProduceAny};
use geminga_broker_auth::TopicOperation::{self, Consume, Lookup, Produce};
use geminga_broker_auth::{Permission, Principal, Resource, Rules, user_of_role};
use geminga_broker_catalog::acls::leave_out_names;
use geminga_broker_catalog::reserved::MQTT_TOPIC;
use geminga_broker_gateway::Session;
use geminga_common::names::{Domain, NamespaceName, TopicName};
use rules::Permissions;
use std::collections::BTreeSet;

const WRITABLE_MAX: usize = 4096;

pub(crate) struct Access {
    session: Session,
    namespace: NamespaceName,
    /// The name that the client gave at login.
    user: String,
    /// The ids of the queues to which the client was allowed to publish since permissions last changed.
    writable: BTreeSet<u64>,
    /// The same for the latest exchange.
    writable_exchange: Option<String>,
    rules: Option<Permissions>,
}

impl Access {
    pub(crate) fn new(session: Session, namespace: NamespaceName, user: String) -> Self {
        Self { session, namespace, user, writable: BTreeSet::new(), writable_exchange: None, rules: None }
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
        let acls = self.session.rules(&self.namespace, ResourceType::Amqp);
        let rules =
            acls.map(|acls| Permissions(Rules::of_patterns(&acls, &self.session.acls(&self.namespace))));
        if rules != self.rules {
            self.rules = rules;
            self.writable_exchange = None;
        }

        match self.rules {
            _ if self.is_admitted() => Ok(()),
            Some(_) => Err(ReplyCode::AccessRefused.with("access to the virtual host is refused")),
            None => Ok(self.session.check(Permission::Namespace(ConsumeAny), &self.all_queues())?),
        }
    }

    pub(crate) fn is_admitted(&self) -> bool {
        match self.session.rules(&self.namespace, ResourceType::Amqp) {
            Some(acls) => acls.iter().any(|it| !it.deny),
            None => {
                self.session
                    .allows(Permission::Namespace(ProduceAny), &Resource::Namespace(self.namespace.clone()))
                    || self.session.allows(Permission::Namespace(ConsumeAny), &self.all_queues())
            }
        }
    }

    fn all_queues(&self) -> Resource {
        Resource::NamespaceSubscription(self.namespace.clone(), SUBSCRIPTION.clone())
    }

    fn queue(&self, name: &str) -> Resource {
        // The empty name has no topic. A client that may see all queues learns that there is no such queue.
        if name.is_empty() {
            return self.all_queues();
        }
        Resource::Subscription(topic_of(&self.namespace, name), SUBSCRIPTION.clone())
    }

    /// A reply queue needs no grant, because only those who got a request know its name.
    pub(crate) fn check_queue(&self, operation: TopicOperation, queue: &str) -> Result<(), Exception> {
        if queue.starts_with(REPLY_QUEUE_PREFIX) {
            return Ok(());
        }
        if let Some(rules) = self.rules.as_ref().filter(|_| operation == Consume) {
            rules.check(Operation::Read, queue)?;
        }
        Ok(self.session.check(self.permission(operation, queue), &self.queue(queue))?)
    }

    /// The queue of a partition needs a grant in any case, because its topic belongs to another protocol.
    fn permission(&self, operation: TopicOperation, queue: &str) -> Permission {
        match operation {
            _ if self.rules.is_none() || partition_of(&self.namespace, queue).is_some() => {
                Permission::Topic(operation)
            }
            Consume => Permission::Undenied(Operation::Read),
            Produce => Permission::Undenied(Operation::Write),
            _ => Permission::Undenied(Operation::Describe),
        }
    }

    /// For filtering lists. A refusal is not logged.
    pub(crate) fn sees_queue(&self, queue: &str) -> bool {
        !queue.starts_with(REPLY_QUEUE_PREFIX)
            && self.session.allows(self.permission(Lookup, queue), &self.queue(queue))
    }

    pub(crate) fn check_deletion(&self, queue: &str) -> Result<(), Exception> {
        let Some(rules) = &self.rules else { return self.check_queue(Consume, queue) };
        rules.check(Operation::Create, queue)?;
        Ok(self.session.check(self.permission(Consume, queue), &self.queue(queue))?)
    }

    /// A delayed message is stored even if it reaches no queue yet.
    pub(crate) fn check_delay(&self) -> Result<(), Exception> {
        match self.rules {
            Some(_) => Ok(()),
            None => Ok(self
                .session
                .check(Permission::Namespace(ProduceAny), &Resource::Namespace(self.namespace.clone()))?),
        }
    }

    pub(crate) fn is_bridged(&self) -> bool {
        self.session.is_bridged(&self.namespace)
    }

    /// Fails for a role that may read or write only some MQTT topic names.
    fn check_all_names(&self, operation: Operation) -> Result<(), Exception> {
        match self.session.rules(&self.namespace, ResourceType::MqttTopic) {
            Some(acls) if leave_out_names(acls.iter().filter(|it| it.applies_to(operation))) => {
                Err(ReplyCode::AccessRefused
                    .with(format!("'{BRIDGE}' meets MQTT, where this role may use only some topic names")))
            }
            _ => Ok(()),
        }
    }

    /// The bridge has the permissions of the topic `mqtt`.
    fn check_on_bridge(&self, operation: TopicOperation) -> Result<(), Exception> {
        self.check_all_names(if operation == Consume { Operation::Read } else { Operation::Write })?;
        let topic = TopicName::new(Domain::Persistent, self.namespace.clone(), MQTT_TOPIC)
            .expect("a valid topic name");
        Ok(self.session.check(self.permission(operation, MQTT_TOPIC), &Resource::Topic(topic))?)
    }

    pub(crate) fn check_bridge(&self) -> Result<(), Exception> {
        self.check_on_bridge(Produce)
    }

    /// A binding from the bridge reads MQTT's messages. A route on which the broker itself publishes may lead to it.
    fn check_routes(&self, request: &Request) -> Result<(), Exception> {
        let (reads, may_write) = match request {
            _ if !self.is_bridged() => (false, false),
            Request::Bind(it) => (it.source == BRIDGE, matches!(it.destination, Destination::Exchange(_))),
            Request::DeclareExchange(it) => (false, it.alternate.is_some()),
            Request::DeclareQueue(it) => {
                (false, it.arguments.table().text("x-dead-letter-exchange").is_some_and(|it| !it.is_empty()))
            }
            _ => (false, false),
        };
        if reads {
            self.check_on_bridge(Consume)?;
        }
        if may_write { self.check_all_names(Operation::Write) } else { Ok(()) }
    }

    pub(crate) fn check_exchange(&mut self, exchange: &str) -> Result<(), Exception> {
        if let Some(rules) =
            self.rules.as_ref().filter(|_| self.writable_exchange.as_deref() != Some(exchange))
        {
            rules.check(Operation::Write, exchange)?;
            self.writable_exchange = Some(exchange.to_owned());
        }
        Ok(())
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

    fn check_rules(&self, rules: &Permissions, request: &Request) -> Result<(), Exception> {
        match request {
            Request::DeclareQueue(queue) if queue.name.starts_with(REPLY_QUEUE_PREFIX) => Ok(()),
            // Its limits and its dead letters take messages from the topic.
            Request::DeclareQueue(queue) => {
                rules.check_change(request)?;
                let operation = if queue.arguments.is_empty() { Lookup } else { Consume };
                Ok(self.session.check(self.permission(operation, &queue.name), &self.queue(&queue.name))?)
            }
            _ => rules.check_change(request),
        }
    }

    pub(crate) fn allows_change(&self, request: &Request) -> bool {
        if self.check_routes(request).is_err() {
            return false;
        }
        if let Some(rules) = &self.rules {
            return self.check_rules(rules, request).is_ok();
        }
        self.needed_for(request)
            .iter()
            .all(|(it, resource)| self.session.allows(Permission::Topic(*it), resource))
    }

    /// Like [`Self::allows_change`], but a refusal goes to the audit log.
    pub(crate) fn check_change(&self, request: &Request) -> Result<(), Exception> {
        self.check_routes(request)?;
        if let Some(rules) = &self.rules {
            return self.check_rules(rules, request);
        }
        let needed = self.needed_for(request);
        Ok(needed
            .iter()
            .try_for_each(|(it, resource)| self.session.check(Permission::Topic(*it), resource))?)
    }
}
