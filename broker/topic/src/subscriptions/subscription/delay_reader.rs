//! A subscription's progress in the delay index.

use crate::state::delay_index::Run;
use geminga_broker_storage::cursor::{AckState, Holes};
use geminga_broker_storage::delay_run::Delayed;
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct DelayReader {
    /// The version of the index that `runs` reflects; 0 for no runs.
    pub(crate) version: u64,
    pub(crate) runs: Vec<RunCursor>,
    /// The entries that forward reads skip. Acknowledged ones are included, to keep the ranges long.
    pub(crate) skipped: Holes,
    /// When the next entry is due, in milliseconds since 1970.
    pub(crate) wake_ms: Option<u64>,
}

impl DelayReader {
    pub(crate) fn skipped(&self) -> &Holes {
        &self.skipped
    }

    /// The number of unacknowledged entries that the subscription leaves to the index, and its memory in bytes.
    pub(crate) fn stats(&self, acks: &AckState) -> (u64, u64) {
        let mut waiting = self.skipped.clone();
        waiting.remove_below(acks.floor());
        waiting.subtract(&acks.acked().holes);
        let blocks: usize =
            self.runs.iter().map(|cursor| cursor.entries.capacity() * size_of::<Delayed>()).sum();
        (waiting.len(), (self.skipped.size() + blocks) as u64)
    }
}

pub(crate) struct RunCursor {
    pub(crate) run: Arc<Run>,
    pub(crate) next_block: usize,
    /// The rest of the current block.
    pub(crate) entries: VecDeque<Delayed>,
    pub(crate) is_loading: bool,
}

impl RunCursor {
    pub(crate) fn needs_block(&self) -> bool {
        self.entries.is_empty() && self.next_block < self.run.index.blocks()
    }
}
