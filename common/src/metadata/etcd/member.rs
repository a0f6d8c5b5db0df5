//! The connection to one etcd member, and its login.

use super::failure::Failure;
use super::{Config, ConnectError};
use etcd_client::{Client, Error, GetOptions, GetResponse};
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of logins during one call. Every change to etcd's users or roles invalidates a JWT, and
/// such changes come in bursts.
const LOGINS_MAX: usize = 3;

/// The client for one etcd member. It connects and logs in on first use.
pub(super) struct Member {
    pub(super) url: String,
    pub(super) client: Client,
    user: Option<(String, String)>,
    /// Number of successful logins. A call compares it to see whether another call has already replaced a
    /// rejected token.
    logins: AtomicU64,
    /// Held during a login, so that calls that fail together log in once.
    logging_in: tokio::sync::Mutex<()>,
}

impl Member {
    /// Creates the client without contacting etcd. The connection will belong to the current tokio runtime.
    pub(super) async fn new(url: &str, config: &Config) -> Result<Self, ConnectError> {
        let client = Client::connect([url], Some(config.options())).await;
        let client = client.map_err(|error| ConnectError::Config(format!("{url}: {error}")))?;
        Ok(Self {
            url: url.to_owned(),
            client,
            user: config.user.clone(),
            logins: Default::default(),
            logging_in: Default::default(),
        })
    }

    /// Makes a call, without a timeout. If etcd rejects the token, nothing was applied: logs in and repeats
    /// the call.
    pub(super) async fn call<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: &impl Fn(&Client) -> F,
    ) -> Result<T, Failure> {
        if self.logins.load(Ordering::Acquire) == 0 {
            self.log_in(0).await?;
        }
        for _ in 0..LOGINS_MAX {
            let logins = self.logins.load(Ordering::Acquire);
            match call(&self.client).await.map_err(Failure::from) {
                Err(Failure::StaleToken(_)) if self.user.is_some() => self.log_in(logins).await?,
                outcome => return outcome,
            }
        }
        Ok(call(&self.client).await?)
    }

    /// Logs in to get a new token, unless another call already has. `stale` is the login count that the
    /// caller saw before its call.
    async fn log_in(&self, stale: u64) -> Result<(), Failure> {
        let Some(user) = &self.user else { return Ok(()) };
        let _one_at_a_time = self.logging_in.lock().await;
        if self.logins.load(Ordering::Acquire) != stale {
            return Ok(());
        }
        // Logging in on a clone also updates `self.client`, because clones share the auth token.
        match self.client.clone().update_user(Some(user.clone())).await.map_err(Failure::from) {
            Ok(()) => {
                self.logins.fetch_add(1, Ordering::Release);
                Ok(())
            }
            // Only the login went unanswered. The caller's own request was not sent, so it is safe to retry.
            Err(Failure::Indeterminate(why)) => Err(Failure::NotSent(why)),
            Err(failure) => Err(failure),
        }
    }
}

/// Makes a linearizable read only for its response header, which holds etcd's newest revision and the Raft
/// term.
pub(super) fn read_header(
    client: &Client,
    key: &str,
) -> impl Future<Output = Result<GetResponse, Error>> + use<> {
    let mut kv = client.kv_client();
    let key = key.to_owned();
    async move { kv.get(key, Some(GetOptions::new().with_keys_only())).await }
}
