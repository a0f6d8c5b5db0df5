//! The cursor logs of this broker's bundles. Each is opened once, and a slow one delays only its own bundle.

use crate::error::TopicError;
use crate::storage::Storage;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_broker_cluster::ownership::Grant;
use geminga_broker_storage::cursor::CursorLog;
use geminga_common::names::Bundle;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

struct Entry {
    epoch: u64,
    opening: Shared<BoxFuture<'static, Result<CursorLog, TopicError>>>,
}

impl Entry {
    /// Whether the cursor log is being opened or accepts writes.
    fn is_usable(&self) -> bool {
        self.opening.peek().is_none_or(|opened| opened.as_ref().is_ok_and(|log| !log.has_failed()))
    }
}

pub(crate) struct CursorLogs {
    storage: Arc<Storage>,
    logs: Mutex<HashMap<Bundle, Entry>>,
}

impl CursorLogs {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        Self { storage, logs: Mutex::default() }
    }

    /// Returns the cursor log of a bundle that this broker owns, and opens it if necessary.
    pub(crate) async fn get(&self, grant: &Grant) -> Result<CursorLog, TopicError> {
        let opening = {
            let mut logs = self.logs.lock();
            match logs.get(&grant.bundle) {
                // `grant` is outdated: this broker has since lost the bundle and acquired it again.
                Some(log) if log.epoch > grant.epoch.0 => return Err(TopicError::NotReady),
                Some(log) if log.epoch == grant.epoch.0 && log.is_usable() => log.opening.clone(),
                _ => {
                    let (deps, bundle) = (self.storage.cursor_deps(grant), grant.bundle.clone());
                    let open = async move { CursorLog::open(deps, &bundle).await };
                    let opening =
                        open.map(|log| log.map_err(|error| TopicError::storage(&error))).boxed().shared();
                    logs.insert(
                        grant.bundle.clone(),
                        Entry { epoch: grant.epoch.0, opening: opening.clone() },
                    );
                    // Open the cursor log in its own task, so that the opening finishes even if the caller is
                    // cancelled.
                    let name = format!("open cursor log of {}", grant.bundle);
                    self.storage.tasks.spawn(name, OnFailure::Log, opening.clone().map(drop));
                    opening
                }
            }
        };
        opening.await
    }

    /// The cursor logs that are open.
    pub(crate) fn opened(&self) -> Vec<CursorLog> {
        self.logs.lock().values().filter_map(|log| log.opening.peek()?.as_ref().ok().cloned()).collect()
    }

    pub(crate) fn remove(&self, bundle: &Bundle) {
        let _dropped_after_unlock = self.logs.lock().remove(bundle);
    }

    pub(crate) fn clear(&self) {
        let _dropped_after_unlock = std::mem::take(&mut *self.logs.lock());
    }

    /// Closes a bundle's log, if it is open or being opened.
    pub(crate) async fn close(&self, bundle: &Bundle) {
        let Some(entry) = self.logs.lock().remove(bundle) else { return };
        if let Ok(log) = entry.opening.await {
            close(&log).await;
        }
    }

    /// Closes all open logs, so that the bundles' next owners can open them without ledger recovery, which
    /// needs a quorum of bookies.
    pub(crate) async fn close_all(&self) {
        futures::future::join_all(self.opened().iter().map(close)).await;
    }
}

async fn close(log: &CursorLog) {
    if let Err(error) = log.close().await {
        tracing::debug!(%error, "cannot close a cursor log; its next owner recovers it");
    }
}
