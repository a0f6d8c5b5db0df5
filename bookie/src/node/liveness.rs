//! The liveness key: a metadata key that tells other nodes that this bookie process is running. A dedicated
//! thread renews its lease, so that a busy runtime cannot let it expire. After an expiry, the thread takes a
//! new lease and writes the key again. Other nodes may consider this one dead in between. That is safe,
//! because safety comes from fencing.

use bytes::Bytes;
use geminga_common::metadata::{LeaseId, MetaError, MetadataStore, Op, Txn};
use geminga_common::retry::Reminders;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Handle to the thread that keeps this bookie's liveness key in the metadata store by renewing its lease.
pub(super) struct Liveness {
    end: CancellationToken,
    ended: watch::Receiver<bool>,
    expires: watch::Receiver<Option<Instant>>,
}

/// The state of this bookie's liveness lease, as the `/ready` endpoint reads it.
pub(super) struct LeaseStatus {
    end: CancellationToken,
    expires: watch::Receiver<Option<Instant>>,
}

impl LeaseStatus {
    /// Whether this bookie's liveness lease is still valid: it was taken or renewed within its time to live.
    pub(super) fn is_held(&self) -> bool {
        self.expires.borrow().is_some_and(|expires| Instant::now() < expires)
    }

    /// Whether the node is shutting down.
    pub(super) fn is_ending(&self) -> bool {
        self.end.is_cancelled()
    }
}

struct LeaseRenewer {
    meta: Arc<dyn MetadataStore>,
    key: String,
    value: Bytes,
    ttl: Duration,
    expires: watch::Sender<Option<Instant>>,
}

impl Liveness {
    /// Starts a thread that writes this bookie's liveness key and renews its lease, until [`Self::end`] is
    /// called or `tasks` stop.
    pub(super) fn start(
        meta: Arc<dyn MetadataStore>,
        key: String,
        value: Bytes,
        ttl: Duration,
        tasks: &TaskGroup,
    ) -> Self {
        let end = tasks.token().child_token();
        let (sender, ended) = watch::channel(false);
        let (renewals, expires) = watch::channel(None);
        let renewer = LeaseRenewer { meta, key, value, ttl, expires: renewals };
        let until = end.clone();
        tasks.thread("bookie-lease", OnFailure::StopProcess, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("the system grants a small runtime at start-up");
            runtime.block_on(renewer.keep(&until));
            sender.send_replace(true);
        });
        Self { end, ended, expires }
    }

    pub(super) fn status(&self) -> LeaseStatus {
        LeaseStatus { end: self.end.clone(), expires: self.expires.clone() }
    }

    /// Removes this bookie's liveness key from the metadata store, waiting at most `deadline`.
    pub(super) async fn end(&self, deadline: Duration) {
        self.end.cancel();
        let mut ended = self.ended.clone();
        if tokio::time::timeout(deadline, ended.wait_for(|ended| *ended)).await.is_err() {
            tracing::warn!("timed out deregistering this bookie; it counts as alive until its lease expires");
        }
    }
}

impl LeaseRenewer {
    async fn keep(&self, end: &CancellationToken) {
        let mut lease = None;
        let mut trouble: Option<(Instant, Reminders)> = None;
        loop {
            let asked = Instant::now();
            let kept = tokio::select! {
                kept = self.renew(lease) => kept,
                () = end.cancelled() => break,
            };
            let pause = match kept {
                Ok(kept) => {
                    lease = Some(kept);
                    self.expires.send_replace(Some(asked + self.ttl));
                    if let Some((since, _)) = trouble.take() {
                        tracing::info!(key = self.key, after = ?since.elapsed(), "lease renewed again");
                    }
                    self.ttl / 3
                }
                Err(error) => {
                    let (since, reminders) =
                        trouble.get_or_insert_with(|| (Instant::now(), Reminders::default()));
                    if reminders.due(since.elapsed()) {
                        tracing::warn!(
                            key = self.key,
                            %error,
                            since = ?since.elapsed(),
                            "cannot renew the lease that marks this bookie as alive; will retry"
                        );
                    }
                    if matches!(error, MetaError::LeaseGone(_)) {
                        lease = None;
                        self.expires.send_replace(None);
                    }
                    (self.ttl / 20).max(Duration::from_millis(10))
                }
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = end.cancelled() => break,
            }
        }
        if let Some(lease) = lease {
            let revoked = tokio::time::timeout(self.ttl, self.meta.lease_revoke(lease)).await;
            if !matches!(revoked, Ok(Ok(()))) {
                tracing::warn!(key = self.key, "cannot revoke the lease; it will expire");
            }
        }
    }

    /// Renews this bookie's lease, or takes a new lease and writes the liveness key with it.
    async fn renew(&self, lease: Option<LeaseId>) -> Result<LeaseId, MetaError> {
        if let Some(lease) = lease {
            self.meta.lease_keep_alive(lease).await?;
            // The liveness key may be deleted or overwritten while its lease is alive, so read it back.
            let there = self.meta.get(&self.key).await?;
            if there.is_some_and(|there| there.value == self.value) {
                return Ok(lease);
            }
        }
        let lease = match lease {
            Some(lease) => lease,
            None => self.meta.lease_grant(self.ttl).await?,
        };
        let put = Op::Put { key: self.key.clone(), value: self.value.clone(), lease: Some(lease) };
        self.meta.txn(Txn { compares: Vec::new(), ops: vec![put] }).await?;
        Ok(lease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;
    use geminga_common::metadata::WatchEvent;
    use geminga_common::metadata::memory::MemoryStore;

    #[tokio::test]
    async fn the_key_comes_back_after_its_lease_ran_out_and_goes_at_the_end() {
        let clock = Arc::new(ManualClock::default());
        let store = Arc::new(MemoryStore::new(clock.clone()));
        let tasks = TaskGroup::new();
        let mut events = store.watch("live").await.unwrap();
        let ttl = Duration::from_millis(60);
        let liveness = Liveness::start(store.clone(), "live".into(), "me".into(), ttl, &tasks);
        assert!(matches!(events.recv().await, Some(WatchEvent::Put(_))));
        clock.advance(Duration::from_secs(1));
        store.tick();
        assert!(matches!(events.recv().await, Some(WatchEvent::Deleted(..))));
        assert!(matches!(events.recv().await, Some(WatchEvent::Put(_))), "put again");
        store.txn(Txn { compares: vec![], ops: vec![Op::delete("live")] }).await.unwrap();
        assert!(matches!(events.recv().await, Some(WatchEvent::Deleted(..))));
        assert!(matches!(events.recv().await, Some(WatchEvent::Put(_))), "even when its lease is alive");
        liveness.end(Duration::from_secs(5)).await;
        assert_eq!(store.get("live").await.unwrap(), None);
        tasks.stop();
        assert!(tasks.join(Duration::from_secs(5)).await.is_empty());
    }
}
