//! Checks a client's permissions: by the ACLs for topic filters if its role has any, and otherwise on the topic that
//! stores its namespace's messages.

use crate::log::topic_of;
use crate::packet::split_shared;
use crate::reason::Reason;
use geminga_api::acls::{Operation, ResourceType};
use geminga_broker_auth::{Permission, Principal, Resource, Rules, TopicOperation, user_of_role};
use geminga_broker_gateway::Session;
use geminga_common::names::{NamespaceName, SubscriptionName};
use parking_lot::Mutex;
use std::sync::Arc;

pub(crate) struct Access {
    pub(crate) identity: Session,
    pub(crate) namespace: NamespaceName,
    topic: Resource,
    rules: Mutex<Option<Arc<Rules>>>,
}

/// What a client may publish at one moment.
pub(crate) enum Publishing {
    Granted(Result<(), Reason>),
    Limited(Arc<Rules>),
}

impl Publishing {
    pub(crate) fn check(&self, name: &str) -> Result<(), Reason> {
        match self {
            Self::Granted(verdict) => *verdict,
            Self::Limited(rules) => Reason::NotAuthorized.unless(rules.allows(Operation::Write, name)),
        }
    }
}

impl Access {
    /// Fails unless the client may publish or subscribe.
    pub(crate) fn new(identity: Session, namespace: NamespaceName, client_id: &str) -> Result<Self, Reason> {
        let access = Self {
            identity,
            topic: Resource::Topic(topic_of(&namespace)),
            namespace,
            rules: Mutex::default(),
        };
        access.refresh(client_id).map(|()| access)
    }

    /// Empty if authentication is off.
    pub(crate) fn role(&self) -> &str {
        match self.identity.principal() {
            Principal::Unauthenticated => "",
            Principal::Role(role) | Principal::Proxied { original: role, .. } => role,
        }
    }

    /// The role, or the bare name of one of the tenant's users.
    pub(crate) fn user(&self) -> &str {
        let user =
            user_of_role(self.role()).filter(|(tenant, _)| *tenant == self.namespace.tenant().as_str());
        user.map_or(self.role(), |(_, name)| name)
    }

    fn check(&self, operation: TopicOperation, resource: &Resource) -> Result<(), Reason> {
        Ok(self.identity.check(Permission::Topic(operation), resource)?)
    }

    /// Reads the rules again. Fails if the client may no longer connect.
    pub(crate) fn refresh(&self, client_id: &str) -> Result<(), Reason> {
        let acls = self.identity.rules(&self.namespace, ResourceType::MqttTopic);

        let is_undenied = |operation| self.identity.allows(Permission::Undenied(operation), &self.topic);
        let rules = acls.as_ref().map(|it| Rules::of_filters(it, client_id, self.user(), is_undenied));
        *self.rules.lock() = rules.map(Arc::new);
        match acls {
            Some(acls) => Reason::NotAuthorized
                .unless(acls.iter().any(|it| !it.deny) && is_undenied(Operation::Describe)),
            None => self.check(TopicOperation::Lookup, &self.topic),
        }
    }

    /// `None` if the client has only grants.
    pub(crate) fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.lock().clone()
    }

    pub(crate) fn publishing(&self) -> Publishing {
        self.rules().map_or_else(
            || Publishing::Granted(self.check(TopicOperation::Produce, &self.topic)),
            Publishing::Limited,
        )
    }

    /// As in Mosquitto, a client with rules may subscribe to any filter, and gets only the names that it may read.
    ///
    /// The members of a group take messages from each other, so each must be allowed to read all of them. The group's name
    /// counts as the name of a subscription.
    pub(crate) fn check_subscribe(&self, filter: &str) -> Result<(), Reason> {
        let rules = self.rules();
        let Some((group, filter)) = split_shared(filter) else {
            return if rules.is_some() { Ok(()) } else { self.check(TopicOperation::Consume, &self.topic) };
        };
        let name = SubscriptionName::parse(group).map_err(|_| Reason::InvalidFilter)?;
        let group = Resource::Subscription(topic_of(&self.namespace), name);
        let Some(rules) = rules else { return self.check(TopicOperation::Consume, &group) };
        Reason::NotAuthorized.unless(rules.may_read_all(filter))?;
        Ok(self.identity.check(Permission::Undenied(Operation::Read), &group)?)
    }
}
