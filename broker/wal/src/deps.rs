//! The dependencies and settings of write-ahead logs.

use geminga_common::clock::Clock;
use geminga_common::log_limit::LogLimiter;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::retry::Backoff;
use geminga_common::rng::Rng;
use geminga_offload::blob::BlobStore;
use parking_lot::Mutex;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// For calls to both stores.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// Sizes and times.
#[derive(Clone, Debug)]
pub struct Config {
    /// A log object is stored at once when it has this size.
    pub log_bytes: usize,
    /// Smaller log objects start at least this far apart.
    pub log_interval: Duration,
    /// A flush starts when the acknowledged log objects have this size. At twice this size, no further one starts.
    pub flush_bytes: usize,
    /// A flush starts when the oldest unflushed log object has this age.
    pub flush_interval: Duration,
    /// The usual size of a segment.
    pub segment_bytes: usize,
    /// A run has at most this size, unless it has one entry. It is the unit of a read.
    pub run_bytes: usize,
    /// If a ledger has less than this in a flush, its entries go to a segment that is merged later.
    pub short_bytes: usize,
    /// The store refuses a segment or manifest that arrives this long after it was signed.
    pub request_lifetime: Duration,
    /// Garbage is kept this long. It must exceed `request_lifetime` by the clock skew and the duration of a request.
    pub settle: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            log_bytes: 8 << 20,
            log_interval: Duration::from_millis(100),
            flush_bytes: 128 << 20,
            flush_interval: Duration::from_secs(60),
            segment_bytes: 16 << 20,
            run_bytes: 1 << 20,
            short_bytes: 64 << 10,
            request_lifetime: Duration::from_secs(60),
            settle: Duration::from_secs(18 * 60),
        }
    }
}

/// What all operations on write-ahead logs need.
pub struct Deps {
    /// The object store. It must honour `If-None-Match`.
    pub blobs: Arc<dyn BlobStore>,
    /// The prefix of the cluster's objects.
    pub prefix: String,
    /// The metadata store.
    pub meta: Arc<dyn MetadataStore>,
    /// The cluster's metadata keys.
    pub keys: Keys,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The source of ids and of the jitter of retries.
    pub rng: Mutex<Rng>,
    /// Limits the warnings about failed calls.
    pub log: LogLimiter,
    /// Sizes and times.
    pub config: Config,
}

impl Deps {
    pub(crate) fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    pub(crate) fn wall_ms_after(&self, duration: Duration) -> u64 {
        self.clock.wall_ms() + duration.as_millis() as u64
    }

    /// Waits before a call is repeated. `failure` counts from 0.
    pub(crate) async fn back_off(&self, failure: u32, error: impl Display) {
        if let Some(suppressed) = self.log.admit(self.clock.mono()) {
            tracing::warn!(%error, suppressed, "a request of the write-ahead log failed; retrying");
        }
        let delay = BACKOFF.delay(failure, &mut self.rng.lock());
        tokio::time::sleep(delay).await;
    }
}
