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

#[derive(Default)]
pub(super) struct ForeignLogs(Mutex<HashMap<WalId, Arc<ForeignLog>>>);

impl ForeignLogs {
    pub(super) fn get(&self, deps: &Arc<Deps>, wal: WalId) -> Arc<ForeignLog> {
        let new = || {
            let (reader, (is_sealed, was_used, undrained, draining)) =
                (Arc::new(Reader::new(deps, wal)), Default::default());
            Arc::new(ForeignLog {
                deps: deps.clone(),
                reader,
                is_sealed,
                was_used,
                undrained,
                draining,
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
    draining: tokio::sync::Mutex<()>,
    sealing: SharedWork<Result<(), WalError>>,
}

impl ForeignLog {
    /// Completes when the ledger can no longer grow, and the reader has all its entries. A writer that does not confirm
    /// that is fenced, which interrupts all its topics.
    pub(super) async fn finish(self: &Arc<Self>, cx: &Context, ledger: LedgerId) -> Result<(), WalError> {
        if self.is_sealed.load(Acquire) {
            return Ok(());
        }
        self.undrained.lock().insert(ledger);
        let _draining = self.draining.lock().await;
        if self.is_sealed.load(Acquire) || !self.undrained.lock().contains(&ledger) {
            return Ok(());
        }
        let (ledgers, at) = (self.undrained.lock().clone(), self.reader.at());
        let record = metadata::load(at).await?;
        let may_answer = record.state() == State::Open && record.writer != cx.host.name;
        if may_answer && cx.host.peers.drain(&record.writer, at.wal, ledgers.iter().copied().collect()).await
        {
            self.reader.refresh().await?;
        } else {
            self.seal(cx).await?;
        }
        self.undrained.lock().retain(|it| !ledgers.contains(it));
        Ok(())
    }

    pub(super) async fn seal(self: &Arc<Self>, cx: &Context) -> Result<(), WalError> {
        let (this, pool) = (self.clone(), self.deps.pool.clone());
        let seal = async move {
            this.reader.update_from(recover(&this.deps, this.reader.at().wal).await?);
            this.is_sealed.store(true, Release);
            Ok(())
        };
        let stopping = || Err(WalError::Unavailable("the broker is stopping".to_owned()));
        let seal = async move { pool.run(seal).await.unwrap_or_else(|_| stopping()) };
        self.sealing.join(&cx.host.tasks, "recover a write-ahead log", seal).await.unwrap_or_else(stopping)
    }
}
