//! A session's operations for Pulsar's v5 API, whose clients watch for changes instead of polling.

use super::Session;
use geminga_broker_auth::TopicOperation;
use geminga_broker_catalog::scalable::{self, Properties};
use geminga_broker_catalog::{NamespaceError, PartitionCount, ScalableList};
use geminga_broker_rules::TopicError;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};

/// The scalable topics that a session may use.
pub struct ScalableTopics<'a>(pub &'a Session);

impl ScalableTopics<'_> {
    /// Creates a scalable topic, if no topic has its name and auto-creation is allowed.
    pub async fn auto_create(&self, name: &TopicName) -> Result<(), TopicError> {
        let missing = match self.0.partitions(name, false).await {
            Err(missing @ TopicError::NotFound(_)) => missing,
            other => return other.map(drop),
        };
        let catalog = self.0.core.catalog();
        let failed = |error| TopicError::namespace(name, error);
        let rule = catalog.auto_creation(name.namespace()).map_err(failed)?;
        if !rule.allowed || !self.0.may_auto_create(name) {
            return Err(missing);
        }
        let properties = scalable::marked(Properties::new());
        match catalog.create_partitioned(name, rule.partitions.unwrap_or(1), properties).await {
            Ok(()) | Err(NamespaceError::TopicExists(_)) => Ok(()),
            Err(error) => Err(failed(error)),
        }
    }

    /// Follows the result of [`Session::partitions`].
    pub async fn watch_partitions(
        &self,
        name: &TopicName,
        may_create: bool,
    ) -> Result<PartitionCount, TopicError> {
        let count = self.0.partitions(name, may_create).await?;
        let watched = self.0.core.partition_watches.count(name);
        // Another broker has just created the topic, or is deleting it.
        if watched.get() == 0 && count > 0 {
            return Err(TopicError::NotReady);
        }
        Ok(watched)
    }

    /// Checks that a topic may be looked up. Call this again before each update of a watcher.
    pub fn check_lookup(&self, name: &TopicName) -> Result<(), TopicError> {
        self.0.check_topic(TopicOperation::Lookup, name)
    }

    /// Checks that the principal may be given partitions of a subscription.
    pub fn check_member(&self, name: &TopicName, subscription: &SubscriptionName) -> Result<(), TopicError> {
        self.0.check_subscription(TopicOperation::Consume, name, subscription)
    }

    /// Follows the scalable topics that have all of these properties. The namespace need not exist yet.
    pub fn watch_list(
        &self,
        namespace: &NamespaceName,
        filters: Properties,
    ) -> Result<ScalableList, TopicError> {
        self.0.check_listing(namespace)?;
        Ok(self.0.core.partition_watches.scalable(namespace, filters))
    }
}
