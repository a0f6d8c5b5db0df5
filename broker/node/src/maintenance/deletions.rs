//! Frees the bundles of deleted namespaces, and completes the sweeps that a crash or an outage has interrupted.

#[cfg(test)]
mod tests;

use geminga_broker_catalog::{Changes, Deleted};
use geminga_broker_topic::loading::Topics;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The time that the deleting broker has for its own sweep, and the time between attempts.
const PAUSE: Duration = Duration::from_secs(10);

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
