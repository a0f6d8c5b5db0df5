//! Frees the bundles of deleted namespaces, and completes the sweeps that a crash or an outage has interrupted.

#[cfg(test)]
mod tests;

use crate::topics::Topics;
use futures::future::BoxFuture;
use geminga_broker_catalog::{Changes, Deleted, NamespaceError, Sweep, Sweeper};
use geminga_broker_cluster::ownership::decode_epoch;
use geminga_broker_storage::cursor::log::rewrite;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::{Compare, Op, list_all, list_all_keys};
use geminga_common::names::{Bundle, NamespaceName};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The time that the deleting broker has for its own sweep, and the time between attempts.
const PAUSE: Duration = Duration::from_secs(10);

impl Sweeper for Topics {
    fn free<'a>(&'a self, sweep: &'a Sweep<'a>) -> BoxFuture<'a, Result<(), NamespaceError>> {
        Box::pin(async move {
            let Deleted::Namespace(name) = sweep.deleted else { return Ok(()) };
            end_ownership(self, sweep, name).await?;
            let storage = &self.storage;
            for log in list_all_keys(&*storage.metadata, &storage.keys.cursor_logs_prefix(name)).await? {
                if let Some(bundle) = storage.keys.bundle_of_cursor_log_key(&log.key) {
                    delete_log(self, sweep, &bundle).await?;
                }
            }
            Ok(())
        })
    }
}

/// Without its owner key, a broker cannot change a bundle's cursor log. Without the counter, none can acquire the bundle.
async fn end_ownership(
    topics: &Topics,
    sweep: &Sweep<'_>,
    name: &NamespaceName,
) -> Result<(), NamespaceError> {
    let store = &*topics.storage.metadata;
    let keys = &topics.storage.keys;
    for counter in list_all(store, &keys.bundles_prefix(name)).await? {
        let Some(bundle) = keys.bundle_of_key(&counter.key) else { continue };
        sweep.namespaces.incarnations().raise(decode_epoch(&counter.value).map_or(0, |it| it.0)).await?;
        let ops = vec![Op::delete(keys.owner(&bundle)), Op::delete(&counter.key)];
        sweep.with(vec![Compare::ModRevision(counter.key, counter.mod_revision)]).commit(ops).await?;
        topics.bundles.ownership.verify(&bundle).await;
    }
    Ok(())
}

async fn delete_log(topics: &Topics, sweep: &Sweep<'_>, bundle: &Bundle) -> Result<(), NamespaceError> {
    let storage = &topics.storage;
    let key = topics.storage.keys.cursor_log(bundle);
    let before = storage.metadata.get(&key).await?;
    let deps = storage.guarded_cursor_deps(OwnerEpoch(0), sweep.guard.clone());
    let Err(error) = rewrite::delete(deps, bundle).await else { return Ok(()) };
    // Another sweep may have been faster.
    sweep.check().await?;
    if storage.metadata.get(&key).await? != before {
        return Err(NamespaceError::Conflict);
    }
    Err(NamespaceError::Sweep(format!("the cursor log of {bundle}: {error}")))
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
