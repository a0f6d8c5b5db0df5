//! Limits of a managed ledger. `Default` holds the production values.

use super::segment::Segment;
use std::time::Duration;

/// Limits for rollover, pending appends and read-ahead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// A ledger takes no more entries once it holds this many bytes of headers and payloads.
    pub roll_bytes: u64,
    /// A ledger takes no more entries than this.
    pub roll_entries: u64,
    /// A ledger of this age is rolled over at the next append or tick.
    pub roll_age: Duration,
    /// A ledger without appends for this long is closed; the next append opens another one.
    pub idle_close: Duration,
    /// Largest payload of one entry in bytes; a larger one is refused before anything is sent.
    pub entry_bytes_max: usize,
    /// Appends are refused as busy while this many bytes are queued or unacknowledged.
    pub pending_bytes_max: usize,
    /// How long a ledger creation or rollover waits for the metadata store before it fails.
    pub metadata_deadline: Duration,
    /// A reader's initial read-ahead window, in bytes.
    pub read_ahead_min: usize,
    /// The largest read-ahead window, in bytes. The window doubles while a reader reads sequentially.
    pub read_ahead_max: usize,
    /// The size of one socket read buffer. The cache charges this much for a payload that does not follow the
    /// previous one in memory, because the payload may keep a whole buffer alive.
    pub chunk_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            roll_bytes: 1 << 30,
            roll_entries: 1 << 24,
            roll_age: Duration::from_secs(12 * 3600),
            idle_close: Duration::from_secs(600),
            entry_bytes_max: 5 * 1024 * 1024 + 64 * 1024,
            pending_bytes_max: 64 << 20,
            metadata_deadline: Duration::from_secs(30),
            read_ahead_min: 64 << 10,
            read_ahead_max: 8 << 20,
            chunk_bytes: 64 << 10,
        }
    }
}

/// A ledger below this size is tiny.
const TINY_BYTES: u64 = 64 << 10;
/// How many times longer a topic with tiny ledgers may be idle.
const IDLE_FACTOR: u32 = 12;

impl Config {
    /// How long the ledger after these may be idle. It is longer if the last two were tiny, and if a longer time
    /// would have joined them.
    pub(super) fn idle_close_after(&self, closed: &[Segment]) -> Duration {
        let [.., earlier, last] = closed else { return self.idle_close };
        let longer = self.idle_close.saturating_mul(IDLE_FACTOR);
        let between = |from_ms: u64, to_ms: u64| Duration::from_millis(to_ms.saturating_sub(from_ms));
        let is_tiny = |it: &Segment| {
            it.bytes() < TINY_BYTES && between(it.first_publish_ms, it.closed_ms) >= self.idle_close / 2
        };
        let is_near = between(earlier.closed_ms, last.first_publish_ms) < longer;
        if is_tiny(earlier) && is_tiny(last) && is_near { longer } else { self.idle_close }
    }
}

/// How long a topic keeps entries that all subscriptions have acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// A consumed ledger is trimmed once it has been closed this long, in ms. `None` means no time limit.
    pub time_ms: Option<u64>,
    /// A consumed ledger is trimmed if at least this many bytes would remain. `None` means no size limit.
    pub size_bytes: Option<u64>,
}

impl Retention {
    /// Nothing is kept once consumed.
    pub const NONE: Retention = Retention { time_ms: Some(0), size_bytes: Some(0) };
    /// Everything is kept.
    pub const FOREVER: Retention = Retention { time_ms: None, size_bytes: None };
}
