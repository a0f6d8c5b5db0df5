//! The runs that were read last. Callers often read a run in several parts, and each would cost a request.

use crate::record::{Name, WalId};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;

const RUNS_MAX: usize = 256;
const BYTES_MAX: usize = 16 << 20;

/// A segment, and the offset of a run in it.
pub(crate) type RunKey = (WalId, Name, u32);

/// Oldest first.
#[derive(Default)]
pub(crate) struct RunCache(Mutex<VecDeque<(RunKey, Bytes)>>);

impl RunCache {
    pub(crate) fn get(&self, key: RunKey) -> Option<Bytes> {
        self.0.lock().iter().rfind(|it| it.0 == key).map(|it| it.1.clone())
    }

    pub(crate) fn insert(&self, key: RunKey, run: Bytes) {
        let mut runs = self.0.lock();
        runs.push_back((key, run));
        let mut bytes: usize = runs.iter().map(|it| it.1.len()).sum();
        while bytes > BYTES_MAX || runs.len() > RUNS_MAX {
            bytes -= runs.pop_front().map_or(0, |it| it.1.len());
        }
    }
}
