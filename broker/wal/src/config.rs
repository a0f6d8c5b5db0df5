//! The settings of write-ahead logs.

use std::time::Duration;

/// Sizes and times. A slow link lowers the sizes of log objects, flushes and segments.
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
    /// The writer stops if entries have waited this long without any finished upload.
    pub stall_timeout: Duration,
    /// A recovery has no competitor for this long after it has claimed the log, or renewed its claim.
    pub claim_lifetime: Duration,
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
            stall_timeout: Duration::from_secs(30),
            claim_lifetime: Duration::from_secs(2),
            request_lifetime: Duration::from_secs(60),
            settle: Duration::from_secs(18 * 60),
        }
    }
}

impl Config {
    /// Takes the times for requests and garbage from the settings of the object store.
    #[must_use]
    pub fn with_times_of(self, store: &geminga_offload::Config) -> Self {
        let request_lifetime = store.small_timeout();
        Self { request_lifetime, settle: request_lifetime + Duration::from_secs(store.settle_s), ..self }
    }
}
