//! Frees the non-persistent topics whose clients did not return after an unload, a hand-over or a crash.
//!
//! Only a loaded topic knows whether it is used, so such a topic is loaded, and then frees itself.

use geminga_broker_catalog::NonPersistentRecords;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::loading::Topics;
use geminga_common::metadata::MetaError;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The time that clients have to return.
const INTERVAL: Duration = Duration::from_secs(300);

pub(super) async fn sweep_after_changes(topics: Arc<Topics>) {
    let changes = &topics.unloaded_non_persistent;
    topics.bundles.assignment.forward(changes, |_| Some(()));
    loop {
        changes.wait().await;
        tokio::time::sleep(INTERVAL).await;
        changes.take();
        if let Err(error) = sweep(&topics).await {
            tracing::debug!(%error, "cannot list the non-persistent topics; retrying later");
            changes.extend([()]);
        }
    }
}

pub(crate) async fn sweep(topics: &Arc<Topics>) -> Result<(), MetaError> {
    let mut remote = HashSet::new();
    for name in NonPersistentRecords(&topics.bundles.namespaces).temporary().await? {
        let Ok(bundle) = topics.bundles.bundle_of(&name) else { continue };
        if remote.contains(&bundle) {
            continue;
        }
        match topics.open(&name, false).await {
            Err(TopicError::NotOwner(_)) => drop(remote.insert(bundle)),
            Ok(_) | Err(TopicError::NotFound(_)) => {}
            Err(_) => topics.unloaded_non_persistent.extend([()]),
        }
    }
    Ok(())
}
