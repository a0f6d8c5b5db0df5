//! Notices that the namespace of a virtual host was deleted.

use geminga_broker_core::Core;
use geminga_common::names::NamespaceName;
use std::sync::Arc;
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Completes when the namespace is deleted. A deletion that has only begun does not count, because it may fail.
pub(super) async fn deleted(core: &Arc<Core>, namespace: &NamespaceName) {
    let namespaces = core.catalog();
    let mut changes = namespaces.deletions();
    while namespaces.policies(namespace).is_some() && changes.changed().await.is_ok() {}
}

/// Whether the metadata store confirms that the namespace does not exist.
pub(super) async fn is_absent(core: &Arc<Core>, namespace: &NamespaceName) -> bool {
    let namespaces = core.catalog();
    let (store, key) = (namespaces.metadata(), namespaces.cluster_keys().namespace(namespace));
    matches!(tokio::time::timeout(READ_TIMEOUT, store.get(&key)).await, Ok(Ok(None)))
}
