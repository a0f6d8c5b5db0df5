//! A memory budget: callers acquire a permit before they allocate, and dropping the permit releases its
//! bytes.
//!
//! Permits are `'static`, so they can travel with the data they account for. Usage never exceeds the limit,
//! with one exception: a request larger than the limit is granted when nothing else is held, because it could
//! never be served otherwise. Waiters are served in FIFO order, so a small request does not overtake a large
//! one.
//!
//! Without waiters, acquire and release use only atomics. tokio's semaphore is not used because it takes a
//! 32-bit count per call and cannot grant more than its capacity.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::oneshot;

#[cfg(test)]
mod tests;

#[derive(Debug)]
struct Waiter {
    bytes: u64,
    grant: oneshot::Sender<Permit>,
}

#[derive(Debug)]
struct Inner {
    limit: u64,
    used: AtomicU64,
    /// Length of `queue`, readable without the lock. A waiter increments it before its last read of `used`,
    /// and a release decrements `used` before it reads this field. Both are sequentially consistent, so no
    /// wake-up is lost.
    waiting: AtomicUsize,
    queue: Mutex<VecDeque<Waiter>>,
}

/// A byte budget. Clones share the same budget.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Inner>);

/// Bytes acquired from a budget. Dropping the permit releases them.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<Inner>,
    bytes: u64,
}

impl Budget {
    /// Creates a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        let used = AtomicU64::new(0);
        let waiting = AtomicUsize::new(0);
        Self(Arc::new(Inner { limit, used, waiting, queue: Mutex::default() }))
    }

    /// The most bytes that the budget grants at a time, except to a single oversized request.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.0.limit
    }

    /// Bytes currently held by permits.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Number of callers that are waiting for a permit.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.waiting.load(Ordering::Relaxed)
    }

    /// Acquires `bytes` if they are available and no request is waiting.
    #[must_use]
    pub fn try_take(&self, bytes: u64) -> Option<Permit> {
        let free = self.0.waiting.load(Ordering::SeqCst) == 0 && self.0.acquire(bytes);
        free.then(|| Permit { budget: self.0.clone(), bytes })
    }

    /// Acquires `bytes`, waiting in FIFO order. Cancel-safe.
    pub async fn take(&self, bytes: u64) -> Permit {
        if let Some(permit) = self.try_take(bytes) {
            return permit;
        }
        let (grant, granted) = oneshot::channel();
        {
            let mut queue = self.0.queue.lock();
            queue.push_back(Waiter { bytes, grant });
            self.0.waiting.store(queue.len(), Ordering::SeqCst);
            self.0.serve(&mut queue);
        }
        let mut slot = QueueSlot { budget: &self.0, granted: Some(granted) };
        let granted = slot.granted.as_mut().expect("taken only below");
        let permit = granted.await.expect("a waiter leaves the queue only when granted or cancelled");
        slot.granted = None;
        permit
    }
}

/// A waiter's place in the queue. Dropping it removes a cancelled waiter, so that the waiters behind it can
/// be served.
struct QueueSlot<'b> {
    budget: &'b Arc<Inner>,
    granted: Option<oneshot::Receiver<Permit>>,
}

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        // Drop the receiver first: this releases a permit that was already sent, and marks the waiter as
        // cancelled.
        if self.granted.take().is_some() {
            let mut queue = self.budget.queue.lock();
            queue.retain(|waiter| !waiter.grant.is_closed());
            self.budget.waiting.store(queue.len(), Ordering::SeqCst);
            self.budget.serve(&mut queue);
        }
    }
}

impl Inner {
    fn acquire(&self, bytes: u64) -> bool {
        let fits = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.limit || used == 0);
        self.used.fetch_update(Ordering::SeqCst, Ordering::SeqCst, fits).is_ok()
    }

    /// Grants permits from the front of the queue until a request does not fit.
    fn serve(self: &Arc<Self>, queue: &mut VecDeque<Waiter>) {
        while let Some(front) = queue.front() {
            let cancelled = front.grant.is_closed();
            if !cancelled && !self.acquire(front.bytes) {
                break;
            }
            let Waiter { bytes, grant } = queue.pop_front().expect("the queue is not empty");
            self.waiting.store(queue.len(), Ordering::SeqCst);
            if cancelled {
                continue; // no bytes were acquired for a cancelled waiter
            }
            if let Err(mut refused) = grant.send(Permit { budget: self.clone(), bytes }) {
                // The waiter was cancelled just now, so take its bytes back here. Dropping a non-empty permit
                // would deadlock on the queue lock.
                self.used.fetch_sub(std::mem::take(&mut refused.bytes), Ordering::SeqCst);
            }
        }
    }

    fn release(self: &Arc<Self>, bytes: u64) {
        let before = self.used.fetch_sub(bytes, Ordering::SeqCst);
        debug_assert!(before >= bytes, "released more bytes than were held");
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.serve(&mut self.queue.lock());
        }
    }
}

impl Permit {
    /// Bytes held by this permit.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Moves `bytes` into a new permit. Returns `None` if this permit holds fewer.
    #[must_use]
    pub fn split(&mut self, bytes: u64) -> Option<Permit> {
        self.bytes = self.bytes.checked_sub(bytes)?;
        Some(Permit { budget: self.budget.clone(), bytes })
    }

    /// Adds the bytes of `other` to this permit.
    ///
    /// # Panics
    /// If `other` belongs to a different budget.
    pub fn merge(&mut self, mut other: Permit) {
        assert!(Arc::ptr_eq(&self.budget, &other.budget), "cannot merge permits of different budgets");
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.release(self.bytes);
        }
    }
}
