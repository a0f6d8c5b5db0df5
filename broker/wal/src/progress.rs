//! Tells a slow object store from one that has stopped. The store's congestion controller times out single requests;
//! the waits here end only if nothing advances.

use geminga_offload::blob::{BlobStore, Congestion};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// A store with this latency is slow.
pub(crate) const SLOW_LATENCY: Duration = Duration::from_secs(1);
/// A store without progress for this long is down, and no longer slow.
const DOWN_AFTER: Duration = Duration::from_secs(30);

/// Why an object store that answers is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slowness {
    /// The duration of a request without a body, if that is long.
    pub latency: Option<Duration>,
    /// The bytes per second that the link carries, if uploads fill it.
    pub upload_rate: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Times {
    advanced: Option<Instant>,
    uploaded: Option<Instant>,
    failed_repeatedly: Option<Instant>,
}

/// When the logs of this process have last advanced.
pub(crate) struct Progress {
    blobs: Arc<dyn BlobStore>,
    times: Mutex<Times>,
}

/// How long a working store may show no progress because of its latency and the uploads in flight.
fn expected_silence(congestion: &Congestion) -> Duration {
    2 * (congestion.transfer_time + congestion.latency)
}

fn is_recent(at: Option<Instant>, limit: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < limit)
}

impl Progress {
    pub(crate) fn new(blobs: Arc<dyn BlobStore>) -> Self {
        Self { blobs, times: Mutex::default() }
    }

    pub(crate) fn congestion(&self) -> Congestion {
        self.blobs.throttled().congestion
    }

    /// Records an answer of the store, or that another broker is working for this one.
    pub(crate) fn advanced(&self) {
        self.times.lock().advanced = Some(Instant::now());
    }

    pub(crate) fn uploaded(&self) {
        self.times.lock().uploaded = Some(Instant::now());
    }

    /// Records that one request to either store keeps failing, which the progress of others must not hide.
    pub(crate) fn failed_repeatedly(&self) {
        self.times.lock().failed_repeatedly = Some(Instant::now());
    }

    /// Whether requests have advanced within `limit`, and none has kept failing.
    pub(crate) fn is_advancing(&self, limit: Duration) -> bool {
        let congestion = self.congestion();
        let times = *self.times.lock();
        is_recent(times.advanced.max(congestion.progressed_at), limit + expected_silence(&congestion))
            && !is_recent(times.failed_repeatedly, limit)
    }

    /// Completes when no upload has finished for `limit`, counted from `since` or later.
    pub(crate) async fn uploads_stall(&self, since: Instant, limit: Duration) {
        let mut check_at = since + limit;
        loop {
            sleep_until(check_at).await;
            let deadline = self.times.lock().uploaded.map_or(since, |at| at.max(since)) + limit;
            let now = Instant::now();
            if now >= deadline + expected_silence(&self.congestion()) {
                return;
            }
            check_at = deadline.max(now + Duration::from_secs(1));
        }
    }

    /// Completes when a request keeps failing, but not before `limit` has passed.
    pub(crate) async fn keeps_failing(&self, limit: Duration) {
        sleep(limit).await;
        while !is_recent(self.times.lock().failed_repeatedly, limit / 2) {
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// `None` if the store is fast, idle or down.
    pub(crate) fn slowness(&self) -> Option<Slowness> {
        let congestion = self.congestion();
        let latency = Some(congestion.latency).filter(|latency| *latency >= SLOW_LATENCY);
        let upload_rate = congestion.full_at_rate;
        let is_slow = latency.is_some() || upload_rate.is_some();
        (is_slow && self.is_advancing(DOWN_AFTER)).then_some(Slowness { latency, upload_rate })
    }
}
