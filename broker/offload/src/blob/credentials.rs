//! Keeps using a temporary token while its refresh is slow or fails.
//!
//! `object_store` refreshes a token in the four or five minutes before it expires. It makes all requests wait for the
//! refresh, and fails them with it. It does not reveal the expiry, so this module derives bounds from that schedule.

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_common::low_priority::LowPriorityPool;
use object_store::{CredentialProvider, Error};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A token from the library's cache is valid for at least this long.
const CACHED_VALIDITY_MIN: Duration = Duration::from_secs(180);
/// A token is valid for at most this long after its first failed refresh.
const REMAINING_VALIDITY_MAX: Duration = Duration::from_secs(300);
/// How long requests wait for a refresh before they use the previous token.
const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// The pause after a failed refresh.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;
/// The arguments of [`Error::Generic`], which cannot be cloned.
type Failure = (&'static str, String);
type Refresh<T> = Shared<BoxFuture<'static, Result<Arc<T>, Failure>>>;

/// Provides the tokens of `source`, or its previous one.
pub(super) struct CachedCredentials<T> {
    source: Provider<T>,
    pool: LowPriorityPool,
    state: Arc<Mutex<State<T>>>,
}

struct State<T> {
    /// The latest token, and the end of its use without a refresh.
    token: Option<(Arc<T>, Instant)>,
    /// The latest refresh that had to wait, and until when requests with a usable token wait for it.
    refresh: Option<(Refresh<T>, Instant)>,
    is_refreshing: bool,
    /// When the latest refresh ended, if it failed.
    failed_at: Option<Instant>,
}

impl<T> State<T> {
    fn usable(&self) -> Option<Arc<T>> {
        self.token.as_ref().filter(|(_, until)| Instant::now() < *until).map(|(token, _)| token.clone())
    }

    /// Records the result of a refresh, and returns the token to use.
    fn record(&mut self, result: object_store::Result<Arc<T>>) -> Result<Arc<T>, Failure> {
        let now = Instant::now();
        self.is_refreshing = false;
        let error = match result {
            Ok(token) => {
                self.token = Some((token.clone(), now + CACHED_VALIDITY_MIN));
                self.failed_at = None;
                return Ok(token);
            }
            Err(error) => error,
        };
        if self.failed_at.replace(now).is_none()
            && let Some((_, until)) = &mut self.token
        {
            *until = now + REMAINING_VALIDITY_MAX;
            let reason = super::requests::one_line(&error.to_string());
            tracing::warn!(%reason, "cannot refresh the object store credentials; using the previous token");
        }
        self.usable().ok_or_else(|| match error {
            Error::Generic { store, source } => (store, source.to_string()),
            other => ("credentials", other.to_string()),
        })
    }
}

impl<T: Send + Sync + 'static> CachedCredentials<T> {
    /// A refresh continues in `pool` when no request waits for it.
    pub(super) fn wrap(source: &Provider<T>, pool: LowPriorityPool) -> Provider<T> {
        let state = State { token: None, refresh: None, is_refreshing: false, failed_at: None };
        Arc::new(Self { source: source.clone(), pool, state: Arc::new(Mutex::new(state)) })
    }

    /// Joins the running refresh, or asks the source. Also returns until when a request with a usable token waits.
    fn refresh(&self) -> (Refresh<T>, Instant) {
        let now = Instant::now();
        let ready = |result| (std::future::ready(result).boxed().shared(), now);
        let mut state = self.state.lock();
        if let Some(running) = state.refresh.as_ref().filter(|_| state.is_refreshing) {
            return running.clone();
        }
        let is_paused = state.failed_at.is_some_and(|at| now < at + RETRY_PAUSE);
        if let Some(token) = state.usable().filter(|_| is_paused) {
            return ready(Ok(token));
        }
        let source = self.source.clone();
        let mut fetch = async move { source.get_credential().await }.boxed();
        if let Some(result) = (&mut fetch).now_or_never() {
            return ready(state.record(result));
        }
        let stopping = || Err(("credentials", "the process is stopping".to_owned()));
        let shared = Arc::downgrade(&self.state);
        let work = async move {
            let result = fetch.await;
            shared.upgrade().map_or_else(stopping, |state| state.lock().record(result))
        };
        let pool = self.pool.clone();
        let refresh = async move { pool.run(work).await.unwrap_or_else(|_| stopping()) }.boxed().shared();
        let wait = if state.failed_at.is_some() { Duration::ZERO } else { REFRESH_WAIT };
        state.is_refreshing = true;
        state.refresh.insert((refresh, now + wait)).clone()
    }

    async fn token(&self) -> Result<Arc<T>, Failure> {
        let (mut refresh, wait_until) = self.refresh();
        if let Ok(result) = timeout_at(wait_until, &mut refresh).await {
            return result;
        }
        let previous = self.state.lock().usable();
        match previous {
            Some(token) => Ok(token),
            None => refresh.await,
        }
    }
}

impl<T: Send + Sync + 'static> CredentialProvider for CachedCredentials<T> {
    type Credential = T;

    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<T>>>
    where
        'a: 'b,
        Self: 'b,
    {
        let error = |(store, text): Failure| Error::Generic { store, source: text.into() };
        self.token().map(move |result| result.map_err(error)).boxed()
    }
}

impl<T> fmt::Debug for CachedCredentials<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cached credentials")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// A token service: the time that it takes, and its token unless it fails.
    #[derive(Debug)]
    struct Service(Mutex<(Duration, Option<u32>)>);

    impl CredentialProvider for Service {
        type Credential = u32;

        fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<u32>>>
        where
            'a: 'b,
            Self: 'b,
        {
            let (delay, token) = *self.0.lock();
            let error = || Error::Generic { store: "S3", source: "the token service is down".into() };
            sleep(delay).map(move |()| token.map(Arc::new).ok_or_else(error)).boxed()
        }
    }

    async fn with_first_token() -> (Arc<Service>, Provider<u32>) {
        let service = Arc::new(Service(Mutex::new((2 * SECOND, Some(1)))));
        let cached = CachedCredentials::wrap(&(service.clone() as Provider<u32>), LowPriorityPool::inline());
        assert_eq!(*cached.get_credential().await.unwrap(), 1);
        (service, cached)
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_refresh_delays_and_fails_no_request_until_the_token_has_expired() {
        for delay in [Duration::ZERO, 30 * SECOND] {
            let (service, cached) = with_first_token().await;
            *service.0.lock() = (delay, None);
            let started = Instant::now();
            for _ in 0..299 {
                assert_eq!(*cached.get_credential().await.unwrap(), 1);
                sleep(SECOND).await;
            }
            assert!(started.elapsed() < 300 * SECOND);
            sleep(60 * SECOND).await;
            let error = cached.get_credential().await.unwrap_err();
            assert_eq!(error.to_string(), "Generic S3 error: the token service is down");
            *service.0.lock() = (SECOND, Some(2));
            assert_eq!(*cached.get_credential().await.unwrap(), 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_after_an_idle_time_waits_for_a_new_token() {
        let (service, cached) = with_first_token().await;
        *service.0.lock() = (5 * SECOND, Some(2));
        sleep(3600 * SECOND).await;
        assert_eq!(*cached.get_credential().await.unwrap(), 2);
    }
}
