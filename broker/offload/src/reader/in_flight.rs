//! Bounds the bytes that all readers of a broker have requested from the store and not yet received. Without
//! it, memory use and connections would grow with the number of readers.
//!
//! A read that is needed now waits in FIFO order, and its topic reports the wait. Read-ahead is skipped when
//! there is no capacity, and tried again on the reader's next read. Part of the limit is reserved for small
//! requests, so that a new reader's first message does not queue behind megabytes for other readers.

use geminga_common::ids::TopicId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes per semaphore permit.
const UNIT: u64 = 1 << 10;
/// The largest object store request, in bytes, that may use the share reserved for small requests.
const SMALL_MAX: u64 = 2 << 20;
/// `1 / SMALL_SHARE` of the limit is reserved for small requests.
const SMALL_SHARE: u32 = 8;
/// Number of maximum-size requests that fit in the limit at once.
const CONCURRENT_LARGE: u32 = 4;

/// Limits the bytes that are requested from the object store and not yet received.
pub(super) struct InFlight {
    large: Pool,
    small: Pool,
    waiting: Mutex<HashMap<TopicId, u64>>,
    waited: AtomicU64,
}

struct Pool {
    free: Arc<Semaphore>,
    units: u32,
}

impl Pool {
    fn new(units: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(units as usize)), units }
    }

    /// Returns the semaphore permits that a request needs. A request larger than the pool takes all and runs
    /// alone.
    fn units(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).min(self.units)
    }

    fn try_acquire(&self, bytes: u64) -> Option<Permit> {
        let units = self.free.clone().try_acquire_many_owned(self.units(bytes)).ok()?;
        Some(Permit { _units: Some(units) })
    }

    fn used(&self) -> u32 {
        self.units - self.free.available_permits() as u32
    }
}

/// Reserved in-flight bytes, released on drop.
#[derive(Debug)]
pub(super) struct Permit {
    _units: Option<OwnedSemaphorePermit>,
}

/// Counts a topic's request as waiting for the limit on bytes in flight, until this guard is dropped.
struct WaitGuard<'a>(&'a InFlight, TopicId);

impl<'a> WaitGuard<'a> {
    fn begin(of: &'a InFlight, topic: TopicId) -> Self {
        *of.waiting.lock().entry(topic).or_default() += 1;
        of.waited.fetch_add(1, Ordering::Relaxed);
        Self(of, topic)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.lock();
        if let Some(count) = waiting.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                waiting.remove(&self.1);
            }
        }
    }
}

impl InFlight {
    pub(super) fn new(bytes_max: u64) -> Self {
        let units = u32::try_from(bytes_max / UNIT).unwrap_or(u32::MAX).max(1);
        let small = (units / SMALL_SHARE).max(1);
        let large = Pool::new((units - small).max(1));
        let small = Pool::new(small);
        Self { large, small, waiting: Mutex::default(), waited: AtomicU64::new(0) }
    }

    /// Returns the maximum request size, chosen so that several readers can proceed at once.
    pub(super) fn run_max(&self) -> u64 {
        u64::from(self.large.units / CONCURRENT_LARGE) * UNIT
    }

    /// Waits until `bytes` more fit within the limit on bytes in flight, and reserves them.
    pub(super) async fn acquire(&self, topic: TopicId, bytes: u64) -> Permit {
        self.acquire_from(if bytes <= SMALL_MAX { &self.small } else { &self.large }, topic, bytes).await
    }

    /// Waits to reserve `bytes` for read-ahead. Never uses the share that is reserved for small requests.
    pub(super) async fn acquire_ahead(&self, topic: TopicId, bytes: u64) -> Permit {
        self.acquire_from(&self.large, topic, bytes).await
    }

    async fn acquire_from(&self, pool: &Pool, topic: TopicId, bytes: u64) -> Permit {
        if let Some(permit) = pool.try_acquire(bytes).or_else(|| self.large.try_acquire(bytes)) {
            return permit;
        }
        let _waiting = WaitGuard::begin(self, topic);
        // The semaphore is never closed.
        Permit { _units: pool.free.clone().acquire_many_owned(pool.units(bytes)).await.ok() }
    }

