//! Merging (compaction): combines segments of short runs (few consecutive entries per ledger) into longer
//! runs, and rewrites segments whose data is mostly deleted.
//!
//! Inputs are read block by block, and every entry is verified. On corruption the merge is abandoned and that
//! input is excluded from merging, so that unreadable data is never dropped.

mod input;
#[cfg(test)]
mod tests;

use super::{Store, is_full};
use crate::format::segment::Footer;
use crate::gc::{self, Candidate};
use crate::manifest::Change;
use crate::segments::{
    Corrupt, Pause, ReadFailure, Segment, SegmentRow, SegmentSet, Transient, Writer, finish,
};
use crate::shard::cost;
use geminga_common::disk::exhausted;
use geminga_common::error::Code;
use geminga_common::ids::LedgerId;
use input::Inputs;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Why a merge ended without a result.
enum Stopped {
    /// Reading one of the segments being merged failed. The number is its index in the merge's inputs.
    ReadFailure(usize, ReadFailure),
    Disk(io::Error),
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Self {
        Stopped::Disk(error)
    }
}

impl Store {
    /// Merges one group of segments, if any is worth merging and the disk has space. Returns whether the
    /// caller should call again. `pause` is called between written chunks.
    pub(crate) fn merge_once(&self, pause: Pause<'_>) -> io::Result<bool> {
        let _maintenance = self.maintenance.lock();
        let set = self.shard.lock().segments.clone();
        let usable = set.all.iter().filter(|s| !s.unmergeable.load(Ordering::Relaxed));
        let candidates: Vec<Candidate> = usable
            .map(|s| Candidate {
                id: s.row.id,
                body: s.row.len - s.row.footer,
                live: s.live.load(Ordering::Relaxed),
                small: s.row.small,
            })
            .collect();
        // Segments with up to this many live bytes are worth merging. They typically come from flushes that
        // the timer triggered before the write cache had filled.
        let little = self.config.write_cache as u64 / 4;
        let waits = |c: &&Candidate| c.live <= little || (c.small && c.live <= self.config.merge_bytes / 8);
        let mergeable = candidates.iter().filter(waits).count();
        self.mergeable.store(mergeable, Ordering::Relaxed);
        let chosen = gc::pick(&candidates, self.config.merge_count, little, self.config.merge_bytes);
        let inputs: Vec<Arc<Segment>> =
            set.all.iter().filter(|s| chosen.contains(&s.row.id)).cloned().collect();
        // Rewriting a mostly deleted segment is always allowed, because it frees more than it uses.
        if inputs.is_empty() || (inputs.len() > 1 && !self.has_space_for(&inputs)) {
            return Ok(false);
        }
        self.merge(&set, &inputs, pause)
    }

    /// Replaces `inputs` by segments without deleted ledgers. Returns false if that is not possible now. The
    /// caller holds the maintenance lock.
    pub(super) fn merge(
        &self,
        set: &SegmentSet,
        inputs: &[Arc<Segment>],
        pause: Pause<'_>,
    ) -> io::Result<bool> {
        let id = self.segment_ids.take();
        let (rows, ledgers) = match self.rewrite(inputs, id, pause) {
            Ok(done) => done,
            Err(Stopped::ReadFailure(_, Transient)) => {
                self.discard(id);
                return Ok(false);
            }
            Err(Stopped::ReadFailure(at, Corrupt)) => {
                self.discard(id);
                tracing::warn!(
                    code = %Code::DATA_LOSS,
                    segment = inputs[at].row.id,
                    "segment merge abandoned: this segment is corrupt and is excluded from merges"
                );
                inputs[at].unmergeable.store(true, Ordering::Relaxed);
                let footer = inputs[at].footer();
                let blocks = footer.iter().flat_map(|footer| &footer.blocks);
                blocks.for_each(|block| inputs[at].suspect(block.offset));
                return Ok(true);
            }
            Err(Stopped::Disk(error)) => {
                self.discard_after(&error, id);
                // A merge can wait. Do not report a lack of resources, so that the other maintenance steps
                // still run and free space.
                return if is_full(&error) || exhausted(&error) { Ok(false) } else { Err(error) };
            }
        };
        let segment_ids = self.segment_ids.with(id);
        let change = Change {
            put: rows.clone(),
            forget: inputs.iter().map(|s| s.row.id).collect(),
            segment_ids,
            ..Change::default()
        };
        let fresh = self.open_segments(rows);
        match self.replace(set, change, fresh) {
            Err(error) if is_full(&error) => {
                self.discard(id);
                return Ok(false);
            }
            other => other?,
        }
        self.segment_ids.done(id);
        self.counts.merged_segments.fetch_add(inputs.len() as u64, Ordering::Relaxed);
        // Tombstones committed during the merge were applied to the inputs. Apply them to the output too.
        let gone = self.gone(&ledgers);
        self.shard.lock().deleted.extend(gone);
        Ok(true)
    }

