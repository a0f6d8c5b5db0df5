//! Makes a shard's background I/O yield to its journal: applies the pacers to flushes, new journal files,
//! merges and deletion.

use super::Core;
use super::deletion_pacer::INTERVAL;
use super::write_pacer::{Step, Urgency, WritePacer};
use crate::segments::{CHUNK_MAX, CHUNK_MIN};
use crate::shard::{Answer, Shard};
use crate::store::Flushed;
use parking_lot::Condvar;
use std::cell::RefCell;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Write rate of a merge of segments, in bytes per second. It is multiplied when many merges are waiting.
const MERGE_RATE: usize = 64 << 20;

impl Core {
    pub(super) fn flush_paced(&self) -> (Flushed, Vec<Answer>) {
        let urgency =
            |shard: &Shard| shard.flushing().map(|(bytes, added, space)| Urgency { bytes, added, space });
        self.store.flush_once(&self.paced(&self.flusher, urgency))
    }

    pub(super) fn prepare_paced(&self) -> (bool, Vec<Answer>) {
        let bytes = self.store.config.journal_file_size as usize;
        let space = self.store.shard.lock().journal_space();
        let urgency = |shard: &Shard| {
            let added = space.saturating_sub(shard.journal_space());
            (!shard.is_starved()).then_some(Urgency { bytes, added, space })
        };
        self.store.prepare_once(&self.paced(&self.preparer, urgency))
    }

    /// Returns the [`Pause`](crate::segments::Pause) of one background write. It runs at full speed while
    /// `urgency` returns `None`.
    fn paced(&self, wake: &Condvar, urgency: impl Fn(&Shard) -> Option<Urgency>) -> impl Fn(usize) -> usize {
        let clock = &self.store.clock;
        let pacer = RefCell::new(WritePacer::new(clock.mono()));
        move |bytes| {
            let mut pacer = pacer.borrow_mut();
            pacer.wrote(bytes, clock.mono());
            loop {
                let urgency = urgency(&self.store.shard.lock());
                // The pacer does not see an add that waits for space, but that add blocks all behind it.
                match urgency.filter(|_| !self.inbox.lock().blocked).map(|it| pacer.next(it, clock.mono())) {
                    Some(Step::Write(chunk)) => return chunk,
                    Some(Step::Pause(pause)) if self.pause(wake, pause) => {}
                    _ => return CHUNK_MAX,
                }
            }
        }
    }

    /// Sleeps until `wake` is signalled, at most for `time`. Returns `false` at once if the store is stopping.
    fn pause(&self, wake: &Condvar, time: Duration) -> bool {
        let mut background = self.background.lock();
        if !background.stop {
            wake.wait_for(&mut background, time);
        }
        !background.stop
    }

    /// The [`Pause`](crate::segments::Pause) of a merge.
    pub(super) fn merge_pause(&self, bytes: usize) -> usize {
        if self.deletion.lock().merged(bytes, self.store.clock.mono()) {
            self.shrink_meanwhile(self.deletion_step());
        }
        // Merges pile up under heavy write load.
        let factor = 1 + self.store.merges_waiting() / 8;
        self.pause(&self.maintainer, Duration::from_secs_f64(bytes as f64 / (MERGE_RATE * factor) as f64));
        (CHUNK_MIN * (1 + self.store.merges_waiting())).min(CHUNK_MAX)
    }

    /// Waits for the next step of punching a hole, and returns its size in bytes.
    pub(super) fn punch_pause(&self) -> u64 {
        if self.store.is_low_on_space() || !self.pause(&self.maintainer, INTERVAL) {
            return u64::MAX;
        }
        let step = self.deletion_step();
        self.shrink_meanwhile(step);
        step
    }

    /// Truncates deleted segment files by one step. Returns whether any are left.
    pub(super) fn shrink_paced(&self) -> io::Result<bool> {
        self.store.shrink_some(1, self.deletion_step())
    }

    /// Keeps deleting files while the maintenance thread is busy with a merge or with holes.
    fn shrink_meanwhile(&self, step: u64) {
        if let Err(error) = self.store.shrink_some(1, step) {
            tracing::warn!(%error, "cannot truncate a deleted segment file; will retry");
        }
    }

    fn deletion_step(&self) -> u64 {
        let written = self.store.counts.journal_bytes.load(Ordering::Relaxed);
        self.deletion.lock().step(written, self.store.clock.mono()).min(self.store.config.shrink_bytes)
    }
}
