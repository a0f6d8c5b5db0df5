//! The tenants whose usage has changed lately. Periodic work visits only these.

use geminga_common::names::TenantName;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

/// A tenant stays recent for two rounds, so a change that races with the end of a round is not missed.
#[derive(Default)]
pub struct RecentTenants {
    round: AtomicU64,
    /// The tenants of the current and of the previous round.
    tenants: Mutex<[BTreeSet<TenantName>; 2]>,
    added: Notify,
}

impl RecentTenants {
    pub fn insert(&self, tenant: &TenantName) {
        self.tenants.lock()[0].insert(tenant.clone());
        self.added.notify_waiters();
    }

    /// Waits until some tenant is recent.
    pub async fn any(&self) {
        let added = self.added.notified();
        if self.tenants.lock().iter().all(BTreeSet::is_empty) {
            added.await;
        }
    }

    pub fn list(&self) -> BTreeSet<TenantName> {
        let [current, previous] = &*self.tenants.lock();
        current | previous
    }

    pub fn next_round(&self) {
        let [current, previous] = &mut *self.tenants.lock();
        *previous = std::mem::take(current);
        self.round.fetch_add(1, Relaxed);
    }

    pub(crate) fn marker(self: &Arc<Self>, tenant: &TenantName) -> Marker {
        Marker { recent: self.clone(), tenant: tenant.clone(), round: u64::MAX.into() }
    }
}

/// Makes one tenant recent. It takes a lock only once per round.
pub(crate) struct Marker {
    recent: Arc<RecentTenants>,
    tenant: TenantName,
    round: AtomicU64,
}

impl Marker {
    pub(crate) fn mark(&self) {
        let round = self.recent.round.load(Relaxed);
        if self.round.load(Relaxed) != round {
            self.round.store(round, Relaxed);
            self.recent.insert(&self.tenant);
        }
    }
}