    /// Estimates the number of pending merges.
    pub(crate) fn merges_waiting(&self) -> usize {
        self.mergeable.load(Ordering::Relaxed) / self.config.merge_count
    }

    /// Aborts the running merge and all later ones.
    pub(crate) fn end_merges(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Whether merging `inputs` leaves enough disk space for flushes and journal files.
    pub(super) fn has_space_for(&self, inputs: &[Arc<Segment>]) -> bool {
        self.can_spare(inputs.iter().map(|segment| segment.live.load(Ordering::Relaxed)).sum())
    }

    /// Whether using `bytes` more leaves enough disk space for flushes and journal files.
    pub(super) fn can_spare(&self, bytes: u64) -> bool {
        let kept = self.config.write_cache as u64 + self.config.ballast + 2 * self.config.journal_file_size;
        self.disk.space(&self.segment_dir).is_ok_and(|space| space.available >= bytes + kept)
    }

    /// Writes the inputs' entries of undeleted ledgers to two new segments: one for ledgers with much data,
    /// one for the others. Returns the new segments' manifest rows and the ids of their ledgers.
    fn rewrite(
        &self,
        inputs: &[Arc<Segment>],
        id: u64,
        pause: Pause<'_>,
    ) -> Result<(Vec<SegmentRow>, BTreeSet<LedgerId>), Stopped> {
        let footers =
            inputs.iter().enumerate().map(|(at, s)| s.footer().map_err(|why| Stopped::ReadFailure(at, why)));
        let footers: Vec<Arc<Footer>> = footers.collect::<Result<_, _>>()?;
        let mut ledgers: BTreeSet<LedgerId> =
            footers.iter().flat_map(|f| &f.runs).map(|run| run.ledger).collect();
        let gone = self.gone(&ledgers);
        ledgers.retain(|ledger| !gone.contains(ledger));
        let mut inputs = Inputs::new(inputs, footers, &gone);
        let disk = &*self.disk;
        let dir = self.segment_dir.as_path();
        let mut long = Writer::new(disk, dir, &self.config, id, false, pause);
        let mut short = Writer::new(disk, dir, &self.config, id + 1, true, pause);
        let mut goes_on = None;
        while let Some((ledger, entries)) = inputs.next(self.config.small_run)? {
            if self.ending.load(Ordering::Relaxed) {
                return Err(Stopped::ReadFailure(0, Transient));
            }
            if gone.contains(&ledger) {
                continue;
            }
            let bytes: usize = entries.iter().map(cost).sum();
            if bytes >= self.config.small_run {
                goes_on = Some(ledger);
            }
            // Once a ledger has gone to the segment for large ledgers, its last few entries go there too.
            let out = if goes_on == Some(ledger) { &mut long } else { &mut short };
            out.push(ledger, &entries)?;
        }
        Ok((finish(disk, dir, [long, short])?, ledgers))
    }
}
