//! Frees the state of a deleted topic while its task ends.

use geminga_broker_catalog::Namespaces;
use geminga_common::names::TopicName;
use std::sync::Arc;
use std::time::Duration;

/// The longest that a deleted topic's task waits for the sweep.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A failure is only logged; the REST API and maintenance repeat the sweep.
pub(crate) async fn delete_after_topic(namespaces: Namespaces, topic: Arc<TopicName>) {
    let error = match tokio::time::timeout(TIMEOUT, namespaces.incarnations().finish_deletion(&topic)).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(timeout) => timeout.to_string(),
    };
    tracing::warn!(%topic, error, "cannot free the state of a deleted topic");
}
