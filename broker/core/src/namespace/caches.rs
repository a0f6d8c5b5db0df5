//! A broker's in-memory copies of the tenant, namespace, partitioned-topic and topic-policy records, and the
//! tasks that keep them up to date.

use super::cache::RecordCache;
use super::partitioned::PartitionedTopicMetadata;
use super::policies::{Policies, Tenant};
use super::quota_records::{ResourceGroup, TenantQuota};
use super::topic_policies::TopicRecord;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::tasks::{OnFailure, TaskGroup};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Delay before the next attempt to open a watch.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Caches {
    pub(super) tenants: RecordCache<Tenant>,
    pub(super) namespaces: RecordCache<Policies>,
    pub(super) partitioned: RecordCache<PartitionedTopicMetadata>,
    pub(super) topics: RecordCache<TopicRecord>,
    pub(super) quotas: RecordCache<TenantQuota>,
    pub(super) groups: RecordCache<ResourceGroup>,
    changes: watch::Sender<u64>,
}

impl Caches {
    /// Loads all records and starts one watch task for each cache.
    pub(super) async fn start(
        store: &Arc<dyn MetadataStore>,
        keys: &Keys,
        tasks: &TaskGroup,
    ) -> Result<Arc<Self>, MetaError> {
        let caches = Arc::new(Self {
            tenants: RecordCache::new(keys.tenants_prefix()),
            namespaces: RecordCache::new(keys.all_namespaces_prefix()),
            partitioned: RecordCache::new(keys.all_partitioned_prefix()),
            topics: RecordCache::new(keys.all_topic_settings_prefix()),
            quotas: RecordCache::new(keys.tenant_quotas_prefix()),
            groups: RecordCache::new(keys.resource_groups_prefix()),
            changes: watch::Sender::new(0),
        });
        watch_prefix(&caches, store, tasks, "tenants", |c| &c.tenants).await?;
        watch_prefix(&caches, store, tasks, "namespaces", |c| &c.namespaces).await?;
        watch_prefix(&caches, store, tasks, "partitioned", |c| &c.partitioned).await?;
        watch_prefix(&caches, store, tasks, "topic-settings", |c| &c.topics).await?;
        watch_prefix(&caches, store, tasks, "quotas", |c| &c.quotas).await?;
        watch_prefix(&caches, store, tasks, "resource-groups", |c| &c.groups).await?;
        Ok(caches)
    }

    /// Returns a receiver that every call of [`Self::notify`] wakes.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Notifies subscribers that a record may have changed.
    pub(super) fn notify(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

/// Loads one cache and spawns the task that applies watch events to it and reopens the watch.
async fn watch_prefix<V: DeserializeOwned + Send + Sync + 'static>(
    caches: &Arc<Caches>,
    store: &Arc<dyn MetadataStore>,
    tasks: &TaskGroup,
    what: &'static str,
    cache: fn(&Caches) -> &RecordCache<V>,
) -> Result<(), MetaError> {
    let mut stream = cache(caches).open(&**store).await?;
    let (caches, store, stop) = (caches.clone(), store.clone(), tasks.token());
    tasks.spawn(format!("namespace-watch-{what}"), OnFailure::StopProcess, async move {
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = cache(&caches).follow(&mut stream, || caches.notify()) => {}
            }
            loop {
                match cache(&caches).open(&*store).await {
                    Ok(fresh) => {
                        stream = fresh;
                        caches.notify();
                        break;
                    }
                    Err(error) => tracing::warn!(what, %error, "cannot open the metadata watch; retrying"),
                }
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(REOPEN_PAUSE) => {}
                }
            }
        }
    });
    Ok(())
}
