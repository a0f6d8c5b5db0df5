//! A process's session with the metadata store: one lease that is kept alive, and the leased keys that show
//! other nodes that the process is running.
//!
//! A dedicated thread renews the lease, so that a busy runtime cannot let it expire. The lease status is
//! computed from the clock on every query, so a stalled renewal thread is detected too. When the lease is
//! lost, the session gets a new one, writes its keys again and increments its generation. Users watch the
//! generation to learn that everything tied to the old lease is gone.

mod state;
#[cfg(test)]
mod tests;

pub use state::{LeaseStatus, State};

use super::{Compare, LeaseId, MetaError, MetadataStore, Op, Txn, TxnOutcome};
use crate::clock::{Clock, Mono};
use crate::retry::Reminders;
use crate::tasks::{OnFailure, TaskGroup};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Session settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The lease's TTL: 10 s in a cluster, and at least three times the store's call timeout.
    pub ttl: Duration,
    /// The keys and values to write under the session's lease, again after each new lease.
    pub keys: Vec<(String, Bytes)>,
}

struct Shared {
    store: Arc<dyn MetadataStore>,
    clock: Arc<dyn Clock>,
    settings: Settings,
    state: Mutex<State>,
    generation: watch::Sender<u64>,
    ended: CancellationToken,
    is_suspended: AtomicBool,
}

/// A handle to the process's lease in the metadata store, which a background thread renews. Cheap to clone.
#[derive(Clone)]
pub struct Session {
    shared: Arc<Shared>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("state", &*self.shared.state.lock()).finish_non_exhaustive()
    }
}

impl Session {
    /// Gets a lease, writes the keys, and maintains both until `tasks` stops.
    ///
    /// # Errors
    /// If the store fails to grant the first lease or to write the keys.
    pub async fn start(
        store: Arc<dyn MetadataStore>,
        clock: Arc<dyn Clock>,
        settings: Settings,
        tasks: &TaskGroup,
    ) -> Result<Self, MetaError> {
        let state = Mutex::new(State::new(settings.ttl));
        let (generation, _) = watch::channel(0);
        let shared = Arc::new(Shared {
            store,
            clock,
            settings,
            state,
            generation,
            ended: Default::default(),
            is_suspended: Default::default(),
        });
        shared.begin().await?;
        let keep = Box::pin(shared.clone().keep(tasks.token()));
        tasks.spawn_isolated("session", OnFailure::StopProcess, keep).map_err(|error| {
            MetaError::Unavailable(format!("cannot create the async runtime for etcd: {error}"))
        })?;
        Ok(Self { shared })
    }

    /// The lease's time to live.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.shared.settings.ttl
    }

    /// The current status of the lease.
    #[must_use]
    pub fn lease_status(&self) -> LeaseStatus {
        self.shared.state.lock().lease_status(self.shared.clock.mono())
    }

    /// The lease and its generation (the number of leases granted so far), if the lease is certainly held.
    #[must_use]
    pub fn held(&self) -> Option<(LeaseId, u64)> {
        let state = self.shared.state.lock();
        match state.lease_status(self.shared.clock.mono()) {
            LeaseStatus::Held => state.lease().map(|lease| (lease, state.generation())),
            LeaseStatus::Doubtful | LeaseStatus::Lost => None,
        }
    }

    /// Watches the generation, a number that increases with each new lease. It is 0 while there is no lease,
    /// and any change means that the previous lease is gone.
    #[must_use]
    pub fn generations(&self) -> watch::Receiver<u64> {
        self.shared.generation.subscribe()
    }

    /// Revokes the lease so that other nodes need not wait for it to expire. Best effort; call it after
    /// releasing everything that the process owns.
    pub async fn end(&self) {
        self.shared.ended.cancel();
        self.shared.revoke().await;
    }

    /// Revokes the lease, and takes no new one until [`Self::resume`].
    pub async fn suspend(&self) {
        self.shared.is_suspended.store(true, SeqCst);
        self.shared.revoke().await;
    }

    /// Lets a suspended session take a new lease.
    pub fn resume(&self) {
        self.shared.is_suspended.store(false, SeqCst);
    }
}

