//! Reloads keys from the shared AWS files while they are in use, so that rotating them needs no restart. Both
//! the `object_store` client and presigned requests get their keys here.

use super::aws_profile::Profile;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::clock::{Clock, Mono};
use geminga_common::low_priority::LowPriorityPool;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Minimum time between reloads. A reload happens only when a request needs keys.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request waits for a reload before it uses the previous keys.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(100);

/// Reads the profile from disk.
type Reload = dyn Fn() -> Result<Option<Profile>, String> + Send + Sync;

/// Provides the keys of an AWS profile, and reloads them when the shared AWS files change.
pub(super) struct RefreshingCredentials {
    reload: Arc<Reload>,
    current: Arc<Mutex<Current>>,
    clock: Arc<dyn Clock>,
    pool: LowPriorityPool,
}

struct Current {
    keys: Arc<AwsCredential>,
    /// Time of the next reload; `Mono::MAX` while one is running.
    next: Mono,
    /// The error of the last reload, so that it is logged only once.
    error: Option<String>,
}

impl RefreshingCredentials {
    /// Creates a provider whose initial keys the caller has just read from the AWS profile.
    pub(super) fn new(
        keys: AwsCredential,
        reload: Arc<Reload>,
        clock: Arc<dyn Clock>,
        pool: LowPriorityPool,
    ) -> Self {
        let current = Current { keys: Arc::new(keys), next: clock.mono() + RELOAD_INTERVAL, error: None };
        Self { reload, current: Arc::new(Mutex::new(current)), clock, pool }
    }

    /// Returns whether it is time to read the AWS profile again. Only one concurrent caller gets `true`.
    fn is_due(&self) -> bool {
        let mut current = self.current.lock();
        let due = self.clock.mono() >= current.next;
        if due {
            current.next = Mono::MAX;
        }
        due
    }

    async fn reload(&self) {
        let reload = self.reload.clone();
        let current = self.current.clone();
        let clock = self.clock.clone();
        let reloaded = self.pool.blocking(move || {
            let found = reload();
            current.lock().take(found, clock.mono());
        });
        // A hung file system blocks the reload but not the request.
        let _ = tokio::time::timeout(RELOAD_TIMEOUT, reloaded).await;
    }
}

impl Current {
    fn take(&mut self, found: Result<Option<Profile>, String>, now: Mono) {
        self.next = now + RELOAD_INTERVAL;
        let error = match found {
            Ok(Some(profile)) if profile.keys == *self.keys => None,
            Ok(Some(profile)) => {
                tracing::info!("reloaded object store keys from the AWS profile");
                self.keys = Arc::new(profile.keys);
                None
            }
            Ok(None) => Some("the profile no longer has keys".to_owned()),
            Err(why) => Some(why),
        };
        if let Some(reason) = error.as_ref().filter(|_| error != self.error) {
            tracing::warn!(%reason, "cannot reload object store keys; keeping the previous ones");
        }
        self.error = error;
    }
}

impl CredentialProvider for RefreshingCredentials {
    type Credential = AwsCredential;

    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'b,
        Self: 'b,
    {
        async move {
            if self.is_due() {
                self.reload().await;
            }
            Ok(self.current.lock().keys.clone())
        }
        .boxed()
    }
}

impl fmt::Debug for RefreshingCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys of a profile")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::clock::ManualClock;

    fn keys(secret: &str) -> AwsCredential {
        AwsCredential { key_id: "A".into(), secret_key: secret.into(), token: None }
    }

    #[tokio::test]
    async fn new_keys_are_found_and_bad_files_change_nothing() {
        let file = Arc::new(Mutex::new(Ok(Some("old"))));
        let clock = Arc::new(ManualClock::at_wall_ms(0));
        let seen = file.clone();
        let reload = move || {
            let found: Result<Option<&str>, String> = seen.lock().clone();
            found.map(|secret| secret.map(|secret| Profile { keys: keys(secret), region: None }))
        };
        let provider = RefreshingCredentials::new(
            keys("old"),
            Arc::new(reload),
            clock.clone(),
            LowPriorityPool::inline(),
        );
        let secret = async || provider.get_credential().await.unwrap().secret_key.clone();
        *file.lock() = Ok(Some("new"));
        assert_eq!(secret().await, "old", "files are not read for every request");
        clock.advance(RELOAD_INTERVAL);
        assert_eq!(secret().await, "new");
        for bad in [Ok(None), Err("half written".to_owned())] {
            *file.lock() = bad;
            clock.advance(RELOAD_INTERVAL);
            assert_eq!(secret().await, "new");
        }
        *file.lock() = Ok(Some("newer"));
        clock.advance(RELOAD_INTERVAL);
        assert_eq!(secret().await, "newer");
    }
}
