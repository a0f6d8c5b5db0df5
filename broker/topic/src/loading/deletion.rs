//! An owner's part in the deletion of a partitioned topic or a namespace; see [`Deletions`].

use super::Topics;
use crate::request::AdminRequest;
use geminga_broker_catalog::Deletions;
use geminga_broker_rules::TopicError;
use geminga_common::names::TopicName;
use std::sync::Arc;

/// Fails if the topic would refuse its deletion. Succeeds if it does not exist.
pub async fn check(topics: &Arc<Topics>, name: &TopicName, force: bool) -> Result<(), TopicError> {
    let handle = match topics.open(name, false).await {
        Err(TopicError::NotFound(_)) => None,
        handle => Some(handle?),
    };
    if !force {
        let marks = Deletions(&topics.bundles.namespaces).load_marks(name).await;
        marks.map_err(|error| TopicError::metadata(&error))?;
    }
    // A client may have created the topic before the mark was loaded.
    let Some(handle) = handle.or_else(|| topics.get(name)) else { return Ok(()) };
    handle.admin(|reply| AdminRequest::CheckDeletion(force, reply)).await
}

/// Deletes the topic if that is decided. Succeeds also if the topic is gone, or a later one has its name.
pub async fn complete(topics: &Arc<Topics>, name: &TopicName) -> Result<(), TopicError> {
    let namespaces = &topics.bundles.namespaces;
    let handle = match topics.open(name, false).await {
        Err(TopicError::NotFound(_)) => return Ok(()),
        handle => handle,
    };
    // The decision is read after the handle is taken, so a late request cannot delete a later topic.
    if !Deletions(namespaces).is_decided(name).await.map_err(|error| TopicError::metadata(&error))? {
        return Ok(());
    }
    handle?.admin(|reply| AdminRequest::Delete(true, reply)).await
}
