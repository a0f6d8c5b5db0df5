//! Measures etcd's size, and limits the rate of this process's background writes by it.
//!
//! The rate is proportional to the space that is left below a share of the quota. Background work therefore
//! approaches that share ever more slowly, even if only etcd's own hourly compaction runs.

use super::super::{MetaError, StoreSize, Txn};
use super::call::Calls;
use super::skipped_events;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The highest rate, in bytes per second.
const RATE_MAX: f64 = 4e6;
/// The share of the quota from which the lowest rate applies.
const SHARE_MAX: f64 = 0.7;
/// The time in which the current rate would use the space that is left.
const HEADROOM_SECONDS: f64 = 120.0;
/// The time in which the lowest rate would use the whole quota.
const QUOTA_SECONDS: f64 = 86_400.0;
/// How long a measurement is used, and the longest wait for one.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// The history that etcd is assumed to keep if this process can neither measure nor compact it.
const ASSUMED_HISTORY: Duration = Duration::from_secs(3600);
/// The bytes that etcd stores with each revision of a key.
const REVISION_OVERHEAD: usize = 64;

/// Estimates the bytes that a transaction adds to etcd's history.
pub(super) fn history_bytes(txn: &Txn) -> u64 {
    (txn.bytes() + REVISION_OVERHEAD * txn.ops.len()) as u64
}

/// The rate of background writes, in bytes per second.
fn rate(used: f64, quota: f64) -> f64 {
    ((quota * SHARE_MAX - used) / HEADROOM_SECONDS).max(quota / QUOTA_SECONDS).clamp(1.0, RATE_MAX)
}

/// A token bucket that holds one second of the rate. A write may overdraw it, and the next one then waits.
struct Bucket {
    tokens: f64,
    rate: f64,
    filled: Instant,
    measure_at: Instant,
}

pub(super) struct Pacer {
    calls: Calls,
    configured_quota: u64,
    /// The lock is fair, so it also orders the waiters.
    bucket: tokio::sync::Mutex<Bucket>,
    /// The bytes that this process has written since its start.
    pub(super) written: watch::Sender<u64>,
    /// This process's share of the history, and the time of that estimate. It replaces a measurement if the
    /// etcd user may not make one.
    own_history: Mutex<(f64, Instant)>,
}

impl Pacer {
    pub(super) fn new(calls: Calls, configured_quota: u64) -> Self {
        let now = Instant::now();
        let rate = rate(0.0, configured_quota as f64);
        let bucket = Bucket { tokens: rate, rate, filled: now, measure_at: now }.into();
        Self {
            calls,
            configured_quota,
            bucket,
            written: watch::Sender::new(0),
            own_history: Mutex::new((0.0, now)),
        }
    }

    pub(super) fn count_write(&self, bytes: u64) {
        self.written.send_modify(|written| *written += bytes);
        self.add_own_history(bytes);
    }

    /// Notes a compaction to the revision at which [`Self::written`] was `written`.
    pub(super) fn compacted(&self, written: u64) {
        let kept = *self.written.borrow() - written;
        *self.own_history.lock() = (kept as f64, Instant::now());
    }

    fn add_own_history(&self, bytes: u64) -> f64 {
        let mut own = self.own_history.lock();
        let decay = (-own.1.elapsed().div_duration_f64(ASSUMED_HISTORY)).exp();
        *own = (own.0 * decay + bytes as f64, Instant::now());
        own.0
    }

    pub(super) async fn size(&self) -> Result<Option<StoreSize>, MetaError> {
        Ok(self.calls.status().await?.map(|status| StoreSize {
            used: status.raft_used_db_size() as u64,
            file: status.db_size() as u64,
            quota: match status.db_size_quota() {
                0 => self.configured_quota,
                // A negative quota means none.
                reported => u64::try_from(reported).unwrap_or(u64::MAX),
            },
            may_skip_events: skipped_events::is_affected(status.version()),
        }))
    }

    pub(super) async fn pace(&self, bytes: usize) {
        let mut bucket = self.bucket.lock().await;
        loop {
            if Instant::now() >= bucket.measure_at {
                bucket.rate = match timeout(MEASURE_INTERVAL, self.size()).await {
                    Ok(Ok(Some(size))) => rate(size.used as f64, size.quota as f64),
                    // Other brokers write too, so this one takes only a part of the quota.
                    Ok(Ok(None)) => rate(4.0 * self.add_own_history(0), self.configured_quota as f64),
                    Ok(Err(_)) | Err(_) => bucket.rate,
                };
                bucket.measure_at = Instant::now() + MEASURE_INTERVAL;
            }
            let now = Instant::now();
            bucket.tokens =
                (bucket.tokens + (now - bucket.filled).as_secs_f64() * bucket.rate).min(bucket.rate);
            bucket.filled = now;
            if bucket.tokens >= 0.0 {
                bucket.tokens -= bytes as f64;
                return;
            }
            sleep(Duration::from_secs_f64(-bucket.tokens / bucket.rate).min(MEASURE_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_brokers_neither_fill_etcd_in_an_hour_nor_stop() {
        let quota = 2e9;
        let used = (0..3600).fold(0.0, |used, _| used + 5.0 * rate(used, quota));
        assert!(used < 0.95 * quota, "{used}");
        assert!(rate(2.0 * quota, quota) > 20_000.0);
    }
}
