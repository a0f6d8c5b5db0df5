//! Passes changes in the metadata on to the loaded topics.

use super::topics::Topics;
use super::unloaded_topics::check_policies;
use crate::handle::TopicHandle;
use geminga_broker_catalog::{Changes, Scope};
use geminga_common::names::Bundle;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Policy changes within this time are combined, so that they wake the topics only once.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Stops the loaded topics of each bundle that this broker no longer owns. Topics that are still loading
/// check their ownership before they serve.
pub(super) async fn lost_bundles(topics: Arc<Topics>, mut lost: mpsc::Receiver<Bundle>) {
    while let Some(bundle) = lost.recv().await {
        topics.cursor_logs.remove(&bundle);
        for handle in topics.loaded_in(&bundle) {
            topics.context.tasks.spawn(
                "unload lost topic",
                OnFailure::Log,
                async move { handle.abandon().await },
            );
        }
    }
}

/// Wakes the idle topics to which a changed policy applies, and checks the deadlines of the unloaded ones. Busy topics
/// notice the change by themselves.
pub(super) fn policies(topics: Arc<Topics>) -> impl Future<Output = ()> {
    let changes = Arc::<Changes<Scope>>::default();
    topics.bundles.namespaces.changed_scopes().forward(&changes, |scope| Some(scope.clone()));
    async move {
        loop {
            changes.wait().await;
            tokio::time::sleep(DEBOUNCE).await;
            for scope in changes.take() {
                apply(&topics, scope).await;
            }
        }
    }
}

async fn apply(topics: &Topics, scope: Scope) {
    let namespaces = &topics.bundles.namespaces;
    let context = &topics.context;
    let affected = match scope {
        Scope::Cluster => {
            context.quotas.forget_unused_groups();
            namespaces.all_namespaces()
        }
        Scope::Tenant(tenant) => {
            context.quotas.forget_if_deleted(&tenant);
            namespaces.namespaces_of(&tenant)
        }
        Scope::Namespace(namespace) => vec![namespace],
        Scope::Topic(topic) => {
            let partitions =
                (0..namespaces.partition_count(&topic).unwrap_or(0)).map(|index| topic.partition(index));
            for name in partitions.chain([topic.clone()]) {
                topics.get(&name).inspect(TopicHandle::policies_changed);
                context.unloaded.get(&name).inspect(|it| check_policies(topics, it));
            }
            topics.unloaded_non_persistent.extend((!topic.is_persistent()).then_some(()));
            let is_replicated = !namespaces.clusters().targets(&topic).is_empty();
            return topics.unloaded_replicated.extend(is_replicated.then(|| topic.namespace().clone()));
        }
    };
    for namespace in affected {
        topics.loaded_of(&namespace).iter().for_each(TopicHandle::policies_changed);
        for topic in context.unloaded.known(Some(&namespace)).topics {
            check_policies(topics, &topic);
            tokio::task::consume_budget().await;
        }
        topics.unloaded_replicated.extend([namespace]);
    }
}
