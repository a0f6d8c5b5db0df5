//! Frees the bundles of deleted namespaces, and completes the deletions and sweeps that a crash or an outage has interrupted.

#[cfg(test)]
mod tests;

use futures::{StreamExt as _, stream};
use geminga_broker_catalog::{Changes, Deleted, Deletions, NamespaceError};
use geminga_broker_rules::TopicError;
use geminga_broker_topic::loading::{Topics, deletion};
use geminga_common::names::TopicName;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The time that the deleting broker has for its own sweep, and the time between attempts.
const PAUSE: Duration = Duration::from_secs(10);
/// The most topics that are deleted at a time.
const CONCURRENCY: usize = 16;

/// Completes the deletions whose request has not. Each broker deletes the topics that it owns, and one that finds none
/// left removes the record.
pub(super) async fn complete_decided(topics: Arc<Topics>) {
    let deletions = Deletions(&topics.bundles.namespaces);
    let due = deletions.decided();
    loop {
        for name in due.take().into_iter().filter(|name| deletions.may_be_decided(name)) {
            let completed = complete(&topics, &name).await;
            if let Err(error) = &completed {
                tracing::warn!(?name, %error, "cannot complete a deletion; retrying");
            }
            if !matches!(completed, Ok(true)) {
                due.extend([name]);
            }
        }
        due.wait().await;
        sleep(PAUSE).await;
    }
}

/// Returns false if a topic is left.
async fn complete(topics: &Arc<Topics>, name: &Deleted) -> Result<bool, NamespaceError> {
    let deletions = Deletions(&topics.bundles.namespaces);
    let Some(remaining) = deletions.remaining(name).await? else { return Ok(true) };
    let results = stream::iter(remaining.topics.clone()).map(|topic| delete_own(topics, topic));
    let is_empty =
        results.buffer_unordered(CONCURRENCY).fold(true, async |all, is_gone| all && is_gone).await;
    if is_empty {
        deletions.finish(remaining).await?;
    }
    Ok(is_empty)
}

/// Returns whether the topic is gone.
async fn delete_own(topics: &Arc<Topics>, topic: TopicName) -> bool {
    match deletion::complete(topics, &topic).await {
        Ok(()) => true,
        Err(TopicError::NotOwner(_)) => {
            matches!(topics.bundles.namespaces.topic_stored(&topic).await, Ok(false))
        }
        Err(error) => {
            tracing::warn!(%topic, %error, "cannot delete a topic whose deletion is decided; retrying");
            false
        }
    }
}

/// Sweeps at startup, and after each deletion. `due` comes from [`geminga_broker_catalog::Incarnations::deleted`].
pub(super) async fn sweep(topics: Arc<Topics>, due: Arc<Changes<Deleted>>) {
    let incarnations = topics.bundles.namespaces.incarnations();
    // Namespaces that were deleted below cluster level 7 have no tombstones.
    add_bundles(&topics, &due);
    loop {
        match incarnations.with_state().await {
            Ok(names) => break due.extend(names.into_iter().map(Deleted::Namespace)),
            Err(_) => sleep(PAUSE).await,
        }
    }
    loop {
        for deleted in due.take() {
            if incarnations.may_need_sweep(&deleted)
                && let Err(error) = incarnations.sweep(deleted.clone()).await
            {
                tracing::warn!(?deleted, %error, "a sweep failed; retrying");
                due.extend([deleted]);
            }
        }
        due.wait().await;
        sleep(PAUSE).await;
    }
}

/// Adds the namespaces that have epoch counters.
pub(super) fn add_bundles(topics: &Topics, due: &Changes<Deleted>) {
    due.extend(topics.bundles.assignment.all().into_iter().map(|it| Deleted::Namespace(it.namespace)));
}

/// Creates the built-in namespaces that had to wait for a sweep.
pub(super) async fn finish_bootstrap(topics: Arc<Topics>) {
    while let Err(error) = topics.bundles.namespaces.bootstrap().await {
        tracing::warn!(%error, "cannot create a built-in namespace; retrying");
        sleep(PAUSE).await;
    }
}

/// Clears the traffic counters of deleted tenants, even of those that exist again.
pub(super) async fn clear_usage(topics: Arc<Topics>) {
    let deleted = Arc::<Changes<_>>::default();
    topics.bundles.namespaces.incarnations().deleted_tenants().forward(&deleted, |it| Some(it.clone()));
    loop {
        deleted.wait().await;
        for tenant in deleted.take() {
            topics.context.tier.iter().for_each(|tier| tier.meters.clear_usage(tenant.as_str()));
            topics.context.quotas.clear_traffic(&tenant);
        }
    }
}
