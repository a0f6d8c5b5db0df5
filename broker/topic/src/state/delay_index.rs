//! The stored runs and the buffer of a topic's index of delayed entries.

use geminga_broker_storage::cursor::Holes;
use geminga_broker_storage::delay_run::{Delayed, RunIndex};
use geminga_broker_storage::managed_ledger::side::SideError;
use geminga_broker_storage::managed_ledger::side_io::SideReader;
use geminga_common::ids::{LedgerId, Position};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// How long a run is kept after its last entry fell due, in milliseconds.
pub(crate) const GRACE_MS: u64 = 60_000;

/// A stored part of the index.
pub(crate) struct Run {
    pub(crate) id: LedgerId,
    pub(crate) index: RunIndex,
}

impl Run {
    /// Reads a block, with a few retries.
    pub(crate) async fn read(&self, ledger: &SideReader, block: usize) -> Result<Vec<Delayed>, SideError> {
        with_retries(|| self.index.read(ledger, block)).await
    }
}

#[derive(Default)]
pub(crate) struct DelayIndex {
    pub(crate) runs: Vec<Arc<Run>>,
    /// Changes whenever `runs` does.
    pub(crate) version: u64,
    pub(crate) buffer: Vec<Delayed>,
    /// The positions of the entries that are in the buffer or being written.
    pub(crate) buffered: Holes,
    pub(crate) loading: Option<DropGuard>,
    pub(crate) flushing: Option<DropGuard>,
    pub(crate) merging: Option<DropGuard>,
    /// No write starts before this time, in milliseconds since 1970.
    pub(crate) retry_ms: u64,
}

impl DelayIndex {
    pub(crate) fn runs(&self) -> &[Arc<Run>] {
        &self.runs
    }

    /// The entries that no run lists yet.
    pub(crate) fn buffer(&self) -> &[Delayed] {
        &self.buffer
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Whether the stored runs are still being opened.
    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        self.buffered.contains(position) || self.runs.iter().any(|run| run.index.positions.contains(position))
    }

    /// When [`maintain`] has work to do, in milliseconds since 1970.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        let expiry = self.runs.iter().map(|run| run.index.last_due_ms.saturating_add(GRACE_MS));
        expiry.chain((self.retry_ms > 0).then_some(self.retry_ms)).min()
    }
}

/// The pauses before the retries of a failed read.
const RETRIES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

pub(crate) async fn with_retries<T, F: Future<Output = Result<T, SideError>>>(
    read: impl Fn() -> F,
) -> Result<T, SideError> {
    for pause in RETRIES {
        if let Ok(value) = read().await {
            return Ok(value);
        }
        tokio::time::sleep(pause).await;
    }
    read().await
}
