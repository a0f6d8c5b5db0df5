//! Checks a client's permissions on the topic that stores its namespace's messages.

use crate::log::topic_of;
use crate::packet::split_shared;
use crate::reason::Reason;
use geminga_broker_auth::{Permission, Principal, Resource, TopicOperation};
use geminga_broker_core::Session;
use geminga_common::names::{NamespaceName, SubscriptionName};

pub(crate) struct Access {
    pub(crate) identity: Session,
    pub(crate) namespace: NamespaceName,
    topic: Resource,
}

impl Access {
    /// Fails unless the client may publish or subscribe.
    pub(crate) fn new(identity: Session, namespace: NamespaceName) -> Result<Self, Reason> {
        let access = Self { identity, topic: Resource::Topic(topic_of(&namespace)), namespace };
        access.check_connect().map(|()| access)
    }

    /// Empty if authentication is off.
    pub(crate) fn role(&self) -> &str {
        match self.identity.principal() {
            Principal::Unauthenticated => "",
            Principal::Role(role) | Principal::Proxied { original: role, .. } => role,
        }
    }

    fn check(&self, operation: TopicOperation, resource: &Resource) -> Result<(), Reason> {
        Ok(self.identity.check(Permission::Topic(operation), resource)?)
    }

    pub(crate) fn check_connect(&self) -> Result<(), Reason> {
        self.check(TopicOperation::Lookup, &self.topic)
    }

    pub(crate) fn check_publish(&self) -> Result<(), Reason> {
        self.check(TopicOperation::Produce, &self.topic)
    }

    /// The members of a group take messages from each other, so its name counts as the name of a subscription.
    pub(crate) fn check_subscribe(&self, filter: &str) -> Result<(), Reason> {
        let Some((group, _)) = split_shared(filter) else {
            return self.check(TopicOperation::Consume, &self.topic);
        };
        let name = SubscriptionName::parse(group).map_err(|_| Reason::InvalidFilter)?;
        self.check(TopicOperation::Consume, &Resource::Subscription(topic_of(&self.namespace), name))
    }
}
