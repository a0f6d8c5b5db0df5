//! Frees the bundles and cursor logs of a deleted namespace.

use super::topics::Topics;
use futures::future::BoxFuture;
use geminga_broker_catalog::{Deleted, NamespaceError, Sweep, Sweeper};
use geminga_broker_cluster::ownership::decode_epoch;
use geminga_broker_storage::cursor::log::rewrite;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::{Compare, Op, list_all, list_all_keys};
use geminga_common::names::{Bundle, NamespaceName};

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

/// Deletes a bundle's cursor log, unless the sweep is outdated.
pub async fn delete_log(topics: &Topics, sweep: &Sweep<'_>, bundle: &Bundle) -> Result<(), NamespaceError> {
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
