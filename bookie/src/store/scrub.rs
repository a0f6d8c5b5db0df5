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

use super::Store;
use crate::format::segment::Block;
use crate::gc;
use crate::manifest::{BadBlock, Change};
use crate::segments::{Corrupt, Segment, SegmentSet, Transient};
use geminga_common::error::Code;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The scrubber's position.
pub(super) struct Scrub {
    segment: u64,
    block: usize,
    /// The id of the segment at which the blocks now being verified begin, or `None` between scrub steps.
    checking: Option<u64>,
}

impl Scrub {
    pub(super) fn at(segment: u64) -> Self {
        Self { segment, block: 0, checking: None }
    }

    fn go_to(&mut self, segment: u64) {
        (self.segment, self.block) = (segment, 0);
    }
}

/// Bytes that the scrubber verifies in one step.
pub(crate) const STEP: u64 = 4 << 20;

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
        self.scrubbed();
        Ok(())
    }

    /// Records that the blocks last chosen for scrubbing are verified, so that a restart may resume after
    /// them.
    pub(crate) fn scrubbed(&self) {
        self.scrub.lock().checking = None;
    }

    /// Chooses the next segment blocks to scrub, up to `bytes_max` bytes or the end of the last segment.
    pub(crate) fn scrub_next(&self, bytes_max: u64) -> ScrubStep {
        let _maintenance = self.maintenance.lock();
        let mut scrub = self.scrub.lock();
        let set = self.shard.lock().segments.clone();
        scrub.checking = Some(scrub.segment);
        let mut step = ScrubStep::default();
        while step.bytes < bytes_max {
            // Search for the lowest segment id still to scrub, because `set.all` is in commit order, not in
            // id order.
            let next = set.all.iter().filter(|s| s.row.id >= scrub.segment).min_by_key(|s| s.row.id);
            let Some(segment) = next else {
                scrub.go_to(0);
                self.counts.scrub_passes.fetch_add(1, Ordering::Relaxed);
                break;
            };
            if segment.row.id > scrub.segment {
                scrub.go_to(segment.row.id);
            }
            if self.choose(segment, &mut scrub.block, bytes_max, &mut step) {
                scrub.go_to(segment.row.id + 1);
            }
        }
        self.counts.scrubbed_bytes.fetch_add(step.bytes, Ordering::Relaxed);
        step
    }

    /// Adds blocks of `segment`, from index `at` on, to the scrub `step`. Returns whether it reached the
    /// segment's end.
    fn choose(&self, segment: &Arc<Segment>, at: &mut usize, bytes_max: u64, step: &mut ScrubStep) -> bool {
        let Ok(footer) = segment.footer() else { return true };
        let gone = self.gone(&footer.runs.iter().map(|run| run.ledger).collect());
        let dead = gc::dead_blocks(&footer, |ledger| gone.contains(&ledger));
        while *at < footer.blocks.len() && step.bytes < bytes_max {
            let block = footer.blocks[*at];
            if !dead[*at] && segment.counts(block.offset) {
                step.bytes += block.len;
                step.blocks.push((segment.clone(), block, false));
            }
            *at += 1;
        }
        *at >= footer.blocks.len()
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

    /// The segment at which scrubbing should resume after a restart.
    pub(super) fn scrub_position(&self) -> u64 {
        let scrub = self.scrub.lock();
        scrub.checking.unwrap_or(scrub.segment)
    }

    /// How long the scrubber waits after reading `read` bytes, so that a full pass takes `scrub_period` and
    /// stays within `scrub_rate`.
    pub(crate) fn scrub_pause(&self, read: u64) -> Option<Duration> {
        let set = self.shard.lock().segments.clone();
        let total: u64 = set.all.iter().map(|s| s.live.load(Ordering::Relaxed)).sum();
        pause(read, total, self.config.scrub_period, self.config.scrub_rate)
    }
}

/// Computes the scrubber's delay after reading `read` of `total` bytes, so that a full pass takes `period`
/// and stays within `rate` bytes per second. Returns `None` if there is nothing to scrub.
fn pause(read: u64, total: u64, period: Duration, rate: u64) -> Option<Duration> {
    if total == 0 {
        return None;
    }
    // Count a short read as a full scrub step, so that the scrubber does not speed up when it finds little to
    // read.
    let share = read.clamp(STEP.min(total), total.max(read)) as f64 / total as f64;
    let by_period = period.mul_f64(share.min(1.0));
    let by_rate = Duration::from_secs_f64(read as f64 / rate as f64);
    Some(by_period.max(by_rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_takes_its_period_and_no_more_than_its_rate() {
        let day = Duration::from_secs(86_400);
        assert_eq!(pause(0, 0, day, 1 << 20), None);
        assert_eq!(pause(1000, 1000, day, 1 << 20), Some(day), "a small store is read once a period");
        let step = pause(STEP, 100 * STEP, day, 1 << 30).unwrap();
        assert_eq!(step.as_secs(), 864);
        let late = pause(STEP, 1_000_000 * STEP, day, 1 << 20).unwrap();
        assert_eq!(late, Duration::from_secs(4), "the rate outweighs the period");
    }
}
