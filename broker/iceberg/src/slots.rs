//! Limits the jobs of one kind for each object store. A tenant gets at most half of those, and waits behind its own jobs first.
//! All stores together get twice as many as one, so that a store that hangs does not stop the others.

use geminga_common::keyed_lock::{KeyedGuard, KeyedLock};
use geminga_common::names::TenantName;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

pub(crate) struct Slots {
    all: Semaphore,
    stores: Mutex<HashMap<String, Arc<Semaphore>>>,
    per_store: usize,
    /// A tenant has one lock for each of its slots, and its jobs take them in turn.
    turns: KeyedLock,
    per_tenant: usize,
    requests: AtomicUsize,
    waiting: AtomicUsize,
}

pub(crate) struct Slot<'a> {
    _turn: KeyedGuard,
    _of_store: Option<OwnedSemaphorePermit>,
    _permit: Option<SemaphorePermit<'a>>,
}

/// Counts a job as waiting until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Slots {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            all: Semaphore::new(2 * count),
            stores: Mutex::default(),
            per_store: count,
            turns: KeyedLock::default(),
            per_tenant: count.div_ceil(2),
            requests: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
        }
    }

    pub(crate) async fn take(&self, tenant: &TenantName, store: &str) -> Slot<'_> {
        self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&self.waiting);
        let turn = self.turns.lock(&(tenant, self.requests.fetch_add(1, Relaxed) % self.per_tenant)).await;
        let of_store = self
            .stores
            .lock()
            .entry(store.to_owned())
            .or_insert_with(|| Semaphore::new(self.per_store).into())
            .clone();
        Slot {
            _turn: turn,
            _of_store: of_store.acquire_owned().await.ok(),
            _permit: self.all.acquire().await.ok(),
        }
    }

    /// Whether a long job should end soon.
    pub(crate) fn is_contended(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn a_tenant_with_many_jobs_leaves_slots_to_others() {
        let slots = Slots::new(4);
        let [busy, other] = ["busy", "other"].map(|name| TenantName::parse(name).unwrap());
        let held: Vec<_> = (0..10).filter_map(|_| slots.take(&busy, "").now_or_never()).collect();
        assert_eq!(held.len(), 2);
        assert!(slots.take(&other, "").now_or_never().is_some());
        assert!(!slots.is_contended());
    }

    #[test]
    fn a_store_that_hangs_leaves_slots_to_others() {
        let slots = Slots::new(4);
        let tenants = Vec::from_iter((0..10).map(|nth| TenantName::parse(&format!("t{nth}")).unwrap()));
        let held: Vec<_> =
            tenants[1..].iter().filter_map(|it| slots.take(it, "hanging").now_or_never()).collect();
        assert_eq!(held.len(), 4);
        assert!(slots.take(&tenants[0], "").now_or_never().is_some());
    }
}
