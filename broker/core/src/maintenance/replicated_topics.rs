//! Keeps replicated topics loaded, because a replicator is part of its topic and no client may ask for that.

use crate::error::TopicError;
use crate::topics::Topics;
use futures::StreamExt as _;
use geminga_broker_catalog::DomainMode;
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_common::ids::OwnerEpoch;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The time between checks for bundles that have no owner or are new on this broker.
const INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two checks when policies change or topics unload.
const SOONEST: Duration = Duration::from_secs(1);
/// A load that takes longer continues in the background, so that it does not delay other topics.
const SLOW_LOAD: Duration = Duration::from_secs(5);
const AT_ONCE: usize = 8;

/// The bundles whose replicated topics are all loaded.
type Complete = HashMap<Bundle, OwnerEpoch>;

pub(super) async fn keep_loaded(topics: Arc<Topics>) {
    let namespaces = &topics.bundles.namespaces;
    let (mut changes, mut complete) = (namespaces.changes(), Complete::new());
    loop {
        let has_remotes = !namespaces.clusters().remote().is_empty();
        for namespace in if has_remotes { namespaces.all_namespaces() } else { Vec::new() } {
            if !namespaces.clusters().used_by(&namespace).is_empty() {
                load_namespace(&topics, &namespace, &mut complete).await;
            }
        }
        tokio::time::sleep(SOONEST).await;
        tokio::select! {
            Ok(()) = changes.changed() => complete.clear(),
            () = topics.unloaded_replicated.notified() => complete.clear(),
            () = tokio::time::sleep(INTERVAL - SOONEST), if has_remotes => {}
        }
    }
}

/// Loads the replicated topics in this broker's bundles. The next check repeats whatever fails.
async fn load_namespace(topics: &Arc<Topics>, namespace: &NamespaceName, complete: &mut Complete) {
    let namespaces = &topics.bundles.namespaces;
    let Some(bundles) = namespaces.boundaries().of(namespace) else { return };
    let mut due = Complete::new();
    for range in bundles.ranges() {
        let bundle = Bundle { namespace: namespace.clone(), range };
        if let Ok(BundleOwner::Local(grant)) = topics.bundles.resolve(&bundle).await
            && complete.get(&bundle) != Some(&grant.epoch)
        {
            due.insert(bundle, grant.epoch);
        }
    }
    if due.is_empty() {
        return;
    }
    let Ok(mut names) = namespaces.topics(namespace, DomainMode::Persistent).await else { return };
    names.retain(|name| {
        due.contains_key(&bundles.bundle_of(name)) && !namespaces.clusters().targets(name).is_empty()
    });
    let loads = names.into_iter().map(|name| async move { (load(topics, &name).await, name) });
    let mut loads = futures::stream::iter(loads).buffer_unordered(AT_ONCE);
    while let Some((result, name)) = loads.next().await {
        if let Err(error) = result {
            tracing::debug!(topic = %name, %error, "cannot load a replicated topic yet");
            due.remove(&bundles.bundle_of(&name));
        }
    }
    complete.extend(due);
}

/// An unused partition is created, so that its replicator creates it in the other clusters.
async fn load(topics: &Arc<Topics>, name: &TopicName) -> Result<(), TopicError> {
    let opened = tokio::time::timeout(SLOW_LOAD, topics.open(name, name.partition_index().is_some())).await;
    opened.unwrap_or(Err(TopicError::NotReady)).map(drop)
}
