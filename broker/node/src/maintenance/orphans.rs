//! Recovers the topics and cursor logs that a dead broker left open, so that entries that lack copies are
//! repaired even if no client asks for them.

use crate::balancing::split;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use geminga_broker_catalog::Changes;
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_cluster::ownership::orphans::{self, Orphan, unused_cursor_logs};
use geminga_broker_rules::TopicError;
use geminga_broker_topic::loading::Topics;
use geminga_common::metadata::session::LeaseStatus;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use geminga_common::retry::Backoff;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The time from a change of a bundle's owner to its check, in which clients load the topics that they use.
const INTERVAL: Duration = Duration::from_secs(30);
/// If more namespaces have changed, the cursor logs of all are listed at once.
const NAMESPACES_MAX: usize = 256;
/// The most topics and cursor logs that are recovered at the same time, over all bundles.
const CONCURRENCY: usize = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), INTERVAL);

/// Recovers bundles in which a previous owner left ledgers open: at startup, and after their owner has changed. A bundle
/// whose recovery is stuck delays no other.
pub(super) async fn recover(topics: Arc<Topics>) {
    let changes = Arc::<Changes<Bundle>>::default();
    let permits = Semaphore::new(CONCURRENCY);
    topics.bundles.assignment.forward(&changes, |bundle| Some(bundle.clone()));
    let mut running = FuturesUnordered::new();
    let mut busy = HashSet::new();
    let topics = &topics;
    let permits = &permits;
    let changes = &changes;
    let mut scan = Box::pin(find(topics, changes, Duration::ZERO));
    loop {
        let found = tokio::select! {
            biased;
            Some(bundle) = running.next() => {
                busy.remove(&bundle);
                // The next check shows whether the recovery has succeeded.
                changes.extend([bundle]);
                continue;
            }
            found = &mut scan => found,
        };
        scan.set(find(topics, changes, INTERVAL));
        for orphan in found.into_iter().filter(|orphan| busy.insert(orphan.bundle.clone())) {
            running.push(async move {
                recover_bundle(topics, &orphan, permits).await;
                orphan.bundle
            });
        }
    }
}

/// Waits for changed bundles and checks them. Those that cannot be read stay in `changes`.
async fn find(topics: &Topics, changes: &Changes<Bundle>, pause: Duration) -> Vec<Orphan> {
    let storage = &topics.storage;
    let bundles = &topics.bundles;
    let mut found = Vec::new();
    if !pause.is_zero() {
        changes.wait().await;
        tokio::time::sleep(pause).await;
    }
    let mut changed = changes.take();
    while bundles.ownership.lease_status() == LeaseStatus::Held
        && let Some(bundle) = changed.first()
    {
        if let Some(assigned) = bundles.assignment.get(bundle)
            && !(assigned.is_own && bundles.is_first_epoch(&bundle.namespace, assigned.epoch))
        {
            match orphans::find(&*storage.metadata, &storage.keys, assigned, |it| topics.get(it).is_some())
                .await
            {
                Ok(orphan) => found.extend(orphan),
                Err(error) => {
                    tracing::warn!(%error, "cannot scan for bundles without an owner");
                    break;
                }
            }
        }
        changed.pop_first();
    }
    changes.extend(changed);
    found
}

/// Deletes the cursor logs that interrupted splits left behind: once, and with `repeat` also after owners have changed.
pub(crate) async fn delete_unused_cursor_logs(topics: Arc<Topics>, repeat: bool) {
    // `None` stands for all namespaces.
    let changes = Arc::<Changes<Option<NamespaceName>>>::default();
    topics.bundles.assignment.forward(&changes, |bundle| Some(Some(bundle.namespace.clone())));
    changes.extend([None]);
    loop {
        let mut changed = changes.take();
        changed.retain(|it| it.as_ref().is_none_or(|namespace| may_have_split(&topics, namespace)));
        if changed.contains(&None) || changed.len() > NAMESPACES_MAX {
            changed = [None].into();
        }
        for only in changed {
            let unused =
                unused_cursor_logs(&*topics.storage.metadata, &topics.storage.keys, only.as_ref()).await;
            changes.extend(unused.is_err().then_some(only));
            for unused in unused.unwrap_or_default() {
                let Some(bundles) = topics.bundles.namespaces.boundaries().of(&unused.namespace) else {
                    continue;
                };
                let current = Bundle { range: bundles.range_of(unused.range.lower()), ..unused.clone() };
                if let Ok(BundleOwner::Local(grant)) = topics.bundles.resolve(&current).await {
                    split::delete_unused_log(&topics, &grant, &unused).await;
                }
                changes.extend([Some(unused.namespace)]);
            }
        }
        if !repeat {
            return;
        }
        changes.wait().await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A split ends a bundle's first ownership, whether or not it succeeds.
fn may_have_split(topics: &Topics, namespace: &NamespaceName) -> bool {
    topics
        .bundles
        .assigned(namespace)
        .iter()
        .any(|it| !topics.bundles.is_first_epoch(namespace, it.epoch) || !it.is_own)
}

async fn recover_bundle(topics: &Arc<Topics>, orphan: &Orphan, permits: &Semaphore) {
    let bundle = &orphan.bundle;
    tracing::info!(%bundle, topics = orphan.topics.len(), "recovering ledgers that the previous owner left open");
    let grant = match topics.bundles.resolve(bundle).await {
        Ok(BundleOwner::Local(grant)) => grant,
        Ok(BundleOwner::Remote(_)) => return,
        Err(error) => {
            return tracing::warn!(%bundle, %error, "cannot acquire the bundle to recover the ledgers that its previous owner left open");
        }
    };
    let permit = permits.acquire().await;
    if let Err(error) = topics.cursor_logs.get(&grant).await {
        tracing::warn!(%bundle, %error, "cannot recover the bundle's cursor log");
    }
    drop(permit);
    let names = futures::stream::iter(&orphan.topics);
    names.for_each_concurrent(CONCURRENCY, |name| recover_topic(topics, name, permits)).await;
}

/// Loads a topic, which resumes or recovers its open ledger. Storage failures are retried for as long as this broker
/// owns the bundle.
async fn recover_topic(topics: &Arc<Topics>, name: &TopicName, permits: &Semaphore) {
    let mut retries = BACKOFF.start();
    loop {
        let permit = permits.acquire().await;
        let Err(error @ (TopicError::Persistence(..) | TopicError::Metadata(..))) =
            topics.visit(name, false).await
        else {
            return;
        };
        drop(permit);
        let pause = retries.next_delay();
        tracing::warn!(topic = %name, %error, ?pause, "cannot recover the ledger that the topic's previous owner left open; retrying");
        tokio::time::sleep(pause).await;
    }
}