    /// Reserves `bytes` for read-ahead without waiting. Waiting requests have priority.
    pub(super) fn try_acquire(&self, bytes: u64) -> Option<Permit> {
        self.has_room(bytes).then(|| self.large.try_acquire(bytes)).flatten()
    }

    /// Returns whether [`Self::try_acquire`] would succeed now. Read-ahead leaves room for a request that another reader
    /// needs, so that one reader with a slow store cannot stop the others.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.large.free.available_permits() >= self.large.units(bytes + self.run_max() / 2) as usize
    }

    /// Returns the bytes in flight.
    pub(super) fn bytes(&self) -> u64 {
        (u64::from(self.large.used()) + u64::from(self.small.used())) * UNIT
    }

    /// Returns the limit in bytes.
    pub(super) fn limit(&self) -> u64 {
        (u64::from(self.large.units) + u64::from(self.small.units)) * UNIT
    }

    /// Returns whether a read of this topic is waiting for the limit on bytes in flight.
    pub(super) fn waits(&self, topic: TopicId) -> bool {
        self.waiting.lock().contains_key(&topic)
    }

    /// Returns the number of requests waiting now, and the total that have waited.
    pub(super) fn waiting(&self) -> (u64, u64) {
        (self.waiting.lock().values().sum(), self.waited.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    const MIB: u64 = 1 << 20;

    #[test]
    fn waiting_reads_are_reported_and_precede_read_ahead() {
        let all = InFlight::new(16 * MIB);
        let first = all.acquire(TopicId(1), 10 * MIB).now_or_never().unwrap();
        assert_eq!((all.bytes(), all.waiting()), (10 * MIB, (0, 0)));
        let mut second = std::pin::pin!(all.acquire(TopicId(2), 8 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!((all.waits(TopicId(2)), all.waits(TopicId(1)), all.waiting()), (true, false, (1, 1)));
        assert!(all.try_acquire(MIB).is_none(), "waiting requests have priority");
        drop(first);
        let second = second.as_mut().now_or_never().unwrap();
        assert_eq!((all.waits(TopicId(2)), all.waiting()), (false, (0, 1)));
        assert!(all.try_acquire(4 * MIB).is_some());
        assert!(all.try_acquire(5 * MIB).is_none(), "read-ahead leaves room for another reader");
        drop(second);
        assert_eq!(all.bytes(), 0);
    }

    #[test]
    fn small_requests_do_not_queue_behind_large_ones() {
        let all = InFlight::new(16 * MIB);
        let _large = all.acquire(TopicId(1), 14 * MIB).now_or_never().unwrap();
        let mut next = std::pin::pin!(all.acquire(TopicId(2), 14 * MIB));
        assert!(next.as_mut().now_or_never().is_none());
        let new = all.acquire(TopicId(3), MIB).now_or_never();
        assert!(new.is_some(), "a small request queued behind large ones");
        assert!(all.try_acquire(1).is_none() && !all.has_room(1), "read-ahead never uses the small pool");
        assert!(all.acquire_ahead(TopicId(3), 1).now_or_never().is_none());
        assert_eq!((all.bytes(), all.limit(), all.run_max()), (15 * MIB, 16 * MIB, 14 * MIB / 4));
    }

    #[test]
    fn a_request_above_the_limit_runs_alone() {
        let all = InFlight::new(16 * MIB);
        let huge = all.acquire(TopicId(1), 100 * MIB).now_or_never().unwrap();
        assert!(all.acquire(TopicId(1), 3 * MIB).now_or_never().is_none());
        drop(huge);
        assert_eq!(
            (all.bytes(), all.waiting()),
            (0, (0, 1)),
            "a cancelled request is not counted as waiting"
        );
    }
}
