//! The logs that this process does not write: those of other brokers, and its own earlier ones.

use super::context::{Context, SharedWork};
use crate::deps::Deps;
use crate::error::WalError;
use crate::metadata;
use crate::reader::Reader;
use crate::record::State;
use crate::recovery::recover;
use geminga_common::ids::{LedgerId, WalId};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::AcqRel, Ordering::Acquire, Ordering::Release};
use std::time::Duration;
use tokio::time::timeout;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

fn stopping() -> Result<(), WalError> {
    Err(WalError::Unavailable("the broker is stopping".to_owned()))
}

#[derive(Default)]
pub(super) struct ForeignLogs(Mutex<HashMap<WalId, Arc<ForeignLog>>>);

impl ForeignLogs {
    pub(super) fn get(&self, deps: &Arc<Deps>, wal: WalId) -> Arc<ForeignLog> {
        let new = || {
            Arc::new(ForeignLog {
                deps: deps.clone(),
                reader: Arc::new(Reader::new(deps, wal)),
                is_sealed: AtomicBool::new(false),
                was_used: AtomicBool::new(false),
                undrained: Mutex::default(),
                draining: SharedWork::new(),
                sealing: SharedWork::new(),
            })
        };
        let log = self.0.lock().entry(wal).or_insert_with(new).clone();
        log.was_used.store(true, Release);
        log
    }

    /// Frees the manifests that were not used since the previous call.
    pub(super) fn forget_unused(&self) {
        self.0.lock().retain(|_, log| log.was_used.swap(false, AcqRel) || Arc::strong_count(log) > 1);
    }
}

pub(super) struct ForeignLog {
    deps: Arc<Deps>,
    pub(super) reader: Arc<Reader>,
    /// If set, the reader has a manifest from after the seal.
    is_sealed: AtomicBool,
    was_used: AtomicBool,
    /// The ledgers that callers wait for. One request to the writer drains them all.
    undrained: Mutex<BTreeSet<LedgerId>>,
    draining: SharedWork<Result<(), WalError>>,
    sealing: SharedWork<Result<(), WalError>>,
}

impl ForeignLog {
    /// Completes when the ledger can no longer grow, and the reader has all its entries. A writer that does not confirm
    /// that is fenced, which interrupts all its topics.
    pub(super) async fn finish(
        self: &Arc<Self>,
        cx: &Arc<Context>,
        ledger: LedgerId,
    ) -> Result<(), WalError> {
        self.undrained.lock().insert(ledger);
        while !self.is_sealed.load(Acquire) && self.undrained.lock().contains(&ledger) {
            // It outlives its callers, or those with a short timeout would request one flush after another.
            let drain = self.clone().drain(cx.clone());
            self.draining
                .join(&cx.host.tasks, "drain a write-ahead log", drain)
                .await
                .unwrap_or_else(stopping)?;
        }
        self.undrained.lock().remove(&ledger);
        Ok(())
    }

    async fn drain(self: Arc<Self>, cx: Arc<Context>) -> Result<(), WalError> {
        let ledgers = self.undrained.lock().clone();
        let record = metadata::load(self.reader.at()).await?;
        let may_answer = record.state() == State::Open && record.writer != cx.host.name;
        if may_answer && self.ask_writer(&cx, &record.writer, &ledgers).await {
            self.reader.refresh().await?;
        } else {
            self.seal(&cx).await?;
        }
        self.undrained.lock().retain(|it| !ledgers.contains(it));
        Ok(())
    }

    /// The wait counts as progress, because the writer refuses if its flush stalls.
    async fn ask_writer(&self, cx: &Context, writer: &str, ledgers: &BTreeSet<LedgerId>) -> bool {
        let mut answer = cx.host.peers.drain(writer, self.reader.at().wal, ledgers.iter().copied().collect());
        loop {
            self.deps.progress.advanced();
            if let Ok(is_drained) = timeout(PROGRESS_INTERVAL, &mut answer).await {
                return is_drained;
            }
        }
    }

    pub(super) async fn seal(self: &Arc<Self>, cx: &Context) -> Result<(), WalError> {
        let this = self.clone();
        let pool = self.deps.pool.clone();
        let seal = async move {
            this.reader.update_from(recover(&this.deps, this.reader.at().wal).await?);
            this.is_sealed.store(true, Release);
            Ok(())
        };
        let seal = async move { pool.run(seal).await.unwrap_or_else(|_| stopping()) };
        self.sealing.join(&cx.host.tasks, "recover a write-ahead log", seal).await.unwrap_or_else(stopping)
    }
}
