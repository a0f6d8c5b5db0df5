//! The scrubber verifies every live segment block once per period, to find corruption while other replicas
//! are still intact.
//!
//! A corrupt block is recorded in the manifest and reads as `Unknown` from then on. Readers use other
//! replicas, and repair copies the range back. Blocks of deleted ledgers are skipped, because their space may
//! have been freed.
//!
//! Scrubbing has three steps, so that a low-priority thread can do the reading: choose blocks, verify them
//! without locks, and verify failed blocks again. Blocks that fail in a normal read go straight to the third
//! step.
//!
//! A pass covers the segments that exist when it begins, and is paced by the wall clock. The manifest holds its
//! progress, so restarts neither repeat nor postpone it.

use super::Store;
use crate::format::segment::Block;
use crate::gc;
use crate::manifest::{BadBlock, Change, ScrubProgress};
use crate::segments::{Corrupt, Segment, SegmentSet, Transient};
use geminga_common::error::Code;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The scrubber's position.
pub(super) struct Scrub {
    progress: ScrubProgress,
    /// The next block of the current segment, and the bytes before it.
    block: usize,
    offset: u64,
    /// What the manifest holds.
    stored: ScrubProgress,
}

impl Scrub {
    pub(super) fn at(progress: ScrubProgress) -> Self {
        Self { progress, block: 0, offset: 0, stored: progress }
    }

    fn go_to(&mut self, segment: u64) {
        self.progress.segment = segment;
        self.block = 0;
        self.offset = 0;
    }

    /// The segment to verify next. `set.all` is in commit order, not in id order.
    fn next<'a>(&self, set: &'a SegmentSet) -> Option<&'a Arc<Segment>> {
        let remaining = self.progress.segment..self.progress.end;
        set.all.iter().filter(|segment| remaining.contains(&segment.row.id)).min_by_key(|it| it.row.id)
    }

    /// The verified share of the current pass; 1 between passes.
    fn share(&self, set: &SegmentSet) -> f64 {
        let bytes_below = |id| -> u64 {
            set.all.iter().filter(|segment| segment.row.id < id).map(|segment| segment.row.len).sum()
        };
        match bytes_below(self.progress.end) {
            0 => 1.0,
            total => ((bytes_below(self.progress.segment) + self.offset) as f64 / total as f64).min(1.0),
        }
    }
}

/// Bytes that the scrubber verifies in one step. A journal write may have to wait for their read.
pub(crate) const STEP: u64 = 512 << 10;

/// The segment blocks that one scrub step verifies, each with whether it failed. Verification runs at low
/// priority, so it takes no lock and drops no segment: dropping the last reference can make the file system
/// free the file.
#[derive(Default)]
pub(crate) struct ScrubStep {
    blocks: Vec<(Arc<Segment>, Block, bool)>,
    /// Total size of the blocks that this scrub step reads, in bytes.
    pub(crate) bytes: u64,
}

impl ScrubStep {
    pub(crate) fn check(&mut self) {
        self.blocks
            .iter_mut()
            .for_each(|(segment, block, bad)| *bad = segment.verify_lock_free(block).is_err());
    }

    /// Queues the failed blocks for a second verification. Returns whether there were any.
    pub(crate) fn suspect(&self) -> bool {
        let bad = self.blocks.iter().filter(|(.., bad)| *bad);
        bad.map(|(segment, block, _)| segment.suspect(block.offset)).count() > 0
    }
}

impl Store {
    /// Scrubs up to `bytes_max` bytes on this thread: chooses blocks, verifies them and rechecks failures.
    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn scrub_some(&self, bytes_max: u64) -> io::Result<()> {
        let mut step = self.scrub_next(bytes_max);
        step.check();
        if step.suspect() {
            self.verify_suspects()?;
        }
        self.scrubbed()
    }

    /// Stores that all blocks chosen so far are verified, and ends the pass if those were its last.
    pub(crate) fn scrubbed(&self) -> io::Result<()> {
        let _maintenance = self.maintenance.lock();
        let set = self.shard.lock().segments.clone();
        let mut scrub = self.scrub.lock();
        if scrub.progress.end > 0 && scrub.next(&set).is_none() {
            scrub.go_to(0);
            scrub.progress.end = 0;
            scrub.progress.ended_ms = self.clock.wall_ms();
            self.counts.scrub_passes.fetch_add(1, Ordering::Relaxed);
        }
        let progress = scrub.progress;
        if progress != scrub.stored {
            drop(scrub);
            self.change(&Change { scrub: Some(progress), ..Change::default() })?;
            self.scrub.lock().stored = progress;
        }
        Ok(())
    }

    /// Chooses the next segment blocks to scrub, up to `bytes_max` bytes or the end of the pass. Begins a pass if
    /// none is in progress.
    pub(crate) fn scrub_next(&self, bytes_max: u64) -> ScrubStep {
        let _maintenance = self.maintenance.lock();
        let mut scrub = self.scrub.lock();
        let set = self.shard.lock().segments.clone();
        if scrub.progress.end == 0 {
            scrub.go_to(0);
            scrub.progress.end = set.all.iter().map(|segment| segment.row.id).max().unwrap_or(0) + 1;
            scrub.progress.begun_ms = self.clock.wall_ms();
        }
        let mut step = ScrubStep::default();
        while step.bytes < bytes_max
            && let Some(segment) = scrub.next(&set)
        {
            if segment.row.id > scrub.progress.segment {
                scrub.go_to(segment.row.id);
            }
            if self.choose(segment, &mut scrub, bytes_max, &mut step) {
                scrub.go_to(segment.row.id + 1);
            }
        }
        self.counts.scrubbed_bytes.fetch_add(step.bytes, Ordering::Relaxed);
        step
    }

