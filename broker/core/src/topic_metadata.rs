//! Removes the metadata that belongs to a deleted topic.

use geminga_broker_catalog::{NamespaceError, Namespaces, Policies};
use geminga_broker_schema::{SchemaError, SchemaRegistry};
use geminga_common::names::{Domain, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// The longest that a deleted topic's task waits for the removal.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a deleted topic's metadata could not be removed.
#[derive(Debug, thiserror::Error)]
pub enum CleanupError {
    /// The grants or policies could not be removed.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    /// The schemas could not be removed.
    #[error(transparent)]
    Schema(#[from] SchemaError),
}

/// Removes the grants, policies, properties and schemas of a topic that was deleted. Does nothing for a
/// partition, because all of these belong to its partitioned topic.
pub async fn delete_topic_metadata(
    namespaces: &Namespaces,
    schemas: &SchemaRegistry,
    topic: &TopicName,
) -> Result<(), CleanupError> {
    if topic.partition_index().is_some() {
        return Ok(());
    }
    remove_grants(namespaces, topic).await?;
    namespaces.delete_topic_record(topic).await?;
    if !shares_schemas(namespaces, topic).await? {
        schemas.purge(topic).await?;
    }
    Ok(())
}

/// Runs [`delete_topic_metadata`] on the task of the deleted topic. A failure is only logged; the REST API repeats
/// the removal and reports its result.
pub(crate) async fn delete_after_topic(
    namespaces: Namespaces,
    schemas: SchemaRegistry,
    topic: Arc<TopicName>,
) {
    let removal = delete_topic_metadata(&namespaces, &schemas, &topic);
    let error = match tokio::time::timeout(TIMEOUT, removal).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(timeout) => timeout.to_string(),
    };
    tracing::warn!(%topic, error, "cannot remove the policies and schemas of a deleted topic");
}

/// Removes the grants of a topic and its partitions, so that a new topic of this name does not inherit them.
async fn remove_grants(namespaces: &Namespaces, topic: &TopicName) -> Result<(), NamespaceError> {
    let is_of_topic = |name: &String| TopicName::parse(name).is_ok_and(|granted| granted.base() == *topic);
    let policies = namespaces.policies(topic.namespace());
    if !policies.is_some_and(|policies| policies.auth_policies.destination_auth.keys().any(is_of_topic)) {
        return Ok(());
    }
    let change = |policies: &mut Policies| {
        policies.auth_policies.destination_auth.retain(|name, _| !is_of_topic(name));
        Ok(())
    };
    namespaces.update_policies(topic.namespace(), change).await
}

/// Whether a stored topic still uses the schemas: one of the same name in the other domain, or one that a client
/// has created again in the meantime.
async fn shares_schemas(namespaces: &Namespaces, topic: &TopicName) -> Result<bool, NamespaceError> {
    for domain in [Domain::Persistent, Domain::NonPersistent] {
        if let Ok(name) = TopicName::new(domain, topic.namespace().clone(), topic.local())
            && (namespaces.partitioned(&name).is_some() || namespaces.topic_stored(&name).await?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
