//! Keeps replicated topics loaded, because a replicator is part of its topic and no client may ask for that.

use futures::StreamExt as _;
use geminga_broker_catalog::DomainMode;
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::loading::Topics;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The time before a failed check is repeated.
const RETRY: Duration = Duration::from_secs(5);
/// The shortest time between two checks when policies or owners change or topics unload.
const SOONEST: Duration = Duration::from_secs(1);
/// A load that takes longer continues in the background, so that it does not delay other topics.
const SLOW_LOAD: Duration = Duration::from_secs(5);
const AT_ONCE: usize = 8;

pub(super) async fn keep_loaded(topics: Arc<Topics>) {
    let namespaces = &topics.bundles.namespaces;
    let changes = &topics.unloaded_replicated;
    let mut failed = Vec::new();
    loop {
        if failed.is_empty() {
            changes.wait().await;
        } else {
            _ = tokio::time::timeout(RETRY, changes.wait()).await;
        }
        changes.extend(std::mem::take(&mut failed));
        let changed = changes.take();
        let has_remotes = !namespaces.clusters().remote().is_empty();
        for namespace in changed {
            if has_remotes
                && !namespaces.clusters().used_by(&namespace).is_empty()
                && !load_namespace(&topics, &namespace).await
            {
                failed.push(namespace);
            }
        }
        tokio::time::sleep(SOONEST).await;
    }
}

/// Loads the replicated topics in this broker's bundles. Returns false if anything failed.
async fn load_namespace(topics: &Arc<Topics>, namespace: &NamespaceName) -> bool {
    let namespaces = &topics.bundles.namespaces;
    let Some(bundles) = namespaces.boundaries().of(namespace) else { return true };
    let mut due = HashSet::new();
    let mut is_complete = true;
    for range in bundles.ranges() {
        let bundle = Bundle { namespace: namespace.clone(), range };
        match topics.bundles.resolve(&bundle).await {
            Ok(BundleOwner::Local(_)) => drop(due.insert(bundle)),
            owner => is_complete &= owner.is_ok(),
        }
    }
    if due.is_empty() {
        return is_complete;
    }
    let Ok(mut names) = namespaces.topics(namespace, DomainMode::Persistent).await else { return false };
    names.retain(|name| {
        due.contains(&bundles.bundle_of(name)) && !namespaces.clusters().targets(name).is_empty()
    });
    let loads = names.into_iter().map(|name| async move { (load(topics, &name).await, name) });
    let mut loads = futures::stream::iter(loads).buffer_unordered(AT_ONCE);
    while let Some((result, name)) = loads.next().await {
        if let Err(error) = result {
            tracing::debug!(topic = %name, %error, "cannot load a replicated topic yet");
            is_complete = false;
        }
    }
    is_complete
}

/// An unused partition is created, so that its replicator creates it in the other clusters.
async fn load(topics: &Arc<Topics>, name: &TopicName) -> Result<(), TopicError> {
    let opened = tokio::time::timeout(SLOW_LOAD, topics.open(name, name.partition_index().is_some())).await;
    opened.unwrap_or(Err(TopicError::NotReady)).map(drop)
}
