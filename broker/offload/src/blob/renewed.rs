//! Reloads keys from the shared AWS files while they are in use, so that rotating them needs no restart. Both
//! the `object_store` client and presigned requests get their keys here.

use super::profile::Profile;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_common::clock::{Clock, Mono};
use geminga_common::lane::Lane;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Minimum time between reloads. A reload happens only when a request needs keys.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// How long a request waits for a reload before it uses the previous keys.
const PATIENCE: Duration = Duration::from_millis(100);

/// Reads the profile from disk.
type Look = dyn Fn() -> Result<Option<Profile>, String> + Send + Sync;

/// A credential provider that follows changes to a profile.
pub(super) struct Renewed {
    look: Arc<Look>,
    known: Arc<Mutex<Known>>,
    clock: Arc<dyn Clock>,
    lane: Lane,
}

struct Known {
    keys: Arc<AwsCredential>,
    /// Time of the next reload; `Mono::MAX` while one is running.
    next: Mono,
    /// The error of the last reload, so that it is logged only once.
    trouble: Option<String>,
}

impl Renewed {
    /// Starts with keys that were just read.
    pub(super) fn new(keys: AwsCredential, look: Arc<Look>, clock: Arc<dyn Clock>, lane: Lane) -> Self {
        let known = Known { keys: Arc::new(keys), next: clock.mono() + LOOK_AGAIN, trouble: None };
        Self { look, known: Arc::new(Mutex::new(known)), clock, lane }
    }

    /// Returns whether a reload is due. Only one concurrent caller gets `true`.
    fn is_due(&self) -> bool {
        let mut known = self.known.lock();
        let due = self.clock.mono() >= known.next;
        if due {
            known.next = Mono::MAX;
        }
        due
    }

    async fn look(&self) {
        let (look, known, clock) = (self.look.clone(), self.known.clone(), self.clock.clone());
        let looked = self.lane.blocking(move || {
            let found = look();
            known.lock().take(found, clock.mono());
        });
        // A hung file system blocks the reload but not the request.
        let _ = tokio::time::timeout(PATIENCE, looked).await;
    }
}

impl Known {
    fn take(&mut self, found: Result<Option<Profile>, String>, now: Mono) {
        self.next = now + LOOK_AGAIN;
        let trouble = match found {
            Ok(Some(profile)) if profile.keys == *self.keys => None,
            Ok(Some(profile)) => {
                tracing::info!("reloaded object store keys from the AWS profile");
                self.keys = Arc::new(profile.keys);
                None
            }
            Ok(None) => Some("the profile no longer has keys".to_owned()),
            Err(why) => Some(why),
        };
        if let Some(reason) = trouble.as_ref().filter(|_| trouble != self.trouble) {
            tracing::warn!(%reason, "cannot reload object store keys; keeping the previous ones");
        }
        self.trouble = trouble;
    }
}

impl CredentialProvider for Renewed {
    type Credential = AwsCredential;

    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'b,
        Self: 'b,
    {
        async move {
            if self.is_due() {
                self.look().await;
            }
            Ok(self.known.lock().keys.clone())
        }
        .boxed()
    }
}

impl fmt::Debug for Renewed {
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
        let (clock, seen) = (Arc::new(ManualClock::at_wall_ms(0)), file.clone());
        let look = move || {
            let found: Result<Option<&str>, String> = seen.lock().clone();
            found.map(|secret| secret.map(|secret| Profile { keys: keys(secret), region: None }))
        };
        let renewed = Renewed::new(keys("old"), Arc::new(look), clock.clone(), Lane::here());
        let secret = async || renewed.get_credential().await.unwrap().secret_key.clone();
        *file.lock() = Ok(Some("new"));
        assert_eq!(secret().await, "old", "files are not read for every request");
        clock.advance(LOOK_AGAIN);
        assert_eq!(secret().await, "new");
        for bad in [Ok(None), Err("half written".to_owned())] {
            *file.lock() = bad;
            clock.advance(LOOK_AGAIN);
            assert_eq!(secret().await, "new");
        }
        *file.lock() = Ok(Some("newer"));
        clock.advance(LOOK_AGAIN);
        assert_eq!(secret().await, "newer");
    }
}
