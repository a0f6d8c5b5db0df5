//! The background work of the delay index: opening, writing and merging runs.

use super::Written;
use crate::state::delay_index::{Run, with_retries};
use futures::future::join_all;
use geminga_broker_storage::delay_run::{Delayed, RunIndex, RunWriter};
use geminga_broker_storage::managed_ledger::side::SideError;
use geminga_broker_storage::managed_ledger::side_io::{SideFactory, SideReader};
use geminga_common::ids::LedgerId;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

pub(super) async fn open(runs: Vec<(LedgerId, SideReader)>) -> Vec<(LedgerId, Result<RunIndex, SideError>)> {
    let open = |(id, ledger)| async move { (id, with_retries(|| RunIndex::load(&ledger)).await) };
    join_all(runs.into_iter().map(open)).await
}

pub(super) async fn write(ledgers: &SideFactory, entries: &mut [Delayed]) -> Written {
    entries.sort_unstable();
    let mut writer = RunWriter::new(ledgers.create().await?);
    for entry in entries {
        writer.push(*entry).await?;
    }
    writer.finish().await
}

/// Reads all entries of one run in order.
pub(crate) struct RunScan {
    ledger: SideReader,
    run: Arc<Run>,
    next_block: usize,
    entries: std::vec::IntoIter<Delayed>,
}

impl RunScan {
    pub(crate) fn new(ledger: SideReader, run: Arc<Run>) -> Self {
        Self { ledger, run, next_block: 0, entries: Vec::new().into_iter() }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Delayed>, SideError> {
        while self.entries.len() == 0 && self.next_block < self.run.index.blocks() {
            self.entries = self.run.read(&self.ledger, self.next_block).await?.into_iter();
            self.next_block += 1;
        }
        Ok(self.entries.next())
    }
}

/// Writes the wanted entries of several runs as one run.
pub(super) async fn merge(
    ledgers: &SideFactory,
    inputs: Vec<(SideReader, Arc<Run>)>,
    is_wanted: impl Fn(&Delayed) -> bool,
) -> Written {
    let mut scans: Vec<_> = inputs.into_iter().map(|(ledger, run)| RunScan::new(ledger, run)).collect();
    let mut heads = BinaryHeap::new();
    for (input, scan) in scans.iter_mut().enumerate() {
        heads.extend(scan.next().await?.map(|entry| Reverse((entry, input))));
    }
    let mut writer = RunWriter::new(ledgers.create().await?);
    while let Some(Reverse((entry, input))) = heads.pop() {
        if is_wanted(&entry) {
            writer.push(entry).await?;
        }
        heads.extend(scans[input].next().await?.map(|entry| Reverse((entry, input))));
    }
    writer.finish().await
}
