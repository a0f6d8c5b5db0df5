//! A lock per bundle. It is held for a whole hand-over, so bundles must not share a lock.

use geminga_common::names::Bundle;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Holds a bundle's lock until it is dropped.
pub struct BundleLock {
    pub(super) bundle: Bundle,
    _guard: OwnedMutexGuard<()>,
}

#[derive(Default)]
pub(super) struct BundleLocks(parking_lot::Mutex<HashMap<Bundle, Weak<Mutex<()>>>>);

impl BundleLocks {
    pub(super) async fn lock(&self, bundle: &Bundle) -> BundleLock {
        let mutex = {
            let mut locks = self.0.lock();
            locks.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = locks.get(bundle).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(bundle.clone(), Arc::downgrade(&mutex));
            mutex
        };
        BundleLock { bundle: bundle.clone(), _guard: mutex.lock_owned().await }
    }
}
