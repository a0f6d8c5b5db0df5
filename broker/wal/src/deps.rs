//! The dependencies of write-ahead logs.

use crate::config::Config;
use crate::progress::Progress;
use crate::record::WalId;
use crate::run_cache::RunCache;
use crate::sizes::Sizes;
use geminga_common::clock::{Clock, Mono};
use geminga_common::log_limit::LogLimiter;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_offload::blob::BlobStore;
use geminga_offload::key::cluster_prefix;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// For calls to both stores.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// A failed request explains a wait for this long.
pub(crate) const FAILURE_LIFETIME: Duration = Duration::from_secs(60);

/// From this failure on, counted from 0, a request no longer counts as merely slow.
const REPEATED_FAILURE: u32 = 3;

/// What this process has done since it started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) log_objects: AtomicU64,
    pub(crate) flushes: AtomicU64,
    pub(crate) recoveries: AtomicU64,
}

/// What all operations on write-ahead logs need.
pub struct Deps {
    /// It must honour `If-None-Match`.
    pub(crate) blobs: Arc<dyn BlobStore>,
    /// The prefix of the cluster's objects.
    pub(crate) prefix: String,
    pub(crate) meta: Arc<dyn MetadataStore>,
    pub(crate) keys: Keys,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) config: Config,
    /// Copies and checksums entries, so that the threads of other topics do not.
    pub(crate) pool: LowPriorityPool,
    pub(crate) rng: Mutex<Rng>,
    /// Limits the warnings about failed calls.
    pub(crate) log: LogLimiter,
    pub(crate) last_failure: Mutex<Option<(Mono, String)>>,
    /// The first and the latest failure of the object store since its last answer.
    pub(crate) outage: Mutex<Option<(Mono, Mono)>>,
    pub(crate) progress: Progress,
    /// The locks of the logs that this process is recovering.
    pub(crate) recoveries: Mutex<HashMap<WalId, Weak<tokio::sync::Mutex<()>>>>,
    pub(crate) runs: RunCache,
    pub(crate) counters: Counters,
}

impl Deps {
    /// All work runs on the caller's threads.
    #[must_use]
    pub fn new(
        cluster: &str,
        blobs: Arc<dyn BlobStore>,
        meta: Arc<dyn MetadataStore>,
        clock: Arc<dyn Clock>,
        config: Config,
    ) -> Self {
        let prefix = cluster_prefix(cluster);
        let keys = Keys::new(cluster);
        let rng = Mutex::new(Rng::from_system());
        Self {
            progress: Progress::new(blobs.clone()),
            recoveries: Mutex::default(),
            blobs,
            prefix,
            meta,
            keys,
            clock,
            config,
            pool: Default::default(),
            rng,
            log: Default::default(),
            last_failure: Default::default(),
            outage: Default::default(),
            runs: Default::default(),
            counters: Default::default(),
        }
    }

    pub(crate) fn sizes(&self) -> Sizes {
        Sizes::new(&self.config, &self.progress.congestion())
    }

    /// Held during a recovery, because two in one process would send the same bytes over the same link.
    pub(crate) fn recovery_lock(&self, wal: WalId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.recoveries.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&wal).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(wal, Arc::downgrade(&lock));
        lock
    }

    pub(crate) fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    pub(crate) fn wall_ms_after(&self, duration: Duration) -> u64 {
        self.clock.wall_ms() + duration.as_millis() as u64
    }

    /// Records that a request to the object store has failed.
    pub(crate) fn store_failed(&self, reason: String) {
        let now = self.clock.mono();
        let mut outage = self.outage.lock();
        let first = outage.filter(|(_, latest)| now < *latest + FAILURE_LIFETIME).map_or(now, |it| it.0);
        *outage = Some((first, now));
        *self.last_failure.lock() = Some((now, reason));
    }

    /// For how long all requests to the object store have failed.
    pub(crate) fn outage(&self) -> Duration {
        let current = self.outage.lock().filter(|(_, latest)| self.clock.mono() < *latest + FAILURE_LIFETIME);
        current.map_or(Duration::ZERO, |(first, latest)| latest.saturating_sub(first))
    }

    /// Waits before a call is repeated. `failure` counts from 0.
    pub(crate) async fn back_off(&self, failure: u32, error: impl Display) {
        if let Some(suppressed) = self.log.admit(self.clock.mono()) {
            tracing::warn!(%error, suppressed, "a request of the write-ahead log failed; retrying");
        }
        *self.last_failure.lock() = Some((self.clock.mono(), error.to_string()));
        if failure >= REPEATED_FAILURE {
            self.progress.failed_repeatedly();
        }
        let delay = BACKOFF.delay(failure, &mut self.rng.lock());
        tokio::time::sleep(delay).await;
    }
}
