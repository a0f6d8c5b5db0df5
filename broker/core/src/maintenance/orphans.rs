//! Recovers the topics and cursor logs that a dead broker left open, so that their ledgers are closed and can be
//! repaired even if no client asks for them.

use crate::balancing::split;
use crate::error::TopicError;
use crate::topics::Topics;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use geminga_broker_cluster::ownership::BundleOwner;
use geminga_broker_cluster::ownership::orphans::{Orphan, OrphanScanner, unused_cursor_logs};
use geminga_common::metadata::session::LeaseStatus;
use geminga_common::names::{Bundle, TopicName};
use geminga_common::retry::Backoff;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The time between scans for ledgers that a dead broker left open. A broker's death is noticed at most this
/// long after its lease expires.
const INTERVAL: Duration = Duration::from_secs(60);
/// The most topics and cursor logs that are recovered at the same time, over all bundles.
const CONCURRENCY: usize = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), INTERVAL);

/// Finds and recovers bundles in which a previous owner left ledgers open: once, or periodically with
/// `repeat`. A bundle whose recovery is stuck delays no other.
pub(super) async fn recover(topics: Arc<Topics>, repeat: bool) {
    let (storage, ownership) = (&topics.storage, &topics.bundles.ownership);
    let (mut sweep, permits) = (OrphanScanner::default(), Semaphore::new(CONCURRENCY));
    let (mut running, mut busy) = (FuturesUnordered::new(), HashSet::new());
    loop {
        if ownership.lease_status() == LeaseStatus::Held {
            let found = sweep.scan(&*storage.metadata, &storage.keys, &ownership.member().id).await;
            let found = found.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot scan for bundles without an owner");
                Vec::new()
            });
            for orphan in found.into_iter().filter(|orphan| busy.insert(orphan.bundle.clone())) {
                let (topics, permits) = (&topics, &permits);
                running.push(async move {
                    recover_bundle(topics, &orphan, permits).await;
                    orphan.bundle
                });
            }
        }
        let next = tokio::time::Instant::now() + INTERVAL;
        loop {
            if !repeat && running.is_empty() {
                return;
            }
            tokio::select! {
                Some(bundle) = running.next(), if !running.is_empty() => drop(busy.remove(&bundle)),
                () = tokio::time::sleep_until(next), if repeat => break,
            }
        }
    }
}

/// Deletes the cursor logs that interrupted splits left behind: once, or periodically with `repeat`.
pub(crate) async fn delete_unused_cursor_logs(topics: Arc<Topics>, repeat: bool) {
    loop {
        let unused = unused_cursor_logs(&*topics.storage.metadata, &topics.storage.keys).await;
        // If the listing failed, the next scan repeats it.
        for unused in unused.unwrap_or_default() {
            let Some(bundles) = topics.bundles.namespaces.boundaries().of(&unused.namespace) else {
                continue;
            };
            let current = Bundle { range: bundles.range_of(unused.range.lower()), ..unused.clone() };
            if let Ok(BundleOwner::Local(grant)) = topics.bundles.resolve(&current).await {
                split::delete_unused_log(&topics, &grant, &unused).await;
            }
        }
        if !repeat {
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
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

/// Loads a topic, which recovers its open ledger. Storage failures are retried for as long as this broker
/// owns the bundle.
async fn recover_topic(topics: &Arc<Topics>, name: &TopicName, permits: &Semaphore) {
    let mut retries = BACKOFF.start();
    loop {
        let permit = permits.acquire().await;
        let Err(error @ (TopicError::Persistence(..) | TopicError::Metadata(..))) =
            topics.open(name, false).await
        else {
            return;
        };
        drop(permit);
        let pause = retries.next_delay();
        tracing::warn!(topic = %name, %error, ?pause, "cannot recover the ledger that the topic's previous owner left open; retrying");
        tokio::time::sleep(pause).await;
    }
}
