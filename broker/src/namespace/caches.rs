//! The four record caches of a broker, and the tasks that keep them up to date.

use super::cache::Table;
use super::partitioned::Partitioned;
use super::policies::{Policies, Tenant};
use super::topic_policies::TopicRecord;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::tasks::{OnFailure, TaskGroup};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause before a failed watch is opened again.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Caches {
    pub(super) tenants: Table<Tenant>,
    pub(super) namespaces: Table<Policies>,
    pub(super) partitioned: Table<Partitioned>,
    pub(super) topics: Table<TopicRecord>,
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
            tenants: Table::new(keys.tenants_prefix()),
            namespaces: Table::new(keys.all_namespaces_prefix()),
            partitioned: Table::new(keys.all_partitioned_prefix()),
            topics: Table::new(keys.all_topic_settings_prefix()),
            changes: watch::Sender::new(0),
        });
        follow(&caches, store, tasks, "tenants", |c| &c.tenants).await?;
        follow(&caches, store, tasks, "namespaces", |c| &c.namespaces).await?;
        follow(&caches, store, tasks, "partitioned", |c| &c.partitioned).await?;
        follow(&caches, store, tasks, "topic-settings", |c| &c.topics).await?;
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

/// Fills a table and keeps it filled.
async fn follow<V: DeserializeOwned + Send + Sync + 'static>(
    caches: &Arc<Caches>,
    store: &Arc<dyn MetadataStore>,
    tasks: &TaskGroup,
    what: &'static str,
    table: fn(&Caches) -> &Table<V>,
) -> Result<(), MetaError> {
    let mut stream = table(caches).open(&**store).await?;
    let (caches, store, stop) = (caches.clone(), store.clone(), tasks.token());
    tasks.spawn(format!("namespace-watch-{what}"), OnFailure::StopProcess, async move {
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = table(&caches).follow(&mut stream, || caches.notify()) => {}
            }
            loop {
                match table(&caches).open(&*store).await {
                    Ok(fresh) => {
                        stream = fresh;
                        caches.notify();
                        break;
                    }
                    Err(error) => tracing::warn!(what, %error, "watch could not be opened, trying again"),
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
