//! Closes a bundle's topics and cursor log while this broker keeps the owner key.

use futures::future::join_all;
use geminga_broker_cluster::ownership::{BundleLock, Grant};
use geminga_broker_cluster::placement::BundleError;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::{NewOwner, SuspendedClients};
use geminga_common::names::Bundle;
use std::pin::pin;
use std::time::Duration;

/// The time allowed for closing the topics, and again for the cursor log. The next owner recovers the ledgers
/// that are still open after it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same on a slow object store. Both steps must end within the minute that a request to move a bundle has.
const SLOW_CLOSE_TIMEOUT: Duration = Duration::from_secs(25);

/// A bundle that this broker has stopped serving. Requests for its topics wait until the value is consumed.
pub(super) struct Suspension {
    /// The ownership that has ended on this broker. Its conditions hold until the owner key changes.
    pub(super) grant: Grant,
    /// Whether the cursor log has stopped. If not, it may still complete a write.
    pub(super) cursor_log_stopped: bool,
    clients: Vec<SuspendedClients>,
    lock: BundleLock,
}

impl Suspension {
    /// Stops taking sends, waits for pending appends, closes the ledgers and writes the cursors.
    pub(super) async fn begin(topics: &Topics, bundle: &Bundle) -> Result<Self, BundleError> {
        let ownership = &topics.bundles.ownership;
        let lock = ownership.lock(bundle).await;
        let grant = ownership.suspend(&lock)?;
        // A topic that is still loading checks its ownership before it serves, so this list is complete.
        let handles = topics.loaded_in(bundle);
        let mut suspended = pin!(join_all(handles.iter().map(|handle| handle.suspend())));
        let timer = topics.storage.timer();
        let clients = match timer
            .clone()
            .timeout_up_to(CLOSE_TIMEOUT, SLOW_CLOSE_TIMEOUT, &mut suspended)
            .await
        {
            Ok(clients) => clients,
            Err(_) => {
                tracing::warn!(%bundle, "topics took too long to close; their next owner recovers their ledgers");
                join_all(handles.iter().map(|handle| handle.abandon())).await;
                suspended.await
            }
        };
        let close = topics.cursor_logs.close(bundle);
        let cursor_log_stopped = timer.timeout_up_to(CLOSE_TIMEOUT, SLOW_CLOSE_TIMEOUT, close).await.is_ok();
        topics.load_meter.forget(bundle);
        Ok(Self { grant, cursor_log_stopped, clients, lock })
    }

    /// Sends the clients to the broker that serves their topics now.
    pub(super) fn finish(self, owner: &NewOwner) {
        drop(self.lock);
        self.clients.into_iter().for_each(|clients| clients.redirect(owner));
    }

    /// Deletes the owner key unless it has changed, and closes the clients. Their lookups assign the bundle
    /// again, as after a crash.
    pub(super) async fn abort(self, topics: &Topics) {
        topics.bundles.ownership.delete_key(&self.grant).await;
        drop(self.lock);
    }
}
