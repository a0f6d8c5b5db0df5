//! The log that this process writes. It starts with the first ledger, and again after it was sealed.

use super::context::{Context, SharedWork};
use crate::deps::Deps;
use crate::error::failure;
use crate::writer::Wal;
use geminga_bookie_client::ledgers::StoreFailure;
use geminga_common::error::Code;
use geminga_common::ids::WalId;
use geminga_common::log_limit::LogLimiter;
use geminga_common::tasks::OnFailure;
use geminga_offload::key;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The longest time without progress.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the metadata store is watched again.
const REWATCH_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct OwnLog {
    cx: Arc<Context>,
    latest: Mutex<Option<Arc<Wal>>>,
    starting: SharedWork<Result<(), StoreFailure>>,
    failures: LogLimiter,
}

impl OwnLog {
    pub(super) fn new(cx: Arc<Context>) -> Arc<Self> {
        Arc::new(Self {
            cx,
            latest: Mutex::default(),
            starting: SharedWork::new(),
            failures: LogLimiter::default(),
        })
    }

    /// The log, if it is open.
    pub(super) fn get(&self) -> Option<Arc<Wal>> {
        self.latest.lock().clone().filter(|it| it.is_open())
    }

    pub(super) fn with_id(&self, wal: WalId) -> Option<Arc<Wal>> {
        self.get().filter(|it| it.id() == wal)
    }

    /// Completes when there is an open log.
    pub(super) async fn ensure_open(self: Arc<Self>) -> Result<(), StoreFailure> {
        if self.get().is_some() {
            return Ok(());
        }
        let started =
            self.starting.join(&self.cx.host.tasks, "start a write-ahead log", self.clone().start());
        self.cx.within(START_TIMEOUT, started).await.flatten().inspect_err(|error| {
            if let Ok(deps) = self.cx.deps() {
                deps.store_failed(error.reason.clone());
            }
            if let Some(suppressed) = self.failures.admit(self.cx.host.clock.mono()) {
                tracing::warn!(code = %error.code, %error, suppressed, "cannot start a write-ahead log");
            }
        })
    }

    async fn start(self: Arc<Self>) -> Result<(), StoreFailure> {
        let deps = self.cx.deps()?;
        let host = &self.cx.host;
        if self.get().is_some() {
            return Ok(());
        }
        probe(&self.cx).await?;
        let wal = Wal::create(&deps, &host.tasks, &host.name).await;
        tracing::info!(wal = format!("{:016x}", wal.id().0), "started a write-ahead log on object storage");
        *self.latest.lock() = Some(wal.clone());
        let stop = host.tasks.token();
        let this = self.clone();
        host.tasks.spawn("watch the write-ahead log", OnFailure::StopProcess, async move {
            stop.run_until_cancelled(recovery_started(&deps, wal.id())).await;
            wal.stop();
            this.latest.lock().take_if(|it| it.id() == wal.id());
        });
        Ok(())
    }
}

/// Checks that the store refuses to replace an object. The identity object gets its own bytes, so a store that fails loses nothing.
pub(super) async fn probe(cx: &Context) -> Result<(), StoreFailure> {
    let deps = cx.deps()?;
    let key = key::identity(cx.host.tier.as_ref().map_or("", |tier| &tier.cluster));
    let identity = deps.blobs.get_small(&key).await.map_err(failure)?;
    deps.progress.advanced();
    if deps.blobs.create(&key, vec![identity]).await.map_err(failure)? {
        let reason =
            "the object store ignores If-None-Match, which the storage class `object` needs".to_owned();
        return Err(StoreFailure { code: Code::OBJECT_STORE_UNCONDITIONAL, reason });
    }
    Ok(())
}

async fn recovery_started(deps: &Deps, wal: WalId) {
    let key = deps.keys.open_wal(wal.0);
    loop {
        if let Ok(mut watch) = deps.meta.watch(&key).await {
            loop {
                match deps.meta.get(&key).await {
                    Ok(None) => return,
                    Ok(Some(_)) if watch.recv().await.is_some() => {}
                    _ => break,
                }
            }
        }
        tokio::time::sleep(REWATCH_PAUSE).await;
    }
}
