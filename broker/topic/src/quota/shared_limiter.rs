//! A rate limiter behind a lock.

use geminga_broker_rules::quota::{Rate, RateLimiter};
use geminga_common::clock::Mono;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// A limiter that several topics share. Without a rate, using it costs one atomic load.
#[derive(Default)]
pub(super) struct SharedLimiter {
    is_set: AtomicBool,
    limiter: Mutex<Option<Box<RateLimiter>>>,
}

impl SharedLimiter {
    pub(super) fn configure(&self, rate: Option<Rate>, brokers: usize, now: Mono) {
        let mut limiter = self.limiter.lock();
        RateLimiter::configure(&mut limiter, rate, now);
        if let Some(limiter) = limiter.as_mut() {
            limiter.share_between(brokers, now);
        }
        self.is_set.store(limiter.is_some(), Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Calls `visit` with the limiter, if a rate is set.
    pub(super) fn visit(&self, visit: impl FnOnce(&mut RateLimiter)) {
        if self.is_set()
            && let Some(limiter) = self.limiter.lock().as_mut()
        {
            visit(limiter);
        }
    }
}
