//! What a broker provides for its ledgers on object storage, and the store client, which is opened at its first use.

use crate::config::Config;
use crate::deps::{Deps, FAILURE_LIFETIME};
use crate::error::failure;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_bookie_client::ledgers::{Ledgers, StorageClass, StoreFailure};
use geminga_common::clock::Clock;
use geminga_common::error::Code;
use geminga_common::ids::{LedgerId, WalId};
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_offload::Tier;
use geminga_offload::meters::Meters;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The other processes that write logs, each named by its [`Host::name`].
pub trait Peers: Send + Sync {
    /// Whether the process holds its lease.
    fn is_alive(&self, writer: &str) -> bool;
    /// Calls [`Router::drain`](super::Router::drain) in that process. `false` if it refuses, or stops answering.
    fn drain<'a>(&'a self, writer: &'a str, wal: WalId, ledgers: Vec<LedgerId>) -> BoxFuture<'a, bool>;
}

/// The services and settings of the broker.
pub struct Host {
    /// Names this process in the record of its log.
    pub name: String,
    /// The ledgers on bookies. They also allocate all ids.
    pub bookies: Arc<dyn Ledgers>,
    /// Without it, ledgers on object storage can only be deleted.
    pub tier: Option<Arc<Tier>>,
    /// The metadata store.
    pub meta: Arc<dyn MetadataStore>,
    /// The cluster's metadata keys.
    pub keys: Arc<Keys>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Runs background work.
    pub tasks: TaskGroup,
    /// The other brokers.
    pub peers: Box<dyn Peers>,
    /// The class of ledgers that no persistence policy applies to.
    pub default_class: StorageClass,
    /// The highest ledger id from before an accepted rollback of the metadata.
    pub rolled_back: Option<LedgerId>,
    /// Sizes and times.
    pub config: Config,
}

pub(super) struct Context {
    pub(super) host: Host,
    /// With the counters of the client's requests.
    pub(super) opened: Mutex<Option<(Arc<Deps>, Meters)>>,
}

impl Context {
    pub(super) fn deps(&self) -> Result<Arc<Deps>, StoreFailure> {
        let mut opened = self.opened.lock();
        let Host { tier, meta, clock, tasks, config, .. } = &self.host;
        if let Some((deps, _)) = &*opened {
            return Ok(deps.clone());
        }
        let Some(tier) = tier else {
            let reason =
                "the storage class `object` needs an object store, but offload.url is not set".to_owned();
            return Err(StoreFailure { code: Code::OBJECT_STORE_NOT_CONFIGURED, reason });
        };
        let store = tier.open_log_store(meta, tasks).map_err(failure)?;
        let mut deps = Deps::new(&tier.cluster, store.blobs, meta.clone(), clock.clone(), config.clone());
        deps.pool = store.pool;
        Ok(opened.insert((Arc::new(deps), store.meters)).0.clone())
    }

    /// `None` if this process has not used a log.
    pub(super) fn opened_deps(&self) -> Option<Arc<Deps>> {
        self.opened.lock().as_ref().map(|(deps, _)| deps.clone())
    }

    /// Why a request to either store has failed recently.
    pub(super) fn recent_failure(&self) -> Option<String> {
        let deps = self.opened_deps()?;
        let call = deps.last_failure.lock().clone();
        let call = call.filter(|(at, _)| self.host.clock.mono() < *at + FAILURE_LIFETIME);
        // The store's client repeats a request several times before its call fails.
        let attempt = deps.progress.congestion().failure.filter(|(at, _)| at.elapsed() < FAILURE_LIFETIME);
        call.map(|(_, text)| text).or(attempt.map(|(_, error)| error.to_string()))
    }

    /// Waits for `work` unless nothing advances for `limit`. `work` returns `None` if the process is stopping.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Option<T>>,
    ) -> Result<T, StoreFailure> {
        let mut work = pin!(work);
        let reason = loop {
            match tokio::time::timeout(limit, &mut work).await {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => break "the broker is stopping".to_owned(),
                Err(_) if self.opened_deps().is_some_and(|deps| deps.progress.is_advancing(limit)) => {}
                Err(_) => {
                    let silence = || format!("the object store did not answer within {limit:?}");
                    break self.recent_failure().unwrap_or_else(silence);
                }
            }
        };
        Err(StoreFailure { code: Code::OBJECT_STORE_UNAVAILABLE, reason })
    }
}

/// Work that concurrent callers share, and that continues if they are cancelled.
pub(super) struct SharedWork<T>(Mutex<Option<Shared<BoxFuture<'static, Option<T>>>>>);

impl<T: Clone + Send + Sync + 'static> SharedWork<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Joins the running work, or else starts `work`. The result is `None` if the process is stopping.
    pub(super) fn join(
        &self,
        tasks: &TaskGroup,
        name: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Shared<BoxFuture<'static, Option<T>>> {
        let mut latest = self.0.lock();
        if let Some(running) = latest.as_ref().filter(|it| it.peek().is_none()) {
            return running.clone();
        }
        let running = tasks.token().run_until_cancelled_owned(work).boxed().shared();
        tasks.spawn(name, OnFailure::StopProcess, running.clone().map(drop));
        latest.insert(running).clone()
    }
}