/// Writes the leased keys of a node, whatever they hold now. The caller may retry after any error.
///
/// A write that has timed out can still arrive after its successor. It would attach the keys to an abandoned lease, and
/// they would expire while the node runs. The write therefore compares the revision of the first key.
///
/// # Errors
/// The store fails.
pub async fn write_keys(store: &dyn MetadataStore, ops: Vec<Op>) -> Result<(), MetaError> {
    let Some(key) = ops.first().map(Op::key) else { return Ok(()) };
    loop {
        let unchanged = match store.get(key).await? {
            Some(stored) => Compare::ModRevision(stored.key, stored.mod_revision),
            None => Compare::Absent(key.to_owned()),
        };
        if store.txn(Txn { compares: vec![unchanged], ops: ops.clone() }).await? != TxnOutcome::CompareFailed
        {
            return Ok(());
        }
    }
}

impl Shared {
    async fn revoke(&self) {
        let Some(lease) = self.state.lock().lease() else { return };
        self.lost(lease);
        if let Err(error) = self.store.lease_revoke(lease).await {
            tracing::debug!(%error, "cannot revoke the lease; it will expire");
        }
    }

    /// Gets a new lease and writes the session's keys.
    async fn begin(&self) -> Result<(), MetaError> {
        let asked = self.clock.mono();
        let lease = self.store.lease_grant(self.settings.ttl).await?;
        let put = |(key, value): &(String, Bytes)| Op::Put {
            key: key.clone(),
            value: value.clone(),
            lease: Some(lease),
        };
        write_keys(&*self.store, self.settings.keys.iter().map(put).collect()).await?;
        let generation = {
            let mut state = self.state.lock();
            state.granted(lease, asked);
            state.generation()
        };
        self.generation.send_replace(generation);
        Ok(())
    }

    fn lost(&self, lease: LeaseId) {
        self.state.lock().gone(lease);
        self.generation.send_replace(0);
    }

    async fn keep(self: Arc<Self>, stop: CancellationToken) {
        let pause = (self.settings.ttl / 20).min(Duration::from_secs(1));
        let mut trouble = None;
        loop {
            let (lease, due) = {
                let state = self.state.lock();
                (state.lease(), state.renew_at())
            };
            let wait = match lease {
                Some(_) => due.saturating_sub(self.clock.mono()).max(pause),
                None => pause,
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.ended.cancelled() => return,
                () = tokio::time::sleep(wait) => {}
            }
            let asked = self.clock.mono();
            let Err(error) = self.renew(lease, asked).await else {
                if trouble.take().is_some() {
                    tracing::info!("the metadata store answers again");
                }
                continue;
            };
            let (since, reminders) = trouble.get_or_insert_with(|| (asked, Reminders::default()));
            let since = asked.saturating_sub(*since);
            if reminders.due(since) {
                tracing::warn!(%error, ?since, "cannot renew or replace the metadata lease; retrying");
            }
        }
    }

    /// Renews the lease, or gets a new one if there is none.
    async fn renew(&self, lease: Option<LeaseId>, asked: Mono) -> Result<(), MetaError> {
        if self.is_suspended.load(SeqCst) {
            // A lease may have been granted while the session was being suspended.
            self.revoke().await;
            return Ok(());
        }
        let Some(lease) = lease else {
            self.begin().await?;
            tracing::warn!("acquired a new metadata lease after losing the previous one");
            return Ok(());
        };
        match self.store.lease_keep_alive(lease).await {
            Ok(()) => self.state.lock().renewed(lease, asked),
            Err(MetaError::LeaseGone(_)) => {
                tracing::warn!(
                    "the metadata lease has expired; other nodes may have taken over this process's bundles or roles"
                );
                self.lost(lease);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
