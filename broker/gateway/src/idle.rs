//! Finds the time at which a cached value can leave memory.
//!
//! A cache calls [`Users::hold`] and [`Users::is_idle`] under one lock, so it never releases a value that is in use.

use parking_lot::Mutex;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Counts the users of one value.
pub struct Users {
    timeout: Duration,
    /// Their number, and when the last one left.
    state: Mutex<(usize, Instant)>,
}

impl Users {
    /// The value is idle when it has had no user for `timeout`.
    #[must_use]
    pub fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(Self { timeout, state: Mutex::new((0, Instant::now())) })
    }

    /// Adds a user until the result is dropped.
    pub fn hold<T>(self: &Arc<Self>, value: Arc<T>) -> Held<T> {
        self.state.lock().0 += 1;
        Held { value, users: self.clone() }
    }

    /// Restarts the idle time.
    pub fn touch(&self) {
        self.state.lock().1 = Instant::now();
    }

    /// Whether the value is idle.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let (count, left_at) = *self.state.lock();
        count == 0 && left_at.elapsed() >= self.timeout
    }

    /// Waits until the value is idle.
    pub async fn idle(&self) {
        while !self.is_idle() {
            let (count, left_at) = *self.state.lock();
            sleep_until(if count == 0 { left_at } else { Instant::now() } + self.timeout).await;
        }
    }
}

/// Keeps a value in its cache. A clone of the inner `Arc` does not.
pub struct Held<T> {
    value: Arc<T>,
    users: Arc<Users>,
}

impl<T> Deref for Held<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        &self.value
    }
}

impl<T> Drop for Held<T> {
    fn drop(&mut self) {
        let mut state = self.users.state.lock();
        *state = (state.0 - 1, Instant::now());
    }
}
