//! The names of subscriptions that clients may not use.

use geminga_broker_catalog::clusters::{PREFIX, is_replicator};
use geminga_broker_catalog::reserved::{PROTOCOL_SUBSCRIPTIONS, TABLE_SUBSCRIPTION};
use geminga_broker_rules::TopicError;
use geminga_common::names::SubscriptionName;

/// Whether a protocol or a table keeps its messages with this subscription, so that nobody else may use, move or delete it.
pub fn is_reserved(name: &SubscriptionName) -> bool {
    PROTOCOL_SUBSCRIPTIONS.contains(&name.as_str()) || name.as_str() == TABLE_SUBSCRIPTION
}

/// Refuses a name that is reserved for replicators.
pub(crate) fn check_name(name: &SubscriptionName) -> Result<(), TopicError> {
    if !is_replicator(name.as_str()) {
        return Ok(());
    }
    Err(TopicError::NotAllowed(format!(
        "subscriptions that start with {PREFIX} belong to replicators; the replication policy manages them"
    )))
}

pub(crate) fn not_found(name: &SubscriptionName) -> TopicError {
    TopicError::SubscriptionNotFound(name.to_string())
}
