//! What request handlers work with, and their permission checks.

use crate::catalog::{Catalog, TopicInfo, topic_name};
use crate::client_rates::Rates;
use crate::groups::Groups;
use crate::listeners::{Entrance, NamedListener};
use crate::metrics::Metrics;
use crate::nodes::Nodes;
use crate::share::registry::ShareGroups;
use crate::transactions::Transactions;
use geminga_api::acls::Operation;
use geminga_broker_auth::{Permission, Resource, TopicOperation};
use geminga_broker_gateway::topic_changes::TopicChanges;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rules::Client;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::names::{NamespaceName, TopicName};
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use uuid::Uuid;

/// The parts that run on every broker, even without a Kafka port.
pub(crate) struct Shared {
    pub(crate) core: Arc<Core>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) transactions: Transactions,
    pub(crate) background: LowPriorityPool,
}

/// The state that the connections of a broker's Kafka ports share.
pub(crate) struct Ports {
    pub(crate) nodes: Nodes,
    /// The namespace of clients that name none.
    pub(crate) namespace: NamespaceName,
    pub(crate) topic_changes: Box<dyn TopicChanges>,
    pub(crate) client_rates: Rates,
    pub(crate) share_groups: ShareGroups,
    pub(crate) metrics: Arc<Metrics>,
}

/// The context of one request. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) shared: Arc<Shared>,
    pub(crate) ports: Arc<Ports>,
    pub(crate) session: Session,
    pub(crate) namespace: NamespaceName,
    pub(crate) client: Arc<dyn Client>,
    pub(crate) client_id: StrBytes,
    pub(crate) entrance: Entrance,
    /// The request's API version.
    pub(crate) version: i16,
}

impl Context {
    /// The client's listener, if that presents the cluster as one broker.
    pub(crate) fn relay(&self) -> Option<&NamedListener> {
        let Entrance::Named(listener) = &self.entrance else { return None };
        listener.relays.then_some(listener)
    }

    /// The id under which the client knows this broker.
    pub(crate) fn node_id(&self) -> i32 {
        if self.relay().is_some() { 0 } else { self.ports.nodes.own().id }
    }

    pub(crate) fn is_relayed(&self) -> bool {
        matches!(self.entrance, Entrance::Relayed(_))
    }

    /// Whether a request must stop waiting for records.
    pub(crate) fn is_interrupted(&self) -> bool {
        matches!(&self.entrance, Entrance::Relayed(token) if token.is_cancelled())
    }

    /// Waits until [`Self::is_interrupted`].
    pub(crate) async fn interrupted(&self) {
        match &self.entrance {
            Entrance::Relayed(token) => token.cancelled().await,
            _ => std::future::pending().await,
        }
    }

    pub(crate) fn check_group(&self, operation: Operation, group: &str) -> Result<(), ResponseError> {
        let checked = self.session.check(Permission::Acl(operation), &self.group_resource(group));
        checked.map_err(|_| ResponseError::GroupAuthorizationFailed)
    }

    /// Whether the client may describe a group, for filtering lists. A refusal is not logged.
    pub(crate) fn allows_group(&self, group: &str) -> bool {
        self.session.allows(Permission::Acl(Operation::Describe), &self.group_resource(group))
    }

    pub(crate) fn group_resource(&self, group: &str) -> Resource {
        Resource::Group(self.namespace.clone(), group.to_owned())
    }

    pub(crate) fn namespace_resource(&self) -> Resource {
        Resource::Namespace(self.namespace.clone())
    }

    pub(crate) fn transaction_resource(&self, id: &str) -> Resource {
        Resource::TransactionalId(self.namespace.clone(), id.to_owned())
    }

    pub(crate) fn check_transactional_id(&self, operation: Operation, id: &str) -> Result<(), ResponseError> {
        let checked = self.session.check(Permission::Acl(operation), &self.transaction_resource(id));
        checked.map_err(|_| ResponseError::TransactionalIdAuthorizationFailed)
    }

    pub(crate) fn check_topic(
        &self,
        operation: TopicOperation,
        topic: &TopicName,
    ) -> Result<(), ResponseError> {
        let checked = self.session.check(Permission::Topic(operation), &Resource::Topic(topic.clone()));
        checked.map_err(|_| ResponseError::TopicAuthorizationFailed)
    }

    /// Like [`Self::check_topic`], for filtering lists. A refusal is not logged.
    pub(crate) fn allows_topic(&self, operation: TopicOperation, topic: &TopicName) -> bool {
        self.session.allows(Permission::Topic(operation), &Resource::Topic(topic.clone()))
    }

    /// Finds a topic that the client may look up. Other clients do not learn whether it exists.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<TopicInfo>, ResponseError> {
        if let Some(info) = self.shared.catalog.cached(&self.namespace, name) {
            return self.check_topic(TopicOperation::Lookup, &info.topic).map(|()| info);
        }
        let topic = topic_name(&self.namespace, name).map_err(|_| ResponseError::UnknownTopicOrPartition)?;
        self.check_topic(TopicOperation::Lookup, &topic)?;
        self.shared.catalog.get(&self.namespace, name).await
    }

    pub(crate) async fn topic_by_id(&self, id: Uuid) -> Result<Arc<TopicInfo>, ResponseError> {
        let info = self.shared.catalog.by_id(&self.namespace, id).await?;
        self.check_topic(TopicOperation::Lookup, &info.topic).map(|()| info)
    }
}
