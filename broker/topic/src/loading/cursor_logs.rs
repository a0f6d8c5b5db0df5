//! The cursor logs of this broker's bundles. Each is opened once, and a slow one delays only its own bundle.

use super::storage::Storage;
use futures::future::{BoxFuture, OptionFuture, Shared};
use futures::{FutureExt as _, StreamExt as _};
use geminga_broker_cluster::ownership::Grant;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::cursor::CursorLog;
use geminga_common::names::Bundle;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The most idle logs that are closed at a time.
const CLOSE_CONCURRENCY: usize = 64;

struct Entry {
    /// The log was requested or in use at or since the last check for idle logs.
    was_used: bool,
    /// Set while the log is closed for being idle. It must not be opened again before that has finished.
    closing: Option<Shared<BoxFuture<'static, ()>>>,
    epoch: u64,
    opening: Shared<BoxFuture<'static, Result<CursorLog, TopicError>>>,
}

impl Entry {
    /// Whether the cursor log is being opened or accepts writes.
    fn is_usable(&self) -> bool {
        self.closing.is_none()
            && self.opening.peek().is_none_or(|opened| opened.as_ref().is_ok_and(|log| !log.has_failed()))
    }
}

pub struct CursorLogs {
    storage: Arc<Storage>,
    logs: Mutex<HashMap<Bundle, Entry>>,
}

impl CursorLogs {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        Self { storage, logs: Mutex::default() }
    }

    /// Returns the cursor log of a bundle that this broker owns, and opens it if necessary.
    pub fn get<'a>(&'a self, grant: &'a Grant) -> BoxFuture<'a, Result<CursorLog, TopicError>> {
        Box::pin(async move {
            let opening = {
                let mut logs = self.logs.lock();
                match logs.get_mut(&grant.bundle) {
                    // `grant` is outdated: this broker has since lost the bundle and acquired it again.
                    Some(log) if log.epoch > grant.epoch.0 => return Err(TopicError::NotReady),
                    Some(log) if log.epoch == grant.epoch.0 && log.is_usable() => {
                        log.was_used = true;
                        log.opening.clone()
                    }
                    old => {
                        let closing = OptionFuture::from(old.and_then(|old| old.closing.clone()));
                        let deps = self.storage.cursor_deps(grant);
                        let bundle = grant.bundle.clone();
                        let open = async move {
                            closing.await;
                            CursorLog::open(deps, &bundle).await
                        };
                        let opening =
                            open.map(|log| log.map_err(|error| TopicError::storage(&error))).boxed().shared();
                        logs.insert(
                            grant.bundle.clone(),
                            Entry {
                                epoch: grant.epoch.0,
                                opening: opening.clone(),
                                was_used: true,
                                closing: None,
                            },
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
        })
    }

    /// Whether a bundle's log is in memory.
    pub fn contains(&self, bundle: &Bundle) -> bool {
        self.logs.lock().contains_key(bundle)
    }

    /// Closes the logs that were not used since the previous call. A log that only state tables use stays in memory, but
    /// closes its ledger. One with loaded topics keeps it, so that acknowledgements need no metadata store.
    pub async fn close_idle(&self, has_topics: impl Fn(&Bundle) -> bool) {
        let mut idle = Vec::new();
        let mut shared = Vec::new();
        for (bundle, entry) in self.logs.lock().iter_mut() {
            let Some(Ok(log)) = entry.opening.peek() else { continue };
            let was_used = std::mem::replace(&mut entry.was_used, log.is_shared());
            if entry.was_used {
                shared.push((bundle.clone(), log.clone()));
            } else if !was_used {
                let log = log.clone();
                let closing = async move { close(&log).await }.boxed().shared();
                entry.closing = Some(closing.clone());
                idle.push((bundle.clone(), closing));
            }
        }
        shared
            .into_iter()
            .filter(|(bundle, _)| !has_topics(bundle))
            .for_each(|(_, log)| log.close_idle_ledger());
        let mut closed = futures::stream::FuturesUnordered::new();
        while !(idle.is_empty() && closed.is_empty()) {
            while closed.len() < CLOSE_CONCURRENCY
                && let Some((bundle, closing)) = idle.pop()
            {
                closed.push(async move {
                    closing.await;
                    bundle
                });
            }
            let bundle = closed.next().await;
            let mut logs = self.logs.lock();
            if let Some(bundle) =
                bundle.filter(|it| logs.get(it).is_some_and(|entry| entry.closing.is_some()))
            {
                logs.remove(&bundle);
            }
        }
    }

    /// The cursor logs that are open.
    pub fn opened(&self) -> Vec<CursorLog> {
        self.logs.lock().values().filter_map(|log| log.opening.peek()?.as_ref().ok().cloned()).collect()
    }

    pub fn remove(&self, bundle: &Bundle) {
        let _dropped_after_unlock = self.logs.lock().remove(bundle);
    }

    pub fn clear(&self) {
        let _dropped_after_unlock = std::mem::take(&mut *self.logs.lock());
    }

    /// Closes a bundle's log, if it is open or being opened.
    pub async fn close(&self, bundle: &Bundle) {
        let Some(entry) = self.logs.lock().remove(bundle) else { return };
        if let Some(closing) = entry.closing {
            closing.await;
        } else if let Ok(log) = entry.opening.await {
            close(&log).await;
        }
    }

    /// Closes all open logs, so that the bundles' next owners can open them without ledger recovery, which
    /// needs a quorum of bookies.
    pub async fn close_all(&self) {
        futures::future::join_all(self.opened().iter().map(close)).await;
    }
}

async fn close(log: &CursorLog) {
    if let Err(error) = log.close().await {
        tracing::debug!(%error, "cannot close a cursor log; its next owner recovers it");
    }
}
