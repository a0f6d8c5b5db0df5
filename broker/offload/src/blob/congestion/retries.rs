//! Doubles the timeout of each request that has timed out. Other requests keep theirs, so a store that loses some requests
//! does not seem slow.

use super::window::RESPONSE_TIMEOUT_MAX;
use object_store::client::HttpRequest;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;
use tokio::time::Instant;

/// A request that is not repeated for this long has been given up.
const LIFETIME: Duration = Duration::from_secs(120);

/// Identifies the attempts of one request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Target(u64);

impl Target {
    /// Leaves out the query, whose signature may differ between attempts.
    pub(super) fn of(request: &HttpRequest) -> Self {
        let mut hasher = DefaultHasher::new();
        (request.method(), request.uri().path()).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The next timeout of each such request, with the time of its last one.
#[derive(Debug, Default)]
pub(super) struct Retries(HashMap<Target, (Duration, Instant)>);

impl Retries {
    /// Zero for a first attempt.
    pub(super) fn timeout(&self, target: Target) -> Duration {
        self.0
            .get(&target)
            .filter(|(_, at)| at.elapsed() < LIFETIME)
            .map_or(Duration::ZERO, |(timeout, _)| *timeout)
    }

    pub(super) fn timed_out(&mut self, target: Target, timeout: Duration) {
        self.0.retain(|_, (_, at)| at.elapsed() < LIFETIME);
        self.0.insert(target, ((2 * timeout).min(RESPONSE_TIMEOUT_MAX), Instant::now()));
    }

    pub(super) fn answered(&mut self, target: Target) {
        self.0.remove(&target);
    }
}