    /// Adds the next blocks of `segment` to the scrub `step`. Returns whether it reached the segment's end.
    fn choose(
        &self,
        segment: &Arc<Segment>,
        scrub: &mut Scrub,
        bytes_max: u64,
        step: &mut ScrubStep,
    ) -> bool {
        let Ok(footer) = segment.footer() else { return true };
        let gone = self.gone(&footer.runs.iter().map(|run| run.ledger).collect());
        let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
        while scrub.block < footer.blocks.len() && step.bytes < bytes_max {
            let block = footer.blocks[scrub.block];
            if !dead[scrub.block] && segment.counts(block.offset) {
                step.bytes += block.len;
                step.blocks.push((segment.clone(), block, false));
            }
            scrub.block += 1;
            scrub.offset += block.len;
        }
        scrub.block >= footer.blocks.len()
    }

    /// Verifies again the blocks that failed a read or a scrub, and records those that are corrupt.
    pub(crate) fn verify_suspects(&self) -> io::Result<()> {
        let _maintenance = self.maintenance.lock();
        let set = self.shard.lock().segments.clone();
        for segment in &set.all {
            let mut suspects = segment.suspects();
            if suspects.is_empty() {
                continue;
            }
            let footer = match segment.footer() {
                Ok(footer) => footer,
                Err(why) => {
                    if why != Transient {
                        segment.clear_suspects(&suspects);
                    }
                    continue;
                }
            };
            let gone = self.gone(&footer.runs.iter().map(|run| run.ledger).collect());
            let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
            let blocks = footer.blocks.iter().zip(dead);
            let mut bad = Vec::new();
            for (block, dead) in blocks {
                let fresh = suspects.contains(&block.offset) && segment.counts(block.offset);
                match (!dead && fresh).then(|| segment.verified(block).err()).flatten() {
                    Some(Corrupt) => {
                        bad.push(BadBlock { segment: segment.row.id, offset: block.offset, len: block.len });
                    }
                    // The read failed transiently. Remove the block from the local list of checked blocks, so
                    // that the segment keeps it queued for verification.
                    Some(Transient) => drop(suspects.remove(&block.offset)),
                    None => {}
                }
            }
            self.record_corrupt(segment, bad)?;
            segment.clear_suspects(&suspects);
        }
        Ok(())
    }

    /// Records corrupt blocks in the manifest. They read as `Unknown` from now on.
    fn record_corrupt(&self, segment: &Segment, bad: Vec<BadBlock>) -> io::Result<()> {
        if bad.is_empty() {
            return Ok(());
        }
        for block in &bad {
            tracing::error!(
                code = %Code::DATA_LOSS,
                file = %segment.path().display(),
                offset = block.offset,
                "corrupt block confirmed: its entries are lost on this bookie"
            );
            segment.mark_bad(block.offset);
        }
        self.change(&Change { bad, ..Change::default() })
    }

    /// Number of known corrupt blocks and footers.
    pub(crate) fn damage(&self) -> u64 {
        let set = self.shard.lock().segments.clone();
        set.all.iter().map(|s| s.bad_blocks() as u64 + u64::from(s.footer_is_bad())).sum()
    }

    /// Whether any of these segments has blocks that failed a read and await verification.
    pub(crate) fn has_suspects(segments: &SegmentSet) -> bool {
        segments.all.iter().any(|segment| segment.has_suspects())
    }

    /// The scrubber's progress, as far as it is stored.
    pub(crate) fn scrub_progress(&self) -> ScrubProgress {
        self.scrub.lock().stored
    }

    /// How long the next scrub step must wait, so that passes begin `scrub_period` apart and their steps are spread
    /// over that time.
    pub(crate) fn scrub_pause(&self) -> Duration {
        let set = self.shard.lock().segments.clone();
        let scrub = self.scrub.lock();
        pause(scrub.progress.begun_ms, self.clock.wall_ms(), scrub.share(&set), self.config.scrub_period)
    }
}

/// The time until `share` of the period has passed since `begun_ms`.
fn pause(begun_ms: u64, now_ms: u64, share: f64, period: Duration) -> Duration {
    match now_ms.checked_sub(begun_ms).filter(|_| begun_ms > 0) {
        Some(elapsed_ms) => period.mul_f64(share).saturating_sub(Duration::from_millis(elapsed_ms)),
        // No pass has begun yet, or the clock was set back.
        None => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_spread_over_the_period_and_a_late_pass_catches_up() {
        let seconds =
            |begun_ms, now_ms, share| pause(begun_ms, now_ms, share, Duration::from_secs(100)).as_secs();
        assert_eq!(seconds(5_000, 15_000, 0.25), 15);
        assert_eq!(seconds(5_000, 15_000, 1.0), 90, "the next pass begins a period after this one");
        assert_eq!(seconds(5_000, 95_000, 0.25), 0, "the bookie was down");
        assert_eq!(seconds(0, 15_000, 1.0), 0, "the first pass");
        assert_eq!(seconds(500_000, 15_000, 1.0), 0, "the clock was set back");
    }
}
